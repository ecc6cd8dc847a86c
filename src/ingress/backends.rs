//! The backends of one port, shared by all its connections. [`RoundRobin`] orders them.
//!
//! A service's client waits if no task is ready but one is expected soon. A client that disconnects frees its slot.
//!
//! **Invariant**: both the number of waiting clients and their waiting time are bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api_compat::swarm::ingress_spec::ProxyProtocol;
use arc_swap::ArcSwap;
use flotilla_control::{Manager, Mark};
use flotilla_engine::Host;
use flotilla_model::{Backoff, ContainerId, ServiceId};
use flotilla_runtime::clock;
use jiff::Timestamp;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::lock;
use crate::port_table::Backend;
use crate::round_robin::RoundRobin;
use crate::traffic::{ActiveRequest, Counters};
use crate::web::IdlePool;

/// Maximum number of clients of one port that wait for a task.
const MAX_WAITING_CLIENTS: usize = 1000;
/// The longest time that a client waits.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The retry delay of a waiting client.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));

/// A backend with its connection details.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) backend: Backend,
    pub(super) host: Arc<Host>,
    /// A name or an address of its node.
    pub(super) address: Arc<str>,
    /// The PROXY protocol version that it expects.
    pub(super) proxy_protocol: Option<ProxyProtocol>,
    /// Its idle connections, in HTTP mode.
    pub(super) idle: Arc<IdlePool>,
    /// Marks the container as in use while a port routes to it or a connection is open.
    pub(super) _open: Arc<Mark<ContainerId>>,
}

/// The containers behind one port.
#[derive(Debug)]
pub(super) struct Backends {
    round_robin: Mutex<RoundRobin<Target>>,
    /// The running containers with their ports, including those that are draining and get no new clients.
    running: ArcSwap<BTreeSet<(ContainerId, u16)>>,
    /// The deadline for a starting task to become ready. `None` if none is expected.
    startup_deadline: Mutex<Option<Timestamp>>,
    waiting: Semaphore,
    counters: ArcSwap<Counters>,
    /// The service that waiting clients wake, if it may scale to zero.
    wake_target: Mutex<Option<(Arc<Manager>, ServiceId)>>,
}

impl Default for Backends {
    fn default() -> Self {
        Self {
            round_robin: Mutex::default(),
            running: ArcSwap::default(),
            startup_deadline: Mutex::default(),
            waiting: Semaphore::new(MAX_WAITING_CLIENTS),
            counters: ArcSwap::default(),
            wake_target: Mutex::default(),
        }
    }
}

/// A client that waits for a task to become ready.
#[derive(Debug)]
pub(super) struct Waiting<'a> {
    _permit: SemaphorePermit<'a>,
    until: Instant,
    backoff: Duration,
}

impl Backends {
    /// Replaces the backends. `targets` is the subset of `running` that accepts new clients, and `startup_deadline` is
    /// the deadline for others to become ready.
    pub(super) fn set(
        &self,
        running: &[Backend],
        targets: Vec<Target>,
        startup_deadline: Option<Timestamp>,
    ) {
        let running = running.iter().map(|one| (one.container, one.port));
        self.running.store(Arc::new(running.collect()));
        let mut round_robin = lock(&self.round_robin);
        let mut kept: BTreeMap<_, _> = round_robin
            .targets()
            .map(|one| (one.backend, Arc::clone(&one.idle)))
            .collect();
        round_robin.set(targets.into_iter().map(|mut one| {
            one.idle = kept.remove(&one.backend).unwrap_or(one.idle);
            (one.backend, one)
        }));
        *lock(&self.startup_deadline) = startup_deadline;
    }

    /// Returns true if the container still runs behind the port, whether or not it takes new clients.
    pub(super) fn is_running(&self, backend: Backend) -> bool {
        self.running
            .load()
            .contains(&(backend.container, backend.port))
    }

    /// Returns the containers in the order in which the next client tries them.
    pub(super) fn candidates(&self) -> Vec<Target> {
        let now = clock::instant();
        lock(&self.round_robin).next(now, |target| target.host.is_up())
    }

    /// Returns the next healthy, reachable backend in round-robin order.
    pub(super) fn first(&self, now: Instant) -> Option<Target> {
        lock(&self.round_robin).first(now, |target| target.host.is_up())
    }

    /// Sets the counters for new clients.
    pub(super) fn set_counters(&self, counters: Arc<Counters>) {
        self.counters.store(counters);
    }

    /// Sets the service that waiting clients wake.
    pub(super) fn set_wake_target(&self, wake_target: Option<(Arc<Manager>, ServiceId)>) {
        *lock(&self.wake_target) = wake_target;
    }

    /// Counts a connection or a request.
    pub(super) fn count(&self) -> ActiveRequest {
        self.counters.load_full().count()
    }

    /// Closes expired idle connections.
    pub(super) fn close_idle(&self) {
        lock(&self.round_robin)
            .targets()
            .for_each(|one| one.idle.close_old());
    }

    /// Backs off before another attempt to connect a client. Returns false if the client should be rejected instead.
    ///
    /// Each client has its own timer, because a task that has just started may not cope with hundreds at once.
    pub(super) async fn wait_for_retry<'a>(&'a self, waiting: &mut Option<Waiting<'a>>) -> bool {
        let until = *lock(&self.startup_deadline);
        if until.is_none_or(|until| until <= clock::now()) {
            return false;
        }
        if waiting.is_none() {
            *waiting = self.waiting.try_acquire().ok().map(|permit| Waiting {
                _permit: permit,
                until: clock::deadline(WAIT_TIMEOUT),
                backoff: BACKOFF.initial,
            });
        }
        let Some(waiting) = waiting.as_mut().filter(|one| clock::instant() < one.until) else {
            return false;
        };
        let wake_target = lock(&self.wake_target).clone();
        if let Some((manager, service)) = wake_target {
            manager.autoscaler.wake(service);
            // Waiting is normal when scaling from zero, so back off only if many clients wait.
            let waiters = (MAX_WAITING_CLIENTS - self.waiting.available_permits()) as u32;
            waiting.backoff = waiting.backoff.min(BACKOFF.initial * waiters);
        }
        tokio::time::sleep(waiting.backoff).await;
        waiting.backoff = BACKOFF.after(waiting.backoff);
        true
    }

    /// Ejects a failed backend temporarily.
    pub(super) fn eject(&self, backend: Backend) {
        lock(&self.round_robin).eject(backend, clock::instant());
    }

    /// Ends a backend's ejection.
    pub(super) fn mark_reachable(&self, backend: Backend) {
        lock(&self.round_robin).mark_reachable(backend);
    }
}
