//! The leader's loop. It starts the work that is due, and retries after failures.
//!
//! **Invariant**: slow work, such as a backup, delays no other.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_model::Backoff;
use flotilla_planner::protection::{Work, decide, next_step, whereabouts};
use flotilla_runtime::clock;
use flotilla_state::{Command, protection, volume_holds};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::{Protector, record};
use crate::Error;
use crate::leader::term::Term;

const ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which the standbys of a node's volumes are reviewed.
const REVIEW_INTERVAL: Duration = Duration::from_secs(15);
/// The interval at which a cluster without protected volumes looks for standby copies.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5));
/// Each attempt may pause the volume's writers.
const BACKUP_RETRY: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_mins(15));

/// The attempts at work that is due.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) is_running: bool,
    pub(super) error: Option<String>,
    delay: Duration,
    /// When the next attempt is due, or when the current one began.
    next: Instant,
}

impl Attempt {
    pub(super) fn running_for(&self, now: Instant) -> Option<Duration> {
        self.is_running
            .then(|| now.saturating_duration_since(self.next))
    }
}

impl Protector {
    /// Does the leader's background work. Never returns.
    pub(crate) async fn maintain(self: Arc<Self>, term: Arc<Term>) {
        let (this, term) = (&*self, &*term);
        let mut running = FuturesUnordered::new();
        loop {
            if running.is_empty() {
                this.until_needed().await;
            }
            for work in this.start_due(term) {
                running.push(async move {
                    let result = this.perform(term, &work).await;
                    end(term, &work, result);
                });
            }
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                () = tokio::time::sleep(ROUND_INTERVAL) => {}
            }
        }
    }

    /// Waits until there may be work. Restored managers also look for the copies of volumes that they do not know.
    async fn until_needed(&self) {
        let protected = (self.core).until_state(|it| protection::volumes(it).next().is_some());
        if volume_holds::was_recovered(&self.core.cluster()) {
            let _ = tokio::time::timeout(SEARCH_INTERVAL, protected).await;
        } else {
            protected.await;
        }
    }

    fn start_due(&self, term: &Term) -> Vec<Work> {
        let is_promoting = |name: &String| term.protection.promoting.contains(name);
        let due = self.with_statuses(term, |view, statuses| decide(view, statuses, is_promoting));
        let (mut attempts, now) = (term.protection.attempts.lock(), clock::instant());
        attempts.retain(|work, it| it.is_running || due.contains(work));
        let start = |work: &Work| {
            let attempt = attempts.entry(work.clone()).or_insert(Attempt {
                is_running: false,
                error: None,
                delay: Duration::ZERO,
                next: now,
            });
            attempt.next <= now && !std::mem::replace(&mut attempt.is_running, true)
        };
        due.into_iter().filter(start).collect()
    }

    async fn perform(&self, term: &Term, work: &Work) -> Result<(), Error> {
        match work {
            Work::Record(name) => {
                let step = self.with_statuses(term, |view, statuses| {
                    next_step(view, statuses, &*record(view.cluster, name).ok()?)
                });
                // A promotion marks a volume before it seals it.
                match step.filter(|_| !term.protection.promoting.contains(name)) {
                    Some(step) => self.commit_step(term, name, step).await,
                    None => Ok(()),
                }
            }
            Work::Locate(name) => self.locate(term, name).await,
            Work::HoldUnknown(name) => {
                let command = Command::HoldUnknownVolume { name: name.clone() };
                self.core.commit_in(term, command).await.map(drop)
            }
            Work::ChooseStandbys(node) => self.choose_standbys(term, *node).await.map(drop),
            Work::ReviewStandbys(node) | Work::SendImages(node) => {
                self.review_standbys(term, *node).await
            }
            Work::FailOver(name) => self.fail_over(term, name).await,
            Work::Install(name, pairing) => self.install(term, name, *pairing).await,
            Work::BackUp(name) => self.back_up_now(term, name, None).await.map(drop),
        }
    }

    async fn locate(&self, term: &Term, name: &str) -> Result<(), Error> {
        let found = self.with_statuses(term, |view, statuses| {
            whereabouts::find(view, statuses, &*record(view.cluster, name).ok()?)?.ok()
        });
        let Some(found) = found else {
            return Ok(());
        };
        let node = self.core.view(|view| view.node_name(found.node));
        tracing::info!(volume = name, node, "found the data of a volume");
        let name = name.to_owned();
        let command = Command::LocateVolume { name, found };
        self.core.commit_in(term, command).await.map(drop)
    }
}

fn end(term: &Term, work: &Work, result: Result<(), Error>) {
    let mut attempts = term.protection.attempts.lock();
    let Some(attempt) = attempts.get_mut(work) else {
        return;
    };
    let error = result.err().map(|error| match work {
        Work::BackUp(_) => format!("the backup has failed: {error}"),
        _ => error.to_string(),
    });
    if let Some(error) = error.as_ref().filter(|_| error != attempt.error) {
        tracing::warn!(?work, error, "failed to protect a volume");
    }
    let longer = |backoff: Backoff| backoff.after(attempt.delay).max(backoff.initial);
    attempt.delay = match (work, &error) {
        (Work::ReviewStandbys(_) | Work::SendImages(_), _) => REVIEW_INTERVAL,
        (Work::BackUp(_), Some(_)) => longer(BACKUP_RETRY),
        (_, Some(_)) => longer(RETRY),
        (_, None) => ROUND_INTERVAL,
    };
    (attempt.is_running, attempt.error, attempt.next) =
        (false, error, clock::deadline(attempt.delay));
}
