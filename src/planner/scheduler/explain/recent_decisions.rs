//! The latest decisions: why a container is on its node, or why it was refused.
//!
//! **Invariant**: the decisions are only in memory, and there are at most [`MAX_DECISIONS`].

use std::collections::VecDeque;

use flotilla_model::inventory::Found;
use flotilla_model::{RequestId, admin_api};

use crate::view::View;

/// Maximum number of remembered decisions.
const MAX_DECISIONS: usize = 256;

/// The newest decisions, oldest first.
#[derive(Debug, Default)]
pub struct RecentDecisions(VecDeque<Entry>);

#[derive(Debug)]
struct Entry {
    request: RequestId,
    decision: admin_api::Decision,
}

impl RecentDecisions {
    /// Remembers a decision. A new decision for the same request replaces the last one.
    pub(crate) fn keep(&mut self, request: RequestId, decision: admin_api::Decision) {
        let newest = self.0.back();
        if newest.is_some_and(|newest| newest.request == request) {
            self.0.pop_back();
        } else if self.0.len() == MAX_DECISIONS {
            self.0.pop_front();
        }
        self.0.push_back(Entry { request, decision });
    }

    /// Marks the decision for a request as refused after all.
    pub(crate) fn refuse(&mut self, request: RequestId, why: String) {
        let mut newest = self.0.iter_mut().rev();
        if let Some(entry) = newest.find(|entry| entry.request == request) {
            entry.decision.node = None;
            entry.decision.refusal = Some(why);
        }
    }

    /// Returns the decision about a container, found by name, ID or prefix. Also finds containers that were refused.
    pub fn about(&self, view: &View<'_>, reference: &str) -> Option<admin_api::Decision> {
        // An existing container is found by its request, since an older container may have had the same name.
        if let Found::One(container) = view.inventory.find(reference) {
            let request = container.request?;
            return self.newest(|entry| entry.request == request);
        }
        let name = reference.strip_prefix('/').unwrap_or(reference);
        self.newest(|entry| entry.decision.container == name)
    }

    /// Returns the reason for the node of a request, in one sentence.
    pub fn summary(&self, request: RequestId) -> Option<String> {
        let decision = &self
            .0
            .iter()
            .rfind(|entry| entry.request == request)?
            .decision;
        let choice = match decision.fit {
            1 => "it is the only node that fits".to_owned(),
            fit => format!("{} chose it among {fit} nodes that fit", decision.strategy),
        };
        Some([&[choice], &*decision.unfit].concat().join("; "))
    }

    fn newest(&self, wanted: impl Fn(&Entry) -> bool) -> Option<admin_api::Decision> {
        let found = self.0.iter().rev().find(|entry| wanted(entry));
        found.map(|entry| entry.decision.clone())
    }
}
