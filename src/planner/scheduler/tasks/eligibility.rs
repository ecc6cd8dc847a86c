//! Finds the nodes that do not meet a service's constraints, including after its tasks were placed.
//!
//! **Invariant**: the same filters apply as for new containers.

use std::collections::BTreeSet;

use api_compat::extensions::constraint::Constraint;
use api_compat::swarm::task_spec::{Placement, Platform as RequestedPlatform};
use flotilla_model::{NodeId, Platform};

use crate::scheduler::filters::constraints;
use crate::scheduler::nodes::cache;
use crate::scheduler::{Candidate, Request};
use crate::view::View;

/// Returns the nodes that do not meet the constraints or platforms.
pub fn unfit_for(view: &View<'_>, placement: &Placement) -> BTreeSet<NodeId> {
    if placement.constraints.is_empty() && placement.platforms.is_empty() {
        return BTreeSet::new();
    }
    let request = Request {
        constraints: constraints(placement),
        ..Request::default()
    };
    let candidates = view
        .cluster
        .nodes()
        // The labels of an engine that has not answered yet are not known.
        .filter(|node| view.is_up(node.id))
        .filter_map(|node| cache::candidate(view, node.id));
    let unfit = candidates.filter(|node| {
        !constraints::passes(&request, node) || !has_platform(&placement.platforms, node)
    });
    unfit.map(|node| node.node).collect()
}

/// Parses a service's constraints. Invalid ones were rejected when it was created.
pub fn constraints(placement: &Placement) -> Vec<Constraint> {
    let texts = placement.constraints.iter();
    texts
        .filter_map(|text| Constraint::parse(text).ok())
        .collect()
}

/// Returns true if the node has one of these platforms. Empty fields mean any.
fn has_platform(platforms: &[RequestedPlatform], node: &Candidate) -> bool {
    let Some(has) = &node.platform else {
        return true;
    };
    let is_it = |requested: &RequestedPlatform| {
        let or = |text: &str, has: &str| match text {
            "" => has.to_owned(),
            text => text.to_owned(),
        };
        let requested = format!(
            "{}/{}",
            or(&requested.os, &has.os),
            or(&requested.architecture, &has.arch)
        );
        Platform::parse_requested(&requested).is_none_or(|requested| has.runs(&requested))
    };
    platforms.is_empty() || platforms.iter().any(is_it)
}
