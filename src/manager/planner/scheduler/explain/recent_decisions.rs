//! The latest decisions: why a container is on its node, or why it was refused.
//!
//! **Invariant**: at most [`MAX_DECISIONS`] are in memory. The state has older ones, in a shorter form.

use std::collections::VecDeque;

use flotilla_model::history::{StoredDecision, shortened};
use flotilla_model::inventory::Found;
use flotilla_model::{RequestId, admin_api};
use flotilla_state::Cluster;

use crate::view::View;

/// Maximum number of remembered decisions.
const MAX_DECISIONS: usize = 256;
/// Maximum length of each list in a stored decision.
const MAX_STORED_ITEMS: usize = 5;

/// The newest decisions, oldest first.
#[derive(Debug, Default)]
pub struct RecentDecisions(VecDeque<Entry>);

#[derive(Debug)]
struct Entry {
    request: RequestId,
    decision: admin_api::Decision,
    is_stored: bool,
    /// True if only preferred nodes were considered.
    is_narrowed: bool,
}

impl RecentDecisions {
    /// Remembers a decision. A new decision for the same request replaces the last one.
    pub(crate) fn keep(
        &mut self,
        request: RequestId,
        decision: admin_api::Decision,
        is_narrowed: bool,
    ) {
        let newest = self.0.back();
        if newest.is_some_and(|newest| newest.request == request) {
            self.0.pop_back();
        } else if self.0.len() == MAX_DECISIONS {
            self.0.pop_front();
        }
        self.0.push_back(Entry {
            request,
            decision,
            is_stored: false,
            is_narrowed,
        });
    }

    /// Adds to the latest decision why some nodes were not considered.
    pub(crate) fn pass_over(&mut self, request: RequestId, why: String) {
        if let Some(entry) = self.0.back_mut().filter(|entry| entry.request == request) {
            entry.decision.unfit.push(why);
        }
    }

    /// Marks the decision for a request as refused after all.
    pub(crate) fn refuse(&mut self, request: RequestId, why: String) {
        let mut newest = self.0.iter_mut().rev();
        if let Some(entry) = newest.find(|entry| entry.request == request) {
            entry.decision.node = None;
            entry.decision.refusal = Some(why);
            entry.is_stored = false;
        }
    }

    /// Returns the decision about a container, found by name, ID or prefix. Also finds containers that were refused.
    pub fn about(&self, view: &View<'_>, reference: &str) -> Option<admin_api::Decision> {
        // An existing container is found by its request, since an older container may have had the same name.
        if let Found::One(container) = view.inventory.find(reference) {
            let request = container.request?;
            return self.newest(view, |of, _| of == request);
        }
        let name = reference.strip_prefix('/').unwrap_or(reference);
        self.newest(view, |_, decision| decision.container == name)
    }

    /// Takes the decisions that the state lacks, oldest first. A pending task is refused twice a second, which counts
    /// once.
    pub fn take_unstored(&mut self, cluster: &Cluster) -> Vec<StoredDecision> {
        let mut new: Vec<StoredDecision> = Vec::new();
        for entry in self.0.iter_mut().rev().filter(|entry| !entry.is_stored) {
            entry.is_stored = true;
            let is_namesake =
                |it: &&StoredDecision| it.decision.container == entry.decision.container;
            let decision = abridged(&entry.decision);
            let is_repeated = decision.refusal.is_some()
                && (new.iter().any(|it| is_namesake(&it))
                    || cluster
                        .decisions()
                        .find(is_namesake)
                        .is_some_and(|it| it.decision.refusal == decision.refusal));
            if !is_repeated {
                new.push(StoredDecision {
                    request: entry.request,
                    decision,
                });
            }
        }
        new.reverse();
        new
    }

    /// Returns the reason for the node of a request, in one sentence.
    pub fn summary(&self, request: RequestId) -> Option<String> {
        let entry = self.0.iter().rfind(|entry| entry.request == request)?;
        let decision = &entry.decision;
        let choice = match decision.fit {
            1 if entry.is_narrowed => "it is the preferred node".to_owned(),
            1 => "it is the only node that fits".to_owned(),
            fit => format!("{} chose it among {fit} nodes that fit", decision.strategy),
        };
        Some([&[choice], &*decision.unfit].concat().join("; "))
    }

    fn newest(
        &self,
        view: &View<'_>,
        is_wanted: impl Fn(RequestId, &admin_api::Decision) -> bool,
    ) -> Option<admin_api::Decision> {
        let own = self.0.iter().rev().map(|it| (it.request, &it.decision));
        let stored = view
            .cluster
            .decisions()
            .map(|it| (it.request, &it.decision));
        let found = own
            .chain(stored)
            .find(|(request, it)| is_wanted(*request, it));
        found.map(|(_, decision)| decision.clone())
    }
}

/// Bounds the size of a decision, which may name a thousand nodes.
fn abridged(decision: &admin_api::Decision) -> admin_api::Decision {
    let mut decision = decision.clone();
    decision.container = shortened(&decision.container);
    let generic = decision.generic.iter().take(MAX_STORED_ITEMS);
    decision.generic = generic
        .map(|(kind, amount)| (shortened(kind), shortened(amount)))
        .collect();
    decision.best.truncate(MAX_STORED_ITEMS);
    let lists = [
        &mut decision.unfit,
        &mut decision.constraints,
        &mut decision.affinities,
    ];
    let texts = lists.into_iter().flat_map(|list| {
        list.truncate(MAX_STORED_ITEMS);
        list
    });
    let others = [
        &mut decision.refusal,
        &mut decision.ports_taken,
        &mut decision.exposed_taken,
    ];
    for text in texts.chain(others.into_iter().flatten()) {
        *text = shortened(text);
    }
    decision
}
