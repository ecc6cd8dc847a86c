//! Decides which number a node has in a network that crosses hosts. The addresses of its containers follow from it.
//!
//! | a node | gets |
//! | --- | --- |
//! | with its first container of the network | the next number |
//! | that brings a part of the network, made for a number | that number, if no other node has it |
//!
//! What ran on a node that has left may go on sending. So its number is remembered, and other nodes get it only if none is left.
//!
//! **Invariant**: no two nodes have the same number, and a node keeps its number for as long as it is in the cluster.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::{Division, NetworkId, NodeId, Overlay};

use crate::Cluster;

/// The number of former numbers that a network remembers: switches have a rule for each.
pub(super) const FORMER: usize = 100;

impl Cluster {
    /// Gives nodes the numbers by which they have made their parts, so that their containers keep their addresses.
    pub(super) fn keep_numbers(&mut self, id: NetworkId, brought: &BTreeMap<NodeId, u32>) {
        let record = self.networks.get(&id);
        let Some(mut overlay) = record.and_then(|network| network.overlay.clone()) else {
            return;
        };
        let mut is_changed = false;
        for (node, number) in brought {
            if self.node(*node).is_some() && is_number_free(&overlay, *node, *number) {
                give(&mut overlay, *node, *number);
                is_changed = true;
            }
        }
        if is_changed {
            self.change_overlay(id, overlay);
        }
    }

    /// Takes the numbers of a node that leaves the cluster.
    pub(super) fn take_numbers(&mut self, gone: NodeId) {
        let crossing = self.networks.values();
        let crossing = crossing.filter_map(|network| Some((network.id, network.overlay.clone()?)));
        for (id, mut overlay) in crossing.collect::<Vec<_>>() {
            if let Some(number) = overlay.numbers.remove(&gone) {
                overlay.former.push(number);
                let too_many = overlay.former.len().saturating_sub(FORMER);
                overlay.former.drain(..too_many);
                self.change_overlay(id, overlay);
            }
        }
    }
}

/// Gives a number to a node.
pub(super) fn give(overlay: &mut Overlay, node: NodeId, number: u32) {
    overlay.former.retain(|former| *former != number);
    overlay.numbers.insert(node, number);
}

/// Returns true if the node can have the number: it has none yet, and no other node has this one.
pub fn is_number_free(overlay: &Overlay, node: NodeId, number: u32) -> bool {
    let is_taken = overlay.numbers.values().any(|taken| *taken == number);
    let exists = Division::of(overlay).is_some_and(|division| division.node(number).is_some());
    exists && !is_taken && !overlay.numbers.contains_key(&node)
}

/// Returns true if a node has no number in a network and there is none left for it.
pub fn is_full_for(overlay: &Overlay, node: NodeId) -> bool {
    let most = Division::of(overlay).map_or(0, |division| division.nodes());
    let is_full = u32::try_from(overlay.numbers.len()).is_ok_and(|count| count >= most);
    is_full && overlay.former.is_empty() && !overlay.numbers.contains_key(&node)
}

/// The number that a node has or gets in a network. `None` if there is none left.
pub(super) fn next_number(overlay: &Overlay, node: NodeId) -> Option<u32> {
    if let Some(number) = overlay.numbers.get(&node) {
        return Some(*number);
    }
    let most = Division::of(overlay)?.nodes();
    let used = overlay.numbers.values().chain(&overlay.former);
    let used: BTreeSet<u32> = used.copied().collect();
    let next = used.last().map_or(1, |last| last + 1);
    let unused = || (1..=most).find(|number| !used.contains(number));
    let next = Some(next).filter(|next| *next <= most).or_else(unused);
    next.or_else(|| overlay.former.first().copied())
}
