//! Affinities: the node must have the containers or images that the request wants to be with, and must not have those
//! that it wants to avoid. Soft affinities only affect the order.
//!
//! The caller has already found the nodes of those containers and images, so the cost does not depend on their
//! number.

use crate::scheduler::{AffinityMatches, Candidate, Reason, Request};

pub(crate) fn passes(request: &Request, candidate: &Candidate) -> bool {
    unmet(request, candidate).is_none()
}

pub(crate) fn reason(request: &Request, candidate: &Candidate) -> Option<Reason> {
    let near = unmet(request, candidate)?;
    Some(Reason::Affinity {
        affinity: near.text.clone(),
        negated: near.negated,
    })
}

/// Returns the number of soft affinities that the node does not meet.
pub(crate) fn broken(request: &Request, candidate: &Candidate) -> usize {
    let soft = request.affinities.iter().filter(|near| near.soft);
    soft.filter(|near| !is_met(near, candidate)).count()
}

fn unmet<'a>(request: &'a Request, candidate: &Candidate) -> Option<&'a AffinityMatches> {
    let mut hard = request.affinities.iter().filter(|near| !near.soft);
    hard.find(|near| !is_met(near, candidate))
}

fn is_met(near: &AffinityMatches, candidate: &Candidate) -> bool {
    near.nodes.contains(&candidate.node) != near.negated
}
