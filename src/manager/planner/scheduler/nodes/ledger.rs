//! The ledger: nodes and their free resources, cached between decisions.
//!
//! Placing or removing a container updates one node and reads no other container. Compact node summaries are stored
//! contiguously, so that thousands fit in the CPU cache. The full node is read only if it could win.
//!
//! **Invariant**: the ledger chooses the same node as [`place`]. A node's reserved resources are the sum over its
//! current containers.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::NodeId;

use crate::scheduler::strategies::node_summary::NodeSummary;
use crate::scheduler::{
    Candidate, Chosen, Refusal, Request, Score, Sources, TakenPort, broken, passes, place,
    strategies,
};

/// The nodes and their free resources.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    nodes: Vec<Candidate>,
    /// A summary of each node, in the same order.
    summaries: Vec<NodeSummary>,
    at: BTreeMap<NodeId, usize>,
}

impl Ledger {
    /// Creates a ledger of these nodes.
    pub fn new(nodes: Vec<Candidate>) -> Self {
        let ids = nodes.iter().map(|node| node.node);
        let at = ids.enumerate().map(|(at, id)| (id, at)).collect();
        let summaries = nodes.iter().map(NodeSummary::of).collect();
        Self {
            nodes,
            summaries,
            at,
        }
    }

    /// Returns the nodes in their current state.
    pub fn nodes(&self) -> &[Candidate] {
        &self.nodes
    }

    /// Returns the node with this ID.
    pub fn node(&self, id: NodeId) -> Option<&Candidate> {
        self.at.get(&id).map(|at| &self.nodes[*at])
    }

    /// Adds a node, or replaces it if the ledger has it.
    pub fn put(&mut self, node: Candidate) {
        let id = node.node;
        match self.at.get(&id) {
            Some(at) => self.nodes[*at] = node,
            None => {
                self.at.insert(id, self.nodes.len());
                self.summaries.push(NodeSummary::of(&node));
                self.nodes.push(node);
            }
        }
        self.update_summary(id);
    }

    /// Removes a node.
    pub fn remove(&mut self, id: NodeId) {
        let Some(at) = self.at.remove(&id) else {
            return;
        };
        self.nodes.swap_remove(at);
        self.summaries.swap_remove(at);
        if let Some(moved) = self.nodes.get(at) {
            self.at.insert(moved.node, at);
        }
    }

    /// Changes one node.
    pub fn change(&mut self, id: NodeId, change: impl FnOnce(&mut Candidate)) {
        if let Some(node) = self.node_mut(id) {
            change(node);
        }
        self.update_summary(id);
    }

    /// Changes all nodes.
    pub fn change_all(&mut self, change: impl Fn(&mut Candidate)) {
        self.nodes.iter_mut().for_each(change);
        self.summaries = self.nodes.iter().map(NodeSummary::of).collect();
    }

    /// Returns the same ledger without some of its nodes.
    pub fn without(&self, nodes: &BTreeSet<NodeId>) -> Cow<'_, Self> {
        if nodes.is_empty() {
            return Cow::Borrowed(self);
        }
        let others = self.nodes.iter().filter(|node| !nodes.contains(&node.node));
        Cow::Owned(Self::new(others.cloned().collect()))
    }

    /// Chooses a node without reserving anything.
    pub fn choose(&self, request: &Request) -> Result<Chosen, Refusal> {
        match self.best(request) {
            Some(best) => Ok(Chosen::of(best)),
            None => place(request, &self.nodes),
        }
    }

    /// Chooses a node and reserves the request's resources there for `holder`.
    pub fn place(&mut self, request: &Request, holder: &str) -> Result<Chosen, Refusal> {
        let chosen = self.choose(request)?;
        self.hold(chosen.node, request, holder);
        Ok(chosen)
    }

    /// Returns the best node that fits. Checks a whole node only if its summary could be the best.
    fn best(&self, request: &Request) -> Option<&Candidate> {
        let sources = Sources::new(&self.nodes);
        let mut best: Option<(Score, &Candidate)> = None;
        for (summary, node) in self.summaries.iter().zip(&self.nodes) {
            if !summary.has_capacity(request.claim) {
                continue;
            }
            let ranking_score = |broken| {
                (
                    Reverse(summary.is_doubtful),
                    Reverse(broken),
                    strategies::rank(request, summary),
                )
            };
            let is_better = |ranking_score: &Score| {
                best.as_ref().is_none_or(|(found, _)| ranking_score > found)
            };
            if !is_better(&ranking_score(0)) || !passes(request, node, &sources) {
                continue;
            }
            let ranking_score = ranking_score(broken(request, node));
            if is_better(&ranking_score) {
                best = Some((ranking_score, node));
            }
        }
        best.map(|(_, node)| node)
    }

    /// Reserves the request's resources on a node, even if they do not fit: the container may already run there.
    pub fn hold(&mut self, id: NodeId, request: &Request, holder: &str) {
        let Some(node) = self.node_mut(id) else {
            return;
        };
        node.claimed = node.claimed.saturating_add(request.claim);
        node.measured = node.measured.saturating_add(request.measured);
        node.generic_capacity.take(&request.generic);
        node.containers = node.containers.saturating_add(1);
        let ports = request.ports.iter().map(|port| TakenPort {
            port: *port,
            by: holder.to_owned(),
        });
        node.taken.extend(ports);
        self.update_summary(id);
    }

    /// Frees the resources of one container, except its ports.
    pub fn release(&mut self, id: NodeId, request: &Request) {
        if let Some(node) = self.node_mut(id) {
            node.claimed = node.claimed.saturating_sub(request.claim);
            node.measured = node.measured.saturating_sub(request.measured);
            node.generic_capacity.release(&request.generic);
            node.containers = node.containers.saturating_sub(1);
        }
        self.update_summary(id);
    }

    /// Updates a node's summary.
    fn update_summary(&mut self, id: NodeId) {
        if let Some(at) = self.at.get(&id) {
            self.summaries[*at] = NodeSummary::of(&self.nodes[*at]);
        }
    }

    fn node_mut(&mut self, id: NodeId) -> Option<&mut Candidate> {
        self.at.get(&id).map(|at| &mut self.nodes[*at])
    }
}
