//! Tracks a membership change from request to reply.
//!
//! Raft allows one configuration change at a time, and silently turns a second one into an empty entry. So a change is
//! proposed only when Raft will accept it, and acknowledged only once it has been applied.
//!
//! **Invariant**: at most one change is pending.

use crate::core::{Now, Reply, Ticket};
use crate::log::{Entry, Payload};
use crate::membership::{Change, Members};

/// A request to change the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeRequest {
    /// The waiting caller.
    pub ticket: Ticket,
    /// The changes, which are applied atomically.
    pub changes: Vec<Change>,
    /// The caller's deadline.
    pub deadline: Now,
}

#[derive(Debug)]
pub(crate) struct PendingChange {
    request: ChangeRequest,
    /// The index and term of the log entry, once proposed.
    proposed: Option<(u64, u64)>,
    /// Whether the entry has been applied. The cluster may still have to leave joint consensus.
    applied: bool,
}

impl PendingChange {
    pub(crate) fn new(request: ChangeRequest) -> Self {
        Self {
            request,
            proposed: None,
            applied: false,
        }
    }

    pub(crate) fn ticket(&self) -> Ticket {
        self.request.ticket
    }

    /// Returns the changes if they have not been proposed yet.
    pub(crate) fn to_propose(&self) -> Option<&[Change]> {
        self.proposed.is_none().then_some(&self.request.changes)
    }

    pub(crate) fn proposed(&mut self, index: u64, term: u64) {
        self.proposed = Some((index, term));
    }

    /// Records an applied entry. Returns false if it overwrote the proposed change.
    pub(crate) fn applied(&mut self, entry: &Entry) -> bool {
        match self.proposed {
            Some(proposed) if proposed.0 <= entry.index && !self.applied => {
                let members = matches!(entry.payload, Payload::Members(_));
                self.applied = members && proposed == (entry.index, entry.term);
                self.applied
            }
            _ => true,
        }
    }

    /// Returns the reply once the change has completed or timed out.
    pub(crate) fn reply(&self, now: Now, members: &Members) -> Option<Reply> {
        if self.applied && !members.is_changing() {
            Some(Reply::Changed)
        } else if now < self.request.deadline {
            None
        } else if self.proposed.is_some() {
            Some(Reply::Unknown)
        } else {
            Some(Reply::Expired)
        }
    }
}
