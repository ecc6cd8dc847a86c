//! Readiness: the node must be ready and active, and its resource usage must be known.

use flotilla_model::{Availability, NodeStatus};

use crate::scheduler::{Candidate, Reason};

pub(crate) fn passes(candidate: &Candidate) -> bool {
    candidate.usage_known
        && candidate.status == NodeStatus::Ready
        && candidate.availability == Availability::Active
}

pub(crate) fn reason(candidate: &Candidate) -> Option<Reason> {
    match &candidate.status {
        NodeStatus::Ready => {}
        NodeStatus::Joining => return Some(Reason::Joining),
        NodeStatus::Down { reason } => {
            return Some(Reason::Down {
                reason: reason.clone(),
            });
        }
    }
    match candidate.availability {
        Availability::Active => {}
        Availability::Pause => return Some(Reason::Paused),
        Availability::Drain => return Some(Reason::Drained),
    }
    (!candidate.usage_known).then_some(Reason::Unsynced)
}
