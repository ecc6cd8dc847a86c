//! Keeps this manager's history.
//!
//! **Invariant**: no commit waits for the history.

use std::sync::Arc;

use flotilla_planner::history::{Entry, Kind, Subject, changes};
use flotilla_planner::scheduler::Unplaceable;
use flotilla_runtime::clock;
use futures_util::future::BoxFuture;

use super::Core;
use crate::Error;

impl Core {
    /// Adds an entry to the history of this manager.
    pub fn record(&self, entry: Entry) {
        self.history.lock().add(entry);
    }

    /// Returns the matching history entries, newest first.
    pub fn history(&self, is_wanted: impl Fn(&Entry) -> bool) -> Vec<Arc<Entry>> {
        self.history.lock().newest(is_wanted)
    }

    /// Records the changes of the state. Runs until it is cancelled.
    pub fn keep_history(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut news = self.watch();
            let mut before = self.cluster();
            while news.changed().await.is_ok() {
                let now = self.cluster();
                let why_there = |request| self.term().scheduler.lock().recent.summary(request);
                for entry in changes(&before, &now, why_there) {
                    self.record(entry);
                }
                before = now;
            }
        })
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
