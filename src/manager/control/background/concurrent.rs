//! Tasks whose items of work run concurrently.
//!
//! **Invariant**: an item never runs concurrently with itself, and a slow item delays no other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flotilla_runtime::clock;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;

use super::Background;
use crate::Error;

/// A task that consists of separate items of work.
pub(crate) trait Concurrent: Sync {
    /// The name in the list of background tasks.
    const NAME: &'static str;
    /// The number of items that may run at once.
    const MAX_CONCURRENCY: usize = usize::MAX;
    /// Identifies an item.
    type Work: Clone + Ord + Send + Sync;

    /// Returns a [change signal](flotilla_runtime::wait) for [`Self::due`].
    fn changed(&self) -> impl Future<Output = ()> + Send;

    /// Returns the items that need to be done, the most urgent first. It may include items that are running.
    fn due(&self) -> Vec<Self::Work>;

    /// Does one item.
    fn perform(&self, work: &Self::Work) -> impl Future<Output = Result<(), Error>> + Send;

    /// Returns how long an item waits if it is still due after an attempt with this outcome.
    fn delay(&self, work: &Self::Work, outcome: &Result<(), Error>, previous: &Attempt)
    -> Duration;
}

/// The attempts at the items that are due or running.
#[derive(Debug)]
pub(crate) struct WorkAttempts<W>(Mutex<BTreeMap<W, Attempt>>);

/// The latest attempt at an item.
#[derive(Debug, Clone, Default)]
pub(crate) struct Attempt {
    /// When the attempt in progress began.
    pub(crate) running_since: Option<Instant>,
    /// Why the last finished attempt has failed.
    pub(crate) error: Option<String>,
    /// The delay after the last finished attempt.
    pub(crate) delay: Duration,
    not_before: Option<Instant>,
}

impl<W> Default for WorkAttempts<W> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<W: Clone + Ord> WorkAttempts<W> {
    /// Returns the latest attempt at an item.
    pub(crate) fn get(&self, work: &W) -> Option<Attempt> {
        self.0.lock().get(work).cloned()
    }

    /// Returns true if any item and its attempt meet a condition.
    pub(crate) fn any(&self, condition: impl Fn(&W, &Attempt) -> bool) -> bool {
        self.0
            .lock()
            .iter()
            .any(|(work, attempt)| condition(work, attempt))
    }

    /// Forgets all finished attempts, with their errors and delays.
    pub(crate) fn reset(&self) {
        self.0
            .lock()
            .retain(|_, attempt| attempt.running_since.is_some());
    }

    /// Lets an item begin at once, unless it is running.
    pub(super) fn end_delay(&self, work: &W) {
        if let Some(attempt) = self.0.lock().get_mut(work) {
            attempt.not_before = None;
        }
    }

    /// Forgets the items that are no longer due, and begins up to `limit` of the others.
    fn begin(&self, due: Vec<W>, limit: usize, now: Instant) -> Vec<W> {
        let mut attempts = self.0.lock();
        let still_due: BTreeSet<_> = due.iter().collect();
        attempts
            .retain(|work, attempt| attempt.running_since.is_some() || still_due.contains(work));
        let begins = |work: &W| {
            let attempt = attempts.entry(work.clone()).or_default();
            let may_begin = attempt.running_since.is_none()
                && attempt.not_before.is_none_or(|time| time <= now);
            if may_begin {
                attempt.running_since = Some(now);
            }
            may_begin
        };
        due.into_iter().filter(begins).take(limit).collect()
    }

    /// Returns when the next delay ends.
    fn next_retry(&self, now: Instant) -> Option<Instant> {
        let attempts = self.0.lock();
        let times = attempts.values().filter_map(|attempt| attempt.not_before);
        times.filter(|time| *time > now).min()
    }
}

impl Background {
    /// Runs the items of a task as they become due, until the future is dropped.
    pub(crate) async fn drive<T: Concurrent>(&self, task: &T, attempts: &WorkAttempts<T::Work>) {
        self.register(T::NAME);
        let mut running = FuturesUnordered::new();
        loop {
            let changed = task.changed();
            let now = clock::instant();
            for work in attempts.begin(task.due(), T::MAX_CONCURRENCY - running.len(), now) {
                running.push(self.attempt(task, attempts, work));
            }
            let retry = attempts.next_retry(now);
            let retry = OptionFuture::from(retry.map(|time| tokio::time::sleep_until(time.into())));
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                Some(()) = retry => {}
                () = changed => {}
            }
            // A pass looks at all items, so one serves all that have finished by now.
            while let Some(Some(())) = running.next().now_or_never() {}
        }
    }

    async fn attempt<T: Concurrent>(
        &self,
        task: &T,
        attempts: &WorkAttempts<T::Work>,
        work: T::Work,
    ) {
        let began = clock::instant();
        let outcome = task.perform(&work).await;
        self.record(T::NAME, began, &outcome);
        let delay = task.delay(&work, &outcome, &attempts.get(&work).unwrap_or_default());
        let finished = Attempt {
            running_since: None,
            error: outcome.err().map(|error| error.to_string()),
            delay,
            not_before: Some(clock::deadline(delay)),
        };
        attempts.0.lock().insert(work, finished);
    }
}
