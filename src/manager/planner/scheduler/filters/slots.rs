//! Slots: the node must have fewer containers than its limit. The limit comes from a label (Flotilla's, else classic
//! Swarm's), or else from the cluster's setting.

use crate::scheduler::{Candidate, Reason};

/// The labels of a node or its engine that limit its containers: Flotilla's and classic Swarm's.
pub const SLOTS_LABELS: [&str; 2] = [api_compat::extensions::labels::SLOTS, "containerslots"];

/// Reads the value of such a label. Returns `None` if it is not a number.
pub fn slots(value: &str) -> Option<u32> {
    api_compat::extensions::values::parse(value)
}

pub(crate) fn passes(candidate: &Candidate) -> bool {
    candidate
        .slots
        .is_none_or(|slots| candidate.containers < slots)
}

pub(crate) fn reason(candidate: &Candidate) -> Option<Reason> {
    let slots = candidate.slots.filter(|_| !passes(candidate))?;
    Some(Reason::Slots { slots })
}
