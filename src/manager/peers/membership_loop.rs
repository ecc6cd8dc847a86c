//! The background task that executes [`crate::membership_plan`].
//!
//! **Invariant**: only the leader changes the membership. Followers send it requests.

use std::time::Duration;

use flotilla_runtime::clock;
use raft_store::{Change, ChangeError};

use crate::membership_plan::{Action, next_action};
use crate::{Managers, join};

/// Timeout for a membership change.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a change that failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A step that is tried again.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("the leader has no address")]
    NoLeaderAddress,
    #[error("this manager has no address")]
    NoOwnAddress,
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    Request(#[from] join::Error),
}

impl Managers {
    /// Reconciles the membership until the store ends.
    pub(super) async fn reconcile_membership(&self) {
        let mut status = self.store.status();
        let mut ended = std::pin::pin!(self.store.ended());
        let mut last_problem = String::new();
        let own = self.contact();
        loop {
            let now = status.borrow_and_update();
            let work = async {
                match next_action(&now, own.as_ref()) {
                    Action::Nothing => Ok(false),
                    Action::Change(changes) => self.change(changes).await,
                    Action::NotifyLeader => self.notify_leader().await.map(|()| true),
                }
            };
            let done = tokio::select! {
                biased;
                _ = &mut ended => return,
                done = work => done,
            };
            match done {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => {
                    let problem = error.to_string();
                    if problem != last_problem {
                        tracing::warn!(problem, "the list of managers is not up to date yet");
                        last_problem = problem;
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            }
            tokio::select! {
                biased;
                _ = &mut ended => return,
                changed = status.changed() => if changed.is_err() { return },
            }
        }
    }

    async fn change(&self, changes: Vec<Change>) -> Result<bool, Error> {
        let votes = changes.iter().filter_map(|change| match change {
            Change::Promote(member) => Some(member.to_string()),
            Change::Add { .. } | Change::Remove(_) => None,
        });
        let votes: Vec<_> = votes.collect();
        let changed = self.store.change(changes, clock::deadline(CHANGE_TIMEOUT));
        match changed.await {
            Ok(()) if votes.is_empty() => Ok(true),
            Ok(()) => {
                tracing::info!(managers = votes.join(" "), "promoted managers to voters");
                Ok(true)
            }
            // The other change wakes this task when it completes.
            Err(ChangeError::Busy) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends this manager's contact to the leader.
    async fn notify_leader(&self) -> Result<(), Error> {
        let leader = self.leader_address().ok_or(Error::NoLeaderAddress)?;
        let generation = self.store.view().join_generation();
        let token = self.trust().token(generation);
        let contact = self.contact().ok_or(Error::NoOwnAddress)?;
        let request = join::request_membership(&leader, token, self.trust().member(), contact);
        request.await?;
        // Allow time for the update to replicate back.
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }
}
