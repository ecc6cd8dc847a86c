//! Confirms leadership with a quorum, and raises the cluster's feature level.

use std::sync::Arc;

use flotilla_runtime::clock;
use flotilla_state::Command;
use raft_store::ProposeError;

use super::Core;
use crate::leader::log::COMMIT_TIMEOUT;
use crate::leader::term::Term;
use crate::{Error, Leader};

/// The term in which the handling of a request began.
#[derive(Debug)]
pub struct Leadership(pub(crate) Arc<Term>);

impl Leadership {
    /// Returns when the term began, which also identifies it.
    pub fn began(&self) -> std::time::Instant {
        self.0.began
    }
}

impl Core {
    /// Returns the current term, for [`Self::confirm_unchanged`].
    pub fn leadership(&self) -> Leadership {
        Leadership(self.term())
    }

    /// Fails unless a quorum confirms that the term has lasted until now. Then no other manager has changed the state in it.
    pub async fn confirm_unchanged(&self, since: &Leadership) -> Result<(), Error> {
        since.0.ensure_current()?;
        self.confirm_leadership().await?;
        since.0.ensure_current()
    }

    /// Allows newer commands if all managers understand them.
    pub async fn raise_feature_level(&self) {
        let level = self.others.feature_level();
        if level <= self.cluster().feature_level() {
            return;
        }
        match self.commit(Command::RaiseFeatureLevel { level }).await {
            Ok(_) => tracing::info!(level, "feature level raised"),
            Err(error) => tracing::warn!(%error, level, "failed to raise the feature level"),
        }
    }

    /// Returns once every earlier proposal has either taken effect or never will. A commit that has failed, for example on a
    /// full disk, may otherwise take effect at any later time.
    pub(crate) async fn settle_proposals(&self, term: &Term) -> Result<(), Error> {
        // This command changes nothing, and the log applies it after all earlier ones.
        let level = self.cluster().feature_level();
        let unchanged = Command::RaiseFeatureLevel { level };
        self.commit_in(term, unchanged).await.map(drop)
    }

    /// Waits until the state shows all that was committed before. Fails if that takes too long.
    pub async fn catch_up(&self) -> Result<(), Error> {
        let deadline = clock::deadline(COMMIT_TIMEOUT);
        let index = self
            .store
            .read_index(deadline)
            .await
            .map_err(Error::Commit)?;
        let applied = self.store.at_least(index, deadline).await;
        applied
            .map(drop)
            .map_err(|_| Error::Commit(ProposeError::Unknown))
    }

    /// Fails unless a quorum confirms that this manager's state is current. A leader that is partitioned from the others
    /// may learn only later that they have elected another one.
    pub(crate) async fn confirm_leadership(&self) -> Result<(), Error> {
        if self.is_alone() {
            return Ok(());
        }
        tokio::select! {
            biased;
            Ok(()) = self.catch_up() => Ok(()),
            _ = tokio::time::timeout(COMMIT_TIMEOUT, self.until_leader_changes(Leader::Me)) => {
                Err(Error::Commit(ProposeError::NotLeader { hint: None }))
            }
        }
    }

    /// Returns true if the cluster has no other manager.
    pub fn is_alone(&self) -> bool {
        self.store.status().borrow().members.len() < 2
    }
}
