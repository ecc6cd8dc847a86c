//! Collects history entries and scheduling decisions, and commits them in batches.
//!
//! Every manager derives entries from the state, but only the leader commits them. A follower holds its own until the next
//! batch, in case it succeeds a leader that did not get to it.
//!
//! **Invariant**: no other commit waits for the history.

use std::sync::Arc;
use std::time::Duration;

use flotilla_model::RequestId;
use flotilla_model::history::StoredDecision;
use flotilla_planner::history::{Entry, History, Kind, Subject, changes};
use flotilla_planner::scheduler::Unplaceable;
use flotilla_runtime::clock;
use flotilla_state::monitoring::MonitoringStep;
use futures_util::future::BoxFuture;

use super::Core;
use crate::background::Periodic;
use crate::{Error, Leader};

/// The interval between batches.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);

/// What the state does not have yet.
#[derive(Debug, Default)]
pub(super) struct Unstored {
    /// The entries of this manager as the leader, or in a cluster that cannot store them.
    own: History,
    /// Those that it has derived as a follower.
    derived: History,
    /// The batch that is being committed. It is repeated until that succeeds.
    batch: Option<Batch>,
    /// The ID of the last batch that this manager has made.
    last_batch: Option<RequestId>,
}

#[derive(Debug, Clone)]
struct Batch {
    id: RequestId,
    entries: Vec<Entry>,
    decisions: Vec<StoredDecision>,
}

/// The background task that commits the batches.
pub(super) struct HistoryBatches<'a>(pub(super) &'a Core);

impl Periodic for HistoryBatches<'_> {
    const NAME: &'static str = "history";
    type Error = Error;

    fn pause(&self) -> Duration {
        BATCH_INTERVAL
    }

    async fn run(&mut self) -> Result<(), Error> {
        self.0.store_history().await
    }
}

impl Core {
    /// Adds an entry to the history.
    pub fn record(&self, entry: Entry) {
        let is_own = self.leader() == Leader::Me;
        let mut unstored = self.history.lock();
        match is_own {
            true => unstored.own.add(entry),
            false => unstored.derived.add(entry),
        }
    }

    /// Returns the matching history entries, newest first.
    pub fn history(&self, is_wanted: impl Fn(&Entry) -> bool) -> Vec<Arc<Entry>> {
        let unstored = self.history.lock();
        let cluster = self.cluster();
        let batch = unstored
            .batch
            .iter()
            .filter(|it| cluster.last_history_batch() != Some(it.id));
        let in_batch = batch.flat_map(|it| it.entries.iter().rev());
        let mut all = unstored.own.newest(&is_wanted);
        all.extend(in_batch.filter(|it| is_wanted(it)).cloned().map(Arc::new));
        drop(unstored);
        all.extend(cluster.history().newest(is_wanted));
        // An alert is recorded at once, and may overtake the batch with its cause.
        all.sort_by_key(|entry| std::cmp::Reverse(entry.at));
        all
    }

    /// Records the changes of the state. Runs until it is cancelled.
    pub(super) fn derive_history(self: Arc<Self>) -> BoxFuture<'static, ()> {
        let mut news = self.watch();
        let mut before = self.cluster();
        Box::pin(async move {
            while news.changed().await.is_ok() {
                let now = self.cluster();
                let why_there = |request| self.term().scheduler.lock().recent.summary(request);
                let batch = now.last_history_batch();
                if batch != before.last_history_batch() && batch != self.history.lock().last_batch {
                    // Another leader has recorded what happened until now.
                    self.history.lock().derived = History::default();
                } else {
                    changes(&before, &now, why_there)
                        .into_iter()
                        .for_each(|it| self.record(it));
                }
                for id in flotilla_state::changes::tags(&now, &before).flat_map(|tag| tag.ids()) {
                    self.image_notes.lock().note_tagged(id, clock::now());
                }
                before = now;
            }
        })
    }

    /// Commits the new entries and decisions, if this manager is the leader.
    pub fn store_history(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let Some(term) = self.monitoring_term() else {
                self.hold_history();
                return Ok(());
            };
            let decisions = match self.has_open_batch() {
                true => Vec::new(),
                false => term
                    .0
                    .scheduler
                    .lock()
                    .recent
                    .take_unstored(&self.cluster()),
            };
            let Some(Batch {
                id,
                entries,
                decisions,
            }) = self.next_batch(decisions)
            else {
                return Ok(());
            };
            let step = MonitoringStep::Record {
                batch: id,
                entries,
                decisions,
            };
            let stored = self.step_monitoring(&term, step).await;
            stored.inspect_err(|error| tracing::debug!(%error, "failed to store the history"))?;
            self.history.lock().batch.take_if(|batch| batch.id == id);
            Ok(())
        })
    }

    /// Returns true if the last batch must be repeated.
    fn has_open_batch(&self) -> bool {
        let mut unstored = self.history.lock();
        let cluster = self.cluster();
        unstored
            .batch
            .take_if(|it| cluster.last_history_batch() == Some(it.id));
        unstored.batch.is_some()
    }

    fn next_batch(&self, decisions: Vec<StoredDecision>) -> Option<Batch> {
        let mut unstored = self.history.lock();
        if unstored.batch.is_none() {
            let mut entries = std::mem::take(&mut unstored.derived).oldest_first();
            entries.extend(std::mem::take(&mut unstored.own).oldest_first());
            unstored.batch = (!entries.is_empty() || !decisions.is_empty()).then(|| Batch {
                id: RequestId::from_bytes(clock::random_bytes()),
                entries,
                decisions,
            });
        }
        unstored.last_batch = Some(unstored.batch.as_ref()?.id);
        unstored.batch.clone()
    }

    /// Treats all entries as a follower's while another manager leads.
    fn hold_history(&self) {
        if matches!(self.leader(), Leader::Other(_)) {
            let mut unstored = self.history.lock();
            // The new leader has derived them too, unless they were committed.
            unstored.batch = None;
            let own = std::mem::take(&mut unstored.own).oldest_first();
            unstored.derived.extend(own);
        }
    }

    /// Records that no node fits a new container, and returns the error. A missing image is not recorded: the client
    /// pulls it and retries.
    pub(crate) fn refuse(&self, name: &str, why: Unplaceable) -> Error {
        if !matches!(why, Unplaceable::NoImage { .. }) {
            self.metrics.refused(&why);
            let entry = Entry::new(clock::now(), Kind::Failure, &format!("{name} was refused"));
            let subject = Subject::Container(name.to_owned());
            self.record(entry.because(&why.to_string()).about([subject]));
        }
        why.into()
    }
}
