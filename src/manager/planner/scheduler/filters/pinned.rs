//! Pins: the node must have the containers, volumes and single-host networks that the container depends on. The
//! caller has already found their nodes.

use crate::scheduler::{Candidate, Pin, Reason, Request};

pub(crate) fn passes(request: &Request, candidate: &Candidate) -> bool {
    missing(request, candidate).is_none()
}

pub(crate) fn reason(request: &Request, candidate: &Candidate) -> Option<Reason> {
    let why = missing(request, candidate)?.why.clone();
    Some(Reason::Pinned { why })
}

fn missing<'a>(request: &'a Request, candidate: &Candidate) -> Option<&'a Pin> {
    let mut pins = request.pins.iter();
    pins.find(|pin| !pin.nodes.contains(&candidate.node))
}
