//! Finds the nodes that do not meet a service's constraints, including after its tasks were placed.
//!
//! **Invariant**: the same filters apply as for new containers.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use api_compat::extensions::constraint::Constraint;
use api_compat::swarm::task_spec::{Placement, Platform as RequestedPlatform};
use flotilla_model::{NodeId, Platform};

use crate::scheduler::filters::constraints;
use crate::scheduler::nodes::cache;
use crate::scheduler::{Candidate, Request};
use crate::view::View;

/// Returns the nodes that do not meet the constraints or platforms.
pub fn unfit_for(view: &View<'_>, placement: &Placement) -> BTreeSet<NodeId> {
    let eligibility = Eligibility::new(placement);
    let nodes = view.cluster.nodes().map(|node| node.id);
    nodes
        .filter(|node| !eligibility.fits(view, *node))
        .collect()
}

/// Returns the nodes that meet constraints, also those that are down. A node that was never observed may meet them.
pub(crate) fn nodes_meeting(view: &View<'_>, constraints: Vec<Constraint>) -> Vec<NodeId> {
    let request = Request {
        constraints,
        ..Request::default()
    };
    let meets = |node: &NodeId| {
        cache::candidate(view, *node).is_none_or(|it| constraints::passes(&request, &it))
    };
    view.cluster.nodes().map(|it| it.id).filter(meets).collect()
}

/// Checks single nodes against a service's constraints and platforms.
#[derive(Debug)]
pub(crate) struct Eligibility {
    request: Request,
    platforms: Vec<RequestedPlatform>,
    /// The results so far. Many tasks may ask for the same node.
    known: RefCell<BTreeMap<NodeId, bool>>,
}

impl Eligibility {
    pub(crate) fn new(placement: &Placement) -> Self {
        Self {
            request: Request {
                constraints: constraints(placement),
                ..Request::default()
            },
            platforms: placement.platforms.clone(),
            known: RefCell::default(),
        }
    }

    /// Returns false if the node is known not to meet them. All calls must pass the same view.
    pub(crate) fn fits(&self, view: &View<'_>, node: NodeId) -> bool {
        if self.request.constraints.is_empty() && self.platforms.is_empty() {
            return true;
        }
        *self.known.borrow_mut().entry(node).or_insert_with(|| {
            // The labels of an engine that has not answered yet are not known.
            !view.is_up(node)
                || cache::candidate(view, node).is_none_or(|node| {
                    constraints::passes(&self.request, &node)
                        && has_platform(&self.platforms, &node)
                })
        })
    }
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
