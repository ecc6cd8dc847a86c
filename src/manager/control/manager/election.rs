//! Begins a term when this manager is elected, and ends it when leadership is lost.
//!
//! **Invariant**: a term begins only after this manager has applied everything that earlier leaders committed.

use std::sync::Arc;
use std::time::Duration;

use flotilla_runtime::clock;
use flotilla_runtime::wait::poll_until;
use raft_store::Status;

use super::Manager;
use crate::leader::term::Term;

/// The delay after a term could not begin.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The polling interval for the first term.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Manager {
    /// Leads whenever this manager is elected, until it stops.
    pub(super) async fn lead(self: Arc<Self>) {
        self.core
            .tasks
            .stopping()
            .run(self.lead_when_elected())
            .await;
        // A leader steps down just before it stops. Its jobs must end even if the stop was noticed first.
        let term = self.core.term();
        if term.log.is_over() {
            term.end();
        }
    }

    /// Waits until a term has begun after this one. Nothing can be committed in between.
    pub(super) async fn until_next_term(&self, before: &Arc<Term>) {
        poll_until(POLL_INTERVAL, || !Arc::ptr_eq(before, &self.core.term())).await;
    }

    async fn lead_when_elected(self: &Arc<Self>) {
        let mut status = self.core.store.status();
        if !self.core.is_alone() {
            // The term with which a manager starts must not serve changes between its election and its first real term.
            self.core.term().end();
        }
        loop {
            let elected = async { status.wait_for(Status::is_leader).await.map(|now| now.term) };
            let elected = tokio::select! {
                biased;
                elected = elected => elected,
                () = self.forget_changes() => continue,
            };
            let Ok(number) = elected else { return };
            if self.core.catch_up().await.is_err() || !self.core.adopt_time(number).await {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            tracing::info!(term = number, "this manager leads");
            self.begin_term();
            let is_over = |now: &Status| !now.is_leader() || now.term != number;
            let over = async { status.wait_for(is_over).await.map(|now| now.clone()) };
            let over = tokio::select! {
                biased;
                over = over => over,
                () = self.follow_managers() => return,
            };
            let Ok(now) = over else { return };
            self.core.term().end();
            let leader = now.leader.map(|leader| leader.to_string());
            tracing::info!(leader, "this manager leads no more");
        }
    }

    /// Allows newer commands once all managers understand them, and forgets managers that were removed. Ends with the store.
    async fn follow_managers(&self) {
        let mut status = self.core.store.status();
        let mut known = None;
        loop {
            self.core.raise_feature_level().await;
            let others = self.core.other_managers();
            if known.as_ref() != Some(&others) {
                match self.nodes.forget_all_but(&others).await {
                    Ok(()) => known = Some(others),
                    Err(error) => {
                        tracing::debug!(%error, "failed to clear a removed manager's location")
                    }
                }
            }
            if status.changed().await.is_err() {
                return;
            }
        }
    }

    /// Discards queued changes on a follower. A new leader reconciles all objects anyway.
    async fn forget_changes(&self) {
        let term = self.core.term();
        loop {
            tokio::select! {
                biased;
                () = term.reconciler.queue.wait() => {}
                () = self.core.fleet.inventory.changes().wait() => {}
            }
            drop(self.core.fleet.inventory.changes().take_keys());
            drop(term.reconciler.queue.take(clock::instant()));
        }
    }
}
