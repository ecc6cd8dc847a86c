//! The latest decisions: why a container is on its node, or why it was refused.
//!
//! **Invariant**: the decisions are only in memory, and there are at most [`KEPT`].

use std::collections::VecDeque;

use flotilla_model::inventory::Found;
use flotilla_model::{RequestId, admin_api};

use crate::view::View;

/// Limit for the number of remembered decisions.
const KEPT: usize = 256;

/// The newest decisions, oldest first.
#[derive(Debug, Default)]
pub struct RecentDecisions(VecDeque<Kept>);

#[derive(Debug)]
struct Kept {
    request: RequestId,
    decision: admin_api::Decision,
}

impl RecentDecisions {
    /// Remembers a decision. A new decision for the same request replaces the last one.
    pub(crate) fn keep(&mut self, request: RequestId, decision: admin_api::Decision) {
        let newest = self.0.back();
        if newest.is_some_and(|newest| newest.request == request) {
            self.0.pop_back();
        } else if self.0.len() == KEPT {
            self.0.pop_front();
        }
        self.0.push_back(Kept { request, decision });
    }

    /// Marks the decision for a request as refused after all.
    pub(crate) fn refuse(&mut self, request: RequestId, why: String) {
        let mut newest = self.0.iter_mut().rev();
        if let Some(kept) = newest.find(|kept| kept.request == request) {
            kept.decision.node = None;
            kept.decision.refusal = Some(why);
        }
    }

    /// The decision about a container, found by name, id or prefix. Also finds containers that were refused.
    pub fn about(&self, view: &View<'_>, reference: &str) -> Option<admin_api::Decision> {
        // An existing container is found by its request, since an older container may have had the same name.
        if let Found::One(container) = view.inventory.find(reference) {
            let request = container.request?;
            return self.newest(|kept| kept.request == request);
        }
        let name = reference.strip_prefix('/').unwrap_or(reference);
        self.newest(|kept| kept.decision.container == name)
    }

    /// The reason for the node of a request, in one sentence.
    pub fn summary(&self, request: RequestId) -> Option<String> {
        let decision = &self
            .0
            .iter()
            .rfind(|kept| kept.request == request)?
            .decision;
        let choice = match decision.fit {
            1 => "it is the only node that fits".to_owned(),
            fit => format!("{} chose it among {fit} nodes that fit", decision.strategy),
        };
        Some([&[choice], &*decision.unfit].concat().join("; "))
    }

    fn newest(&self, wanted: impl Fn(&Kept) -> bool) -> Option<admin_api::Decision> {
        let found = self.0.iter().rev().find(|kept| wanted(kept));
        found.map(|kept| kept.decision.clone())
    }
}
