//! Generic resources: the node must have enough of them free, such as a number of GPUs, or all of them if the request
//! requests all.
//!
//! The caller has removed the resources that no node reports, so a node that does not report one of the others has none
//! of it.

use crate::scheduler::{Candidate, Reason, Request};

pub(crate) fn passes(request: &Request, candidate: &Candidate) -> bool {
    request.generic.is_empty()
        || candidate
            .generic_capacity
            .shortfall(&request.generic)
            .is_none()
}

pub(crate) fn reason(request: &Request, candidate: &Candidate) -> Option<Reason> {
    let shortfall = candidate.generic_capacity.shortfall(&request.generic)?;
    Some(Reason::LacksGeneric(shortfall))
}
