//! CPU and memory: the node must have enough free. A container that requests none fits anywhere. A container that
//! requests more than the machine has does not fit, even on an overcommitted node.

use crate::scheduler::{Candidate, Reason, Request};

pub(crate) fn passes(request: &Request, candidate: &Candidate) -> bool {
    request.claim.fits_in(candidate.free()) && request.claim.fits_in(candidate.machine)
}

pub(crate) fn reason(request: &Request, candidate: &Candidate) -> Option<Reason> {
    let Candidate {
        machine, capacity, ..
    } = *candidate;
    // The free amount explains more than the machine's size. It is also the smaller one, unless the node is
    // overcommitted.
    let lacking = request.claim.shortfall(candidate.free(), capacity);
    let lacking = lacking.or_else(|| request.claim.shortfall(machine, machine));
    lacking.map(Reason::Lacks)
}
