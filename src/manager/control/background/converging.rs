//! Tasks that bring many objects to their planned states, such as the agents on all nodes.
//!
//! A [`Periodic`](super::Periodic) task plans in [`Rounds`], and stores the result in [`Targets`]. A [`Converging`] task applies
//! each target until it is reached.
//!
//! **Invariant**: a wait ends once the targets of the next round have had one attempt, however many later changes arrive.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::time::{Duration, Instant};

use flotilla_runtime::clock;
use flotilla_runtime::wait::{next, wait_until};
use parking_lot::Mutex;
use raft_store::watch;

use super::{Attempt, Background, Concurrent, WorkAttempts};
use crate::Error;

/// A task that applies a planned target to each of its objects.
pub(crate) trait Converging: Sync {
    /// The name in the list of background tasks.
    const NAME: &'static str;
    /// The number of objects that are handled at once.
    const MAX_CONCURRENCY: usize = usize::MAX;
    /// Identifies an object.
    type Object: Clone + Ord + Send + Sync;
    /// The planned state of an object.
    type Target: Clone + Send + Sync;
    /// The result of an attempt that has not failed.
    type Progress: Send;

    /// Makes one attempt to reach a target.
    fn apply(
        &self,
        object: &Self::Object,
        target: &Self::Target,
    ) -> impl Future<Output = Result<Self::Progress, Error>> + Send;

    /// Returns the delay until the next attempt at the same target, or `None` if it needs no other. `previous` is the last
    /// delay for this target.
    fn delay(
        &self,
        target: &Self::Target,
        outcome: &Result<Self::Progress, Error>,
        previous: Duration,
    ) -> Option<Duration>;
}

/// The requests for rounds of planning, and how far they are served.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    /// The number of the last request.
    requested: watch::Sender<u64>,
    /// The number of the last request that a finished round has seen.
    served: watch::Sender<u64>,
}

impl Rounds {
    /// Requests a round.
    pub(crate) fn request(&self) {
        self.requested.send_modify(|number| *number += 1);
    }

    /// Requests a round, and waits for its end.
    pub(crate) async fn until_planned(&self) {
        self.request();
        let number = *self.requested.borrow();
        let _ = self
            .served
            .subscribe()
            .wait_for(|served| *served >= number)
            .await;
    }

    /// Waits until a round is requested.
    pub(crate) async fn until_requested(&self) {
        let served = *self.served.borrow();
        let _ = self
            .requested
            .subscribe()
            .wait_for(|requested| *requested > served)
            .await;
    }

    /// Returns a channel that changes at the end of each round.
    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.served.subscribe()
    }

    /// Runs a round. It serves the requests that were made before it began.
    pub(crate) async fn run(&self, round: impl Future<Output = ()>) {
        let number = *self.requested.borrow();
        round.await;
        self.served.send_replace(number);
    }
}

/// The targets of a [`Converging`] task.
#[derive(Debug)]
pub(crate) struct Targets<O, T> {
    entries: Mutex<Entries<O, T>>,
    attempts: WorkAttempts<O>,
    /// Signals each new target.
    added: watch::Sender<()>,
    /// Signals that a new target has had its first attempt, or was dropped.
    attempted: watch::Sender<()>,
}

#[derive(Debug)]
struct Entries<O, T> {
    by_object: BTreeMap<O, Entry<T>>,
    /// The version of the latest target of any object.
    last_version: u64,
}

#[derive(Debug)]
struct Entry<T> {
    target: T,
    version: u64,
    /// The version of the target in the last finished attempt.
    attempted: u64,
    /// The delay after the last attempt at this target.
    delay: Duration,
    /// When the next attempt became due, or will.
    due: Instant,
    /// True if the entry goes when the attempt in progress ends.
    is_dropped: bool,
}

impl<O, T> Default for Targets<O, T> {
    fn default() -> Self {
        Self {
            entries: Mutex::new(Entries {
                by_object: BTreeMap::new(),
                last_version: 0,
            }),
            attempts: WorkAttempts::default(),
            added: watch::Sender::new(()),
            attempted: watch::Sender::new(()),
        }
    }
}

impl<O: Clone + Ord, T: Clone> Targets<O, T> {
    /// Returns an object's target.
    pub(crate) fn get(&self, object: &O) -> Option<T> {
        let entries = self.entries.lock();
        let entry = entries.by_object.get(object)?;
        (!entry.is_dropped).then(|| entry.target.clone())
    }

    /// Returns what `select` takes from the targets.
    pub(crate) fn collect<U>(&self, mut select: impl FnMut(&O, &T) -> Option<U>) -> Vec<U> {
        let entries = self.entries.lock();
        let all = entries.by_object.iter();
        all.filter_map(|(object, entry)| select(object, &entry.target))
            .collect()
    }

    /// Returns true while an attempt at the object is in progress.
    fn is_running(&self, object: &O) -> bool {
        let attempt = self.attempts.get(object);
        attempt.is_some_and(|attempt| attempt.running_since.is_some())
    }

