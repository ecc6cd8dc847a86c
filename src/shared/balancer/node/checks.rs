//! Active health checks, which work without a manager.
//!
//! A stopped task refuses connections at once, but a dead host makes clients wait. So hosts are probed all the time, and
//! tasks only after a failure. That keeps probes out of the logs of healthy tasks.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::relay::Relay;
use crate::runtime::{deadline, spawn_detached};
use crate::{Balancer, Host, lock};

const INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_millis(700);
/// A backend is probed when its ejection ends within this time.
const EJECTION_MARGIN: Duration = Duration::from_secs(2);

/// How a host is checked.
#[derive(Debug, Clone)]
pub(super) enum Probe {
    /// It is this host.
    None,
    /// It responds on the TCP port of the health URL, or else on that of a task, in case of a firewall.
    Connect { health: u16, task: Option<u16> },
    /// The relay reaches this node.
    Relay(Arc<Relay>, String),
}

/// A host that is checked for as long as a route or a connection refers to it.
#[derive(Debug)]
pub(super) struct CheckedHost {
    address: String,
    pub(super) probe: Mutex<Probe>,
    is_up: AtomicBool,
    /// True if the last check has succeeded, or none has ended yet.
    responds: AtomicBool,
    went_down: Notify,
}

impl CheckedHost {
    pub(super) fn start(address: String) -> Arc<Self> {
        let host = Arc::new(Self {
            address,
            probe: Mutex::new(Probe::None),
            is_up: AtomicBool::new(true),
            responds: AtomicBool::new(true),
            went_down: Notify::new(),
        });
        spawn_detached(tracing::Span::none(), watch(Arc::downgrade(&host)));
        host
    }

    pub(super) fn responds(&self) -> bool {
        self.responds.load(Relaxed)
    }

    async fn check(&self, probe: &Probe) -> bool {
        match probe {
            Probe::None => true,
            Probe::Connect { health, task } => {
                self.responds_on(*health).await || self.responds_on(task.unwrap_or(*health)).await
            }
            Probe::Relay(relay, node) => relay.reaches(node),
        }
    }

    async fn responds_on(&self, port: u16) -> bool {
        match timeout(TIMEOUT, TcpStream::connect((&*self.address, port))).await {
            // A reset leaves no socket in TIME_WAIT.
            Ok(Ok(stream)) => stream.set_zero_linger().is_ok(),
            Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
            Err(_) => false,
        }
    }
}

impl Host for CheckedHost {
    fn address(&self) -> &str {
        &self.address
    }

    fn is_up(&self) -> bool {
        self.is_up.load(Relaxed)
    }

    fn lost(&self) -> BoxFuture<'_, ()> {
        // Every failed check notifies, so a missed one only delays this.
        Box::pin(self.went_down.notified())
    }
}

async fn watch(host: Weak<CheckedHost>) {
    let mut has_responded = false;
    loop {
        sleep(INTERVAL).await;
        let Some(host) = host.upgrade() else { return };
        let probe = lock(&host.probe).clone();
        let responds = host.check(&probe).await;
        // Without a TCP task there is only the health port. If that has never responded, a firewall may filter it.
        let has_only_health_port = matches!(probe, Probe::Connect { task: None, .. });
        has_responded = has_only_health_port && (has_responded || responds);
        let is_unchecked = has_only_health_port && !has_responded;
        host.responds.store(responds, Relaxed);
        host.is_up.store(responds || is_unchecked, Relaxed);
        if !host.is_up() {
            host.went_down.notify_waiters();
        }
    }
}

/// Keeps failed backends out of the rotation until they accept connections again.
pub(super) async fn extend_ejections(balancer: &Balancer) {
    let all = balancer.tcp_backends();
    let mut probes = Vec::new();
    for backends in &all {
        for target in backends.returning_by(deadline(EJECTION_MARGIN)) {
            probes.push(async move {
                if target.connect(TIMEOUT).await.is_err() {
                    backends.eject(target.backend);
                }
            });
        }
    }
    join_all(probes).await;
}
