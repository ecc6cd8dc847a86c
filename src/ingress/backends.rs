//! The containers behind one port, shared by all its connections. `turns` decides which is tried first.
//!
//! A client of a service waits if no task can answer and one may do so soon. One that gives up makes room for another.
//!
//! **Invariant**: a limited number of clients waits, each for a limited time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api_compat::swarm::entry_spec::ProxyProtocol;
use arc_swap::ArcSwap;
use flotilla_control::{Manager, Mark};
use flotilla_engine::Host;
use flotilla_model::{ContainerId, ServiceId};
use flotilla_runtime::clock;
use jiff::Timestamp;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::lock;
use crate::port_table::Backend;
use crate::round_robin::Turns;
use crate::traffic::{Counted, Counters};
use crate::web::Idle;

/// Most clients of one port that wait for a task.
const WAITING: usize = 1000;
/// The longest time that a client waits.
const PATIENCE: Duration = Duration::from_secs(30);
/// The first pause before a waiting client tries again. It doubles each time.
const TRY_AGAIN: Duration = Duration::from_millis(20);
/// The longest pause.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// A container behind a port, and the way to reach it.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) backend: Backend,
    pub(super) host: Arc<Host>,
    /// A name or an address of its node.
    pub(super) address: Arc<str>,
    /// The header that it expects before the bytes of a client.
    pub(super) proxy_protocol: Option<ProxyProtocol>,
    /// The connections to it that wait for the next request, in HTTP mode.
    pub(super) idle: Arc<Idle>,
    /// Exists as long as a port of this manager leads to the container, or a connection is open.
    pub(super) _open: Arc<Mark<ContainerId>>,
}

/// The containers behind one port.
#[derive(Debug)]
pub(super) struct Backends {
    turns: Mutex<Turns<Target>>,
    /// The running containers with their ports, including those that are draining and get no new clients.
    running: ArcSwap<BTreeSet<(ContainerId, u16)>>,
    /// The time until which a task may begin to answer. `None` if none will.
    first_answer_by: Mutex<Option<Timestamp>>,
    waiting: Semaphore,
    counters: ArcSwap<Counters>,
    /// The service that waiting clients wake, if it may scale to zero.
    sleeper: Mutex<Option<(Arc<Manager>, ServiceId)>>,
}

impl Default for Backends {
    fn default() -> Self {
        Self {
            turns: Mutex::default(),
            running: ArcSwap::default(),
            first_answer_by: Mutex::default(),
            waiting: Semaphore::new(WAITING),
            counters: ArcSwap::default(),
            sleeper: Mutex::default(),
        }
    }
}

/// A client that waits until a task can answer.
#[derive(Debug)]
pub(super) struct Waiting<'a> {
    _place: SemaphorePermit<'a>,
    until: Instant,
    pause: Duration,
}

impl Backends {
    /// Replaces the containers behind the port. `targets` are those of `running` that take new clients, and
    /// `first_answer_by` is for containers that are not among them yet.
    pub(super) fn set(
        &self,
        running: &[Backend],
        targets: Vec<Target>,
        first_answer_by: Option<Timestamp>,
    ) {
        let running = running.iter().map(|one| (one.container, one.port));
        self.running.store(Arc::new(running.collect()));
        let mut turns = lock(&self.turns);
        let mut kept: BTreeMap<_, _> = turns
            .ways()
            .map(|one| (one.backend, Arc::clone(&one.idle)))
            .collect();
        turns.set(targets.into_iter().map(|mut one| {
            one.idle = kept.remove(&one.backend).unwrap_or(one.idle);
            (one.backend, one)
        }));
        *lock(&self.first_answer_by) = first_answer_by;
    }

    /// Returns true if the container still runs behind the port, whether or not it takes new clients.
    pub(super) fn is_running(&self, backend: Backend) -> bool {
        self.running
            .load()
            .contains(&(backend.container, backend.port))
    }

    /// Returns the containers in the order in which the next client tries them.
    pub(super) fn turn(&self) -> Vec<Target> {
        let now = clock::instant();
        lock(&self.turns).next(now, |target| target.host.is_up())
    }

    /// Returns the container whose turn it is, of those with which nothing is wrong.
    pub(super) fn first(&self, now: Instant) -> Option<Target> {
        lock(&self.turns).first(now, |target| target.host.is_up())
    }

    /// Sets the counters for the clients that come from now on.
    pub(super) fn count_with(&self, counters: Arc<Counters>) {
        self.counters.store(counters);
    }

    /// Sets the service that waiting clients wake.
    pub(super) fn wake_with(&self, sleeper: Option<(Arc<Manager>, ServiceId)>) {
        *lock(&self.sleeper) = sleeper;
    }

    /// Counts a connection or a request.
    pub(super) fn count(&self) -> Counted {
        self.counters.load_full().count()
    }

    /// Closes the connections that were idle for long.
    pub(super) fn close_idle(&self) {
        lock(&self.turns)
            .ways()
            .for_each(|one| one.idle.close_old());
    }

    /// Waits until it makes sense to try again for a client whom no container has answered. Returns false if none will.
    ///
    /// Clients come back one by one, as they came: a program that has just started may not take hundreds at once.
    pub(super) async fn will_answer<'a>(&'a self, waiting: &mut Option<Waiting<'a>>) -> bool {
        let until = *lock(&self.first_answer_by);
        if until.is_none_or(|until| until <= clock::now()) {
            return false;
        }
        if waiting.is_none() {
            *waiting = self.waiting.try_acquire().ok().map(|place| Waiting {
                _place: place,
                until: clock::deadline(PATIENCE),
                pause: TRY_AGAIN,
            });
        }
        let Some(waiting) = waiting.as_mut().filter(|one| clock::instant() < one.until) else {
            return false;
        };
        let sleeper = lock(&self.sleeper).clone();
        if let Some((manager, service)) = sleeper {
            manager.wake(service);
            // Waiting is usual here, so the pause is long only if many wait.
            let crowd = (WAITING - self.waiting.available_permits()) as u32;
            waiting.pause = waiting.pause.min(TRY_AGAIN * crowd);
        }
        tokio::time::sleep(waiting.pause).await;
        waiting.pause = LONGEST_PAUSE.min(waiting.pause * 2);
        true
    }

    /// Sets a failed container aside for a while.
    pub(super) fn eject(&self, backend: Backend) {
        lock(&self.turns).eject(backend, clock::instant());
    }

    /// Notes that a container answers again.
    pub(super) fn answers(&self, backend: Backend) {
        lock(&self.turns).answers(backend);
    }
}
