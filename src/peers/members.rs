//! Lists and removes managers, and passes leadership on.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_model::ManagerId;
use flotilla_runtime::clock;
use flotilla_state::FEATURE_LEVEL;
use futures_util::future::BoxFuture;
use raft_store::{Change, ChangeError, MemberId, Peer, ProposeError, Status};

use crate::Managers;
use crate::contact::Contact;
use crate::membership_loop::CHANGE_TIMEOUT;

/// Time limit for a removal. If one of three was lost, both others have to agree, and they may be busy.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);
/// The time after which a manager is no longer heard that was stopped, with some to spare.
const UNTIL_MISSED: Duration = Duration::from_secs(3);
/// Pause while the managers change otherwise.
const WHILE_BUSY: Duration = Duration::from_millis(100);

/// A manager's part in decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It decides.
    Leader,
    /// Each decision needs a majority of these and the leader.
    Voter,
    /// It follows all decisions and has no vote.
    Learner,
}

/// A manager, as another one knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Known {
    /// Its id.
    pub id: ManagerId,
    /// The `HOST:PORT` where the others reach it.
    pub address: Option<String>,
    /// Its part in decisions.
    pub role: Role,
    /// True if the leader hears it. Another manager that is asked says whether it has a connection to it.
    pub reachable: bool,
    /// The number of decisions that it does not have on disk yet. Only the leader knows.
    pub behind: Option<u64>,
    /// True if it does not understand all that this binary does.
    pub is_older: bool,
}

impl Known {
    /// Returns true if it decides.
    pub fn leads(&self) -> bool {
        self.role == Role::Leader
    }
}

/// The reason why the managers are not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// There is no such manager.
    #[error("No such manager: {0}")]
    Unknown(String),
    /// Several managers are meant.
    #[error("{0} means several managers: give more of the id")]
    Ambiguous(String),
    /// It would take itself out.
    #[error("manager {0} leads: let another one lead first (`flotilla manager step-down`)")]
    Leads(ManagerId),
    /// It still answers.
    #[error("manager {0} still answers: stop it first, or force it (--force, force=1)")]
    Answers(ManagerId),
    /// Only the leader can.
    #[error("this manager does not lead{}", .0.as_ref().map_or_else(|| ", and knows no leader now: try again".to_owned(), |at| format!(": ask the one at {at}")))]
    NotLeader(Option<String>),
    /// No other manager can lead.
    #[error(
        "no other manager can take over now: `flotilla manager ls` shows which ones vote and answer"
    )]
    NoSuccessor,
    /// The change was not made.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl Managers {
    /// All managers, by id.
    pub fn list(&self) -> Vec<Known> {
        let status = self.store.status();
        let status = status.borrow();
        let all = status.members.iter();
        let known = all.map(|(id, peer)| known(&status, *id, peer, |id| self.links.is_up(id)));
        known.collect()
    }

    /// Removes a manager for good. `reference` is its address or the beginning of its id.
    pub fn remove<'a>(
        &'a self,
        reference: &'a str,
        force: bool,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.check_leads()?;
            let all = self.list();
            let meant = find(&all, reference)?;
            if meant.leads() {
                return Err(Error::Leads(meant.id));
            }
            if !force && self.answers(meant.id).await {
                return Err(Error::Answers(meant.id));
            }
            let change = Change::Remove(MemberId(*meant.id.as_bytes()));
            let give_up = clock::deadline(REMOVAL_TIMEOUT);
            loop {
                match self.store.change(vec![change.clone()], give_up).await {
                    // Another manager gets its vote, or a change is completed that the last leader began.
                    Err(ChangeError::Busy) if clock::instant() < give_up => {
                        tokio::time::sleep(WHILE_BUSY).await;
                    }
                    Err(ChangeError::Propose(ProposeError::NotLeader { .. })) => {
                        return Err(Error::NotLeader(self.leader_address()));
                    }
                    changed => return Ok(changed?),
                }
            }
        })
    }

    /// Returns true if a manager answers. One that was stopped a moment ago may have been heard within the last second.
    async fn answers(&self, manager: ManagerId) -> bool {
        let give_up = clock::deadline(UNTIL_MISSED);
        let is_heard = |it: &Known| it.id == manager && it.reachable;
        while self.list().iter().any(is_heard) {
            if self.links.is_up(manager) || clock::instant() >= give_up {
                return true;
            }
            tokio::time::sleep(WHILE_BUSY).await;
        }
        false
    }

    /// Returns true if this reference may name a manager.
    pub fn knows(&self, reference: &str) -> bool {
        !matches!(find(&self.list(), reference), Err(Error::Unknown(_)))
    }

    /// Has another manager lead.
    pub fn step_down(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_leads()?;
            let may_lead = |it: &Known| it.role == Role::Voter && it.reachable;
            if !self.list().iter().any(may_lead) {
                return Err(Error::NoSuccessor);
            }
            match self.store.hand_over(clock::deadline(CHANGE_TIMEOUT)).await {
                true => Ok(()),
                false => Err(Error::NoSuccessor),
            }
        })
    }

    fn check_leads(&self) -> Result<(), Error> {
        match self.leads() {
            true => Ok(()),
            false => Err(Error::NotLeader(self.leader_address())),
        }
    }
}

fn known(
    status: &Status,
    id: MemberId,
    peer: &Peer,
    is_connected: impl Fn(ManagerId) -> bool,
) -> Known {
    let manager = ManagerId::from_bytes(id.0);
    let contact = Contact::read(&peer.context);
    Known {
        id: manager,
        is_older: contact
            .as_ref()
            .is_some_and(|contact| contact.level < FEATURE_LEVEL),
        address: contact.map(|contact| contact.address),
        role: match peer.role {
            _ if status.leader == Some(id) => Role::Leader,
            raft_store::Role::Voter => Role::Voter,
            raft_store::Role::Learner => Role::Learner,
        },
        // The leader hears all others several times a second. The others hear only the leader.
        reachable: peer.heard || !status.is_leader() && is_connected(manager),
        behind: peer
            .replicated
            .filter(|_| status.is_leader())
            .map(|index| status.last.saturating_sub(index)),
    }
}

/// Finds a manager by its address, or by the beginning of its id.
fn find<'a>(all: &'a [Known], reference: &str) -> Result<&'a Known, Error> {
    let is_meant = |it: &&Known| {
        it.address.as_deref() == Some(reference)
            || !reference.is_empty() && it.id.to_string().starts_with(reference)
    };
    let meant: BTreeMap<_, _> = all.iter().filter(is_meant).map(|it| (it.id, it)).collect();
    match meant.len() {
        0 => Err(Error::Unknown(reference.to_owned())),
        1 => meant
            .into_values()
            .next()
            .ok_or_else(|| Error::Unknown(reference.to_owned())),
        _ => Err(Error::Ambiguous(reference.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manager_is_found_by_its_address_or_the_beginning_of_its_id() {
        let one = |byte: u8, address: &str| Known {
            id: ManagerId::from_bytes([0xa0 + byte; 16]),
            address: Some(address.to_owned()),
            role: Role::Voter,
            reachable: true,
            behind: None,
            is_older: false,
        };
        let all = [one(1, "m1:1"), one(2, "m2:1")];
        let check = |reference: &str, expected: &str| {
            let found = find(&all, reference);
            let said = found.map_or_else(|error| error.to_string(), |it| it.id.to_string());
            assert!(said.starts_with(expected), "{reference}: {said}");
        };
        check("a1", "a1a1");
        check("m2:1", "a2a2");
        check("a", "a means several");
        check("", "No such manager");
        check("m3:1", "No such manager: m3:1");
    }
}
