//! Finds the nodes that do not meet the constraints of a service, also after its tasks were placed.
//!
//! **Invariant**: the filters are those by which new containers are placed.

use std::collections::BTreeSet;

use api_compat::constraint::Constraint;
use api_compat::swarm::task_spec::{Placement, Platform as AskedPlatform};
use flotilla_model::{NodeId, Platform};

use crate::scheduler::filters::constraints;
use crate::scheduler::{Candidate, Request};
use crate::view::View;

impl View<'_> {
    /// The nodes that do not meet these wishes.
    pub fn unfit_for(&self, wishes: &Placement) -> BTreeSet<NodeId> {
        if wishes.constraints.is_empty() && wishes.platforms.is_empty() {
            return BTreeSet::new();
        }
        let request = Request {
            constraints: constraints(wishes),
            ..Request::default()
        };
        let candidates = self
            .cluster
            .nodes()
            // The labels of an engine that has not answered yet are not known.
            .filter(|node| self.is_up(node.id))
            .filter_map(|node| self.candidate(node.id));
        let unfit = candidates.filter(|node| {
            !constraints::passes(&request, node) || !has_platform(&wishes.platforms, node)
        });
        unfit.map(|node| node.node).collect()
    }
}

/// The constraints of a service. Those that nobody can read were refused when it was created.
pub fn constraints(wishes: &Placement) -> Vec<Constraint> {
    let texts = wishes.constraints.iter();
    texts
        .filter_map(|text| Constraint::parse(text).ok())
        .collect()
}

/// Returns true if the node has one of these platforms. Empty fields mean any.
fn has_platform(platforms: &[AskedPlatform], node: &Candidate) -> bool {
    let Some(has) = &node.platform else {
        return true;
    };
    let is_it = |asked: &AskedPlatform| {
        let or = |text: &str, has: &str| match text {
            "" => has.to_owned(),
            text => text.to_owned(),
        };
        let asked = format!(
            "{}/{}",
            or(&asked.os, &has.os),
            or(&asked.architecture, &has.arch)
        );
        Platform::asked(&asked).is_none_or(|asked| has.runs(&asked))
    };
    platforms.is_empty() || platforms.iter().any(is_it)
}
