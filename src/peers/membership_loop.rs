//! Does what each manager sees to by itself (`duties.rs`), as long as the program runs.
//!
//! **Invariant**: only the leader changes the members. Another manager asks it to.

use std::time::Duration;

use flotilla_runtime::clock;
use raft_store::{Change, ChangeError};

use crate::membership_plan::{Duty, duty};
use crate::{Managers, join};

/// Time limit for a change of the members.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a change that failed.
const PAUSE: Duration = Duration::from_secs(1);

impl Managers {
    /// Does what is due until the store ends.
    pub(super) async fn keep_up(&self) {
        let mut status = self.store.status();
        let mut ended = std::pin::pin!(self.store.ended());
        let mut last_problem = String::new();
        loop {
            let now = status.borrow_and_update();
            let work = async {
                match duty(&now, self.address.as_deref()) {
                    Duty::Nothing => Ok(false),
                    Duty::Change(changes) => self.change(changes).await,
                    Duty::TellLeader => self.tell_leader().await,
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
                Err(problem) => {
                    if problem != last_problem {
                        tracing::warn!(problem, "the list of managers is not up to date yet");
                        last_problem = problem;
                    }
                    tokio::time::sleep(PAUSE).await;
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

    async fn change(&self, changes: Vec<Change>) -> Result<bool, String> {
        let votes = changes.iter().filter_map(|change| match change {
            Change::Promote(member) => Some(member.to_string()),
            Change::Add { .. } | Change::Remove(_) => None,
        });
        let votes: Vec<_> = votes.collect();
        let changed = self.store.change(changes, clock::deadline(CHANGE_TIMEOUT));
        match changed.await {
            Ok(()) if votes.is_empty() => Ok(true),
            Ok(()) => {
                tracing::info!(managers = votes.join(" "), "managers vote now");
                Ok(true)
            }
            // Whoever makes the other change wakes this task again.
            Err(ChangeError::Busy) => Ok(false),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Has the leader write down this manager's address.
    async fn tell_leader(&self) -> Result<bool, String> {
        let leader = self.leader_address().ok_or("the leader has no address")?;
        let generation = self.store.view().join_generation();
        let token = self.trust().token(generation);
        let address = self.address.as_deref().unwrap_or_default();
        let told = join::ask_to_be_added(&leader, token, self.trust().member(), address);
        told.await.map_err(|error| error.to_string())?;
        // The news comes back by the log.
        tokio::time::sleep(PAUSE).await;
        Ok(true)
    }
}
