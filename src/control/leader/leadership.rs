//! Begins a term when this manager is elected, and ends it when it leads no more.
//!
//! **Invariant**: a term begins only once this manager has applied all that earlier leaders have committed.

use std::sync::Arc;
use std::time::Duration;

use flotilla_runtime::clock;
use flotilla_runtime::spawn::Stopping;
use flotilla_state::Command;
use raft_store::{ProposeError, Status};

use crate::leader::log::COMMIT_TIMEOUT;
use crate::leader::term::Term;
use crate::{Error, Leader, Manager};

/// The pause after a term could not begin.
const BEGIN_AGAIN: Duration = Duration::from_millis(100);
/// The pause between two looks at the term.
const LOOK_AGAIN: Duration = Duration::from_millis(5);

/// The term in which the handling of a request began.
#[derive(Debug)]
pub struct Leadership(Arc<Term>);

impl Manager {
    /// The current term, for [`Self::confirm_unchanged`].
    pub fn leadership(&self) -> Leadership {
        Leadership(self.term())
    }

    /// Fails unless a quorum confirms that the term has lasted until now. Then no other manager has changed the state in it.
    pub async fn confirm_unchanged(&self, since: &Leadership) -> Result<(), Error> {
        since.0.expect_to_last()?;
        self.confirm_leadership().await?;
        since.0.expect_to_last()
    }

    /// Leads whenever this manager is elected, until it stops.
    pub(crate) async fn lead(self: Arc<Self>, mut stopping: Stopping) {
        tokio::select! {
            biased;
            () = stopping.wait() => {}
            () = self.lead_when_elected() => {}
        }
        // A leader steps down just before it stops. Its jobs must end even if the stop was noticed first.
        let term = self.term();
        if term.log.is_over() {
            term.end();
        }
    }

    /// Waits until a term has begun after this one. Nothing can be committed in between.
    pub(crate) async fn until_next_term(&self, before: &Arc<Term>) {
        while Arc::ptr_eq(before, &self.term()) {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    async fn lead_when_elected(self: &Arc<Self>) {
        let mut status = self.store.status();
        if !self.is_alone() {
            // The term with which a manager starts must not serve changes between its election and its first real term.
            self.term().end();
        }
        loop {
            let elected = async { status.wait_for(Status::is_leader).await.map(|now| now.term) };
            let elected = tokio::select! {
                biased;
                elected = elected => elected,
                () = self.forget_changes() => continue,
            };
            let Ok(number) = elected else { return };
            if !self.has_caught_up().await {
                tokio::time::sleep(BEGIN_AGAIN).await;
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
            self.term().end();
            let leader = now.leader.map(|leader| leader.to_string());
            tracing::info!(leader, "this manager leads no more");
        }
    }

    /// Allows newer commands once all managers understand them, and forgets managers that were removed. Ends with the store.
    async fn follow_managers(&self) {
        let mut status = self.store.status();
        let mut known = None;
        loop {
            self.raise_feature_level().await;
            let others = self.other_managers();
            if known.as_ref() != Some(&others) && self.forget_all_but(&others).await {
                known = Some(others);
            }
            if status.changed().await.is_err() {
                return;
            }
        }
    }

    /// Allows newer commands if all managers understand them.
    pub async fn raise_feature_level(&self) {
        let level = self.others.feature_level();
        if level <= self.cluster().feature_level() {
            return;
        }
        match self.commit(Command::RaiseFeatureLevel { level }).await {
            Ok(_) => tracing::info!(level, "all managers understand newer commands"),
            Err(error) => tracing::warn!(%error, level, "the feature level stays as it is"),
        }
    }

    /// Waits until the state shows all that was committed before. Returns false if that takes too long.
    pub async fn has_caught_up(&self) -> bool {
        let deadline = clock::deadline(COMMIT_TIMEOUT);
        match self.store.read_index(deadline).await {
            Ok(index) => self.store.at_least(index, deadline).await.is_ok(),
            Err(_) => false,
        }
    }

    /// Fails unless a quorum confirms that this manager's state is current. A leader that is partitioned from the others
    /// may learn only later that they have elected another one.
    pub(crate) async fn confirm_leadership(&self) -> Result<(), Error> {
        if self.is_alone() {
            return Ok(());
        }
        tokio::select! {
            biased;
            true = self.has_caught_up() => Ok(()),
            _ = tokio::time::timeout(COMMIT_TIMEOUT, self.until_not_led_by(Leader::Me)) => {
                Err(Error::Commit(ProposeError::NotLeader { hint: None }))
            }
        }
    }

    /// Drops the list of changed objects from time to time. Only a leader looks at them, and it begins with all objects.
    async fn forget_changes(&self) {
        let term = self.term();
        loop {
            tokio::select! {
                biased;
                () = term.queue.wait() => {}
                () = self.fleet.inventory.changes().wait() => {}
            }
            drop(self.fleet.inventory.changes().take_keys());
            drop(term.queue.take(clock::instant()));
        }
    }

    /// Returns true if the cluster has no other manager.
    pub fn is_alone(&self) -> bool {
        self.store.status().borrow().members.len() < 2
    }
}