    /// Sets an object's target. It is applied at once, or after the attempt in progress.
    pub(crate) fn set(&self, object: O, target: T) {
        self.attempts.end_delay(&object);
        let mut entries = self.entries.lock();
        entries.last_version += 1;
        let before = entries.by_object.get(&object);
        let now = clock::instant();
        let entry = Entry {
            target,
            version: entries.last_version,
            attempted: before.map_or(0, |before| before.attempted),
            delay: Duration::ZERO,
            // An object whose target keeps changing must not lose its place in the queue.
            due: before.map_or(now, |before| before.due.min(now)),
            is_dropped: false,
        };
        entries.by_object.insert(object, entry);
        drop(entries);
        self.added.send_replace(());
    }

    /// Like [`Self::set`], but an attempt in progress serves as the first one if its target `is_same`.
    pub(crate) fn set_unless_running(
        &self,
        object: O,
        target: T,
        is_same: impl Fn(&T, &T) -> bool,
    ) {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.by_object.get_mut(&object)
            && !entry.is_dropped
            && is_same(&entry.target, &target)
            && self.is_running(&object)
        {
            entry.attempted = entry.attempted.min(entry.version - 1);
            return;
        }
        drop(entries);
        self.set(object, target);
    }

    /// Drops the targets of the objects in a range that are not wanted. An attempt in progress is finished first.
    pub(crate) fn retain(&self, range: impl RangeBounds<O>, mut is_wanted: impl FnMut(&O) -> bool) {
        let mut entries = self.entries.lock();
        let dropped = entries.by_object.extract_if(range, |object, entry| {
            entry.is_dropped |= !is_wanted(object);
            entry.is_dropped && !self.is_running(object)
        });
        let has_dropped = dropped.count() > 0;
        drop(entries);
        if has_dropped {
            self.attempted.send_replace(());
        }
    }

    /// Returns a channel that changes whenever a new target has had its first attempt.
    pub(crate) fn watch_attempts(&self) -> watch::Receiver<()> {
        self.attempted.subscribe()
    }

    /// Waits until the current targets of the selected objects have had an attempt.
    pub(crate) async fn until_attempted(&self, is_selected: impl Fn(&O) -> bool) {
        let mut pending: Vec<_> = {
            let entries = self.entries.lock();
            let all = entries.by_object.iter();
            let new = all
                .filter(|(object, entry)| entry.attempted < entry.version && is_selected(object));
            new.map(|(object, entry)| (object.clone(), entry.version))
                .collect()
        };
        let is_done = || {
            let entries = self.entries.lock();
            pending.retain(|(object, version)| {
                let entry = entries.by_object.get(object);
                entry.is_some_and(|entry| entry.attempted < *version)
            });
            pending.is_empty()
        };
        wait_until(|| next(self.attempted.subscribe()), is_done).await;
    }

    /// Records an attempt at a version of an object's target. `delay` is [`Converging::delay`].
    fn end_attempt(&self, object: &O, version: u64, delay: Option<Duration>) {
        let mut entries = self.entries.lock();
        let Some(entry) = entries.by_object.get_mut(object) else {
            return;
        };
        let is_first = std::mem::replace(&mut entry.attempted, version) != version;
        let ends_waits = is_first || entry.is_dropped;
        match delay {
            _ if entry.is_dropped => drop(entries.by_object.remove(object)),
            _ if entry.version != version => entry.due = clock::instant(),
            Some(delay) => (entry.delay, entry.due) = (delay, clock::deadline(delay)),
            None => drop(entries.by_object.remove(object)),
        }
        drop(entries);
        if ends_waits {
            self.attempted.send_replace(());
        }
    }
}

impl Background {
    /// Applies the targets of a task, until the future is dropped.
    pub(crate) async fn converge<T: Converging>(
        &self,
        task: &T,
        targets: &Targets<T::Object, T::Target>,
    ) {
        self.drive(&Applying { task, targets }, &targets.attempts)
            .await;
    }
}

/// Runs a [`Converging`] task as a [`Concurrent`] one.
struct Applying<'a, T: Converging> {
    task: &'a T,
    targets: &'a Targets<T::Object, T::Target>,
}

impl<T: Converging> Concurrent for Applying<'_, T> {
    const NAME: &'static str = T::NAME;
    const MAX_CONCURRENCY: usize = T::MAX_CONCURRENCY;
    type Work = T::Object;

    fn changed(&self) -> impl Future<Output = ()> + Send {
        next(self.targets.added.subscribe())
    }

    fn due(&self) -> Vec<T::Object> {
        let entries = self.targets.entries.lock();
        let mut all: Vec<_> = entries.by_object.iter().collect();
        all.sort_by_key(|(_, entry)| entry.due);
        all.into_iter().map(|(object, _)| object.clone()).collect()
    }

    async fn perform(&self, object: &T::Object) -> Result<(), Error> {
        let current = |entry: &Entry<T::Target>| (entry.target.clone(), entry.version, entry.delay);
        let current = self
            .targets
            .entries
            .lock()
            .by_object
            .get(object)
            .map(current);
        let Some((target, version, previous)) = current else {
            return Ok(());
        };
        let outcome = Box::pin(self.task.apply(object, &target)).await;
        let delay = self.task.delay(&target, &outcome, previous);
        self.targets.end_attempt(object, version, delay);
        outcome.map(drop)
    }

    fn delay(&self, object: &T::Object, _: &Result<(), Error>, _: &Attempt) -> Duration {
        let entries = self.targets.entries.lock();
        entries
            .by_object
            .get(object)
            .map_or(Duration::ZERO, |entry| entry.delay)
    }
}
