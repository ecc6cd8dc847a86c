//! The backends of one port, shared by all its connections. [`RoundRobin`] orders them.
//!
//! A service's client waits if no task is ready but one is expected soon. A client that disconnects frees its slot.
//!
//! **Invariant**: both the number of waiting clients and their waiting time are bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::protocol::{Service, ShortId};
use crate::round_robin::{Backend, RoundRobin};
use crate::runtime;
use crate::target::Target;
use crate::traffic::{ActiveRequest, Counters};
use crate::{Environment, lock};

/// Maximum number of clients of one port that wait for a task.
const MAX_WAITING_CLIENTS: usize = 1000;
/// The longest time that a client waits.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The first retry delay of a waiting client. It doubles up to [`MAX_DELAY`].
const FIRST_DELAY: Duration = Duration::from_millis(20);
const MAX_DELAY: Duration = Duration::from_millis(500);

/// The containers behind one port.
#[derive(Debug)]
pub(super) struct Backends {
    round_robin: Mutex<RoundRobin<Arc<Target>>>,
    /// The running containers with their ports, including those that are draining and get no new clients.
    running: ArcSwap<BTreeSet<(ShortId, u16)>>,
    /// The deadline for a starting task to become ready. `None` if none is expected.
    startup_deadline: Mutex<Option<i64>>,
    waiting: Semaphore,
    counters: ArcSwap<Counters>,
    /// The service that waiting clients wake, if it may scale to zero.
    wake_target: Mutex<Option<(Arc<dyn Environment>, String)>>,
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
    /// Replaces the backends. `targets` are those that accept new clients.
    pub(super) fn set(&self, service: &Service, targets: Vec<Target>) {
        let running = service.backends.iter().map(|one| (one.container, one.port));
        self.running.store(Arc::new(running.collect()));
        let mut round_robin = lock(&self.round_robin);
        let mut kept: BTreeMap<_, _> = round_robin
            .targets()
            .map(|one| (one.backend, Arc::clone(&one.idle)))
            .collect();
        round_robin.set(targets.into_iter().map(|mut one| {
            one.idle = kept.remove(&one.backend).unwrap_or(one.idle);
            (one.backend, Arc::new(one))
        }));
        *lock(&self.startup_deadline) = service.ready_by;
    }

    /// Returns true if the container still runs behind the port, whether or not it takes new clients.
    pub(super) fn is_running(&self, backend: Backend) -> bool {
        self.running
            .load()
            .contains(&(backend.container, backend.port))
    }

    /// Returns the containers in the order in which the next client tries them.
    pub(super) fn candidates(&self) -> Vec<Arc<Target>> {
        let now = runtime::instant();
        lock(&self.round_robin).next(now, |target| target.host.is_up())
    }

    /// Returns the next healthy, reachable backend in round-robin order.
    pub(super) fn first(&self, now: Instant) -> Option<Arc<Target>> {
        lock(&self.round_robin).first(now, |target| target.host.is_up())
    }

    /// Sets the counters for new clients.
    pub(super) fn set_counters(&self, counters: Arc<Counters>) {
        self.counters.store(counters);
    }

    /// Sets the service that waiting clients wake.
    pub(super) fn set_wake_target(&self, wake_target: Option<(Arc<dyn Environment>, String)>) {
        *lock(&self.wake_target) = wake_target;
    }

    /// Counts a connection or a request.
    pub(super) fn count(&self) -> ActiveRequest {
        self.counters.load_full().count()
    }

    /// Counts the response to an HTTP request that arrived at `began`.
    pub(super) fn count_response(&self, is_error: bool, began: Instant) {
        let took = runtime::instant().duration_since(began);
        self.counters.load().count_response(is_error, took);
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
        if until.is_none_or(|until| until <= runtime::unix_seconds()) {
            return false;
        }
        if waiting.is_none() {
            *waiting = self.waiting.try_acquire().ok().map(|permit| Waiting {
                _permit: permit,
                until: runtime::deadline(WAIT_TIMEOUT),
                backoff: FIRST_DELAY,
            });
        }
        let Some(waiting) = waiting
            .as_mut()
            .filter(|one| runtime::instant() < one.until)
        else {
            return false;
        };
        let wake_target = lock(&self.wake_target).clone();
        if let Some((environment, service)) = wake_target {
            environment.wake(&service);
            // Waiting is normal when scaling from zero, so back off only if many clients wait.
            let waiters = (MAX_WAITING_CLIENTS - self.waiting.available_permits()) as u32;
            waiting.backoff = waiting.backoff.min(FIRST_DELAY * waiters);
        }
        tokio::time::sleep(waiting.backoff).await;
        waiting.backoff = MAX_DELAY.min(waiting.backoff * 2);
        true
    }

    /// Returns the ejected backends that return to the rotation by this time.
    pub(super) fn returning_by(&self, time: Instant) -> Vec<Arc<Target>> {
        lock(&self.round_robin).returning_in(runtime::instant()..time)
    }

    /// Ejects a failed backend temporarily.
    pub(super) fn eject(&self, backend: Backend) {
        lock(&self.round_robin).eject(backend, runtime::instant());
    }

    /// Ends a backend's ejection.
    pub(super) fn mark_reachable(&self, backend: Backend) {
        lock(&self.round_robin).mark_reachable(backend);
    }
}
