//! Finds out whether the host of an ssh endpoint is running, without its engine.
//!
//! A TCP connection to sshd is enough, and does not stall with the shared login when packets are lost. Behind a jump
//! host or a proxy command only `ssh` itself reaches the host, so a command is run there. Hosts count connections to sshd, so
//! none is opened if there is other evidence.

use std::time::{Duration, Instant};

use flotilla_model::SshTarget;
use flotilla_runtime::clock;
use tokio::sync::{Mutex, Semaphore};

use crate::plain::TcpDial;
use crate::ssh::master::{CONNECTIONS, Master};
use crate::ssh::process::{Destination, Process, Purpose};
use crate::ssh::throttle::Throttle;
use crate::{Dial as _, HostProbe, advice};

/// The time after which `ssh_config` and the host's name are read again.
const ROUTE_LIFETIME: Duration = Duration::from_secs(60);
/// Data of this age shows that the host runs. A probe that has timed out was sent earlier.
const RECENT: Duration = Duration::from_millis(900);

/// The host of an ssh endpoint.
#[derive(Debug)]
pub(super) struct SshHost {
    target: SshTarget,
    /// The direct route to its sshd, or `None` if there is none, with the time at which that expires.
    route: Mutex<Option<(Option<TcpDial>, Instant)>>,
    /// Limits the `ssh` processes of checks to one.
    process: Semaphore,
}

impl SshHost {
    pub(super) fn new(target: SshTarget) -> Self {
        Self {
            target,
            route: Mutex::default(),
            process: Semaphore::new(1),
        }
    }

    /// Connects to the host, and closes the connection.
    pub(super) async fn probe_host(&self) -> HostProbe {
        if Master::has_heard_from(&self.target, RECENT) {
            return HostProbe::Accepted;
        }
        match self.direct_route().await {
            Some(tcp) => self.connect(&tcp).await,
            None if self.runs_a_command().await.is_some() => HostProbe::Accepted,
            None => HostProbe::Silent,
        }
    }

    async fn connect(&self, tcp: &TcpDial) -> HostProbe {
        let throttle = Throttle::of(&self.target);
        if throttle.pauses_checks() {
            return HostProbe::Refused;
        }
        let result = tcp.probe_host().await;
        if result == HostProbe::Refused {
            let (kind, message) = advice::of_ssh("connection refused", None, &self.target);
            throttle.rejected(kind, message);
        }
        result
    }

    async fn direct_route(&self) -> Option<TcpDial> {
        // Concurrent attempts wait for one `ssh -G`.
        let mut cached = self.route.lock().await;
        if let Some((route, until)) = &*cached
            && clock::instant() < *until
        {
            return route.clone();
        }
        let destination = Destination::of(&self.target).await;
        let direct = destination.filter(|destination| !destination.is_proxied);
        let route = direct.map(|destination| TcpDial::new(destination.host, destination.port));
        *cached = Some((route.clone(), clock::deadline(ROUTE_LIFETIME)));
        route
    }

    async fn runs_a_command(&self) -> Option<()> {
        let _permit = self.process.acquire().await.ok()?;
        let master = Master::to(&self.target, CONNECTIONS);
        let login = master.socket().await.ok()?;
        let purpose = Purpose::Check(login.as_deref());
        let (mut process, stdin, _stdout) = Process::start(&self.target, &purpose).ok()?;
        drop(stdin);
        // The host is up even if it forces another command.
        process
            .end()
            .await
            .had_logged_in()
            .then(|| master.received())
    }
}
