//! Assigns node numbers in overlay networks. The number selects the node's address block.
//!
//! A node gets the next number with its first container in the network. A node that already has a copy of the network
//! keeps that copy's number, if it is free.
//!
//! Containers on a removed node may keep sending, so its number is reused only when no other is left.
//!
//! **Invariant**: numbers are unique, and a node keeps its number until it leaves the cluster.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::{NetworkId, NodeId, Overlay, SubnetLayout};

use crate::{Cluster, networks};

/// The maximum number of retired node numbers per network. Switches need a rule for each.
pub(super) const MAX_RETIRED_NUMBERS: usize = 100;

/// Adopts the numbers of the nodes' existing copies, so that their containers keep their addresses.
pub(super) fn adopt_numbers(
    cluster: &mut Cluster,
    id: NetworkId,
    reported: &BTreeMap<NodeId, u32>,
) {
    let record = cluster.networks.get(&id);
    let Some(mut overlay) = record.and_then(|network| network.overlay.clone()) else {
        return;
    };
    let mut is_changed = false;
    for (node, number) in reported {
        if cluster.node(*node).is_some() && is_number_free(&overlay, *node, *number) {
            assign_number(&mut overlay, *node, *number);
            is_changed = true;
        }
    }
    if is_changed {
        networks::change_overlay(cluster, id, overlay);
    }
}

/// Retires the numbers of a removed node.
pub(super) fn retire_numbers(cluster: &mut Cluster, gone: NodeId) {
    let overlays = cluster.networks.values();
    let overlays = overlays.filter_map(|network| Some((network.id, network.overlay.clone()?)));
    for (id, mut overlay) in overlays.collect::<Vec<_>>() {
        if let Some(number) = overlay.numbers.remove(&gone) {
            overlay.former.push(number);
            let too_many = overlay.former.len().saturating_sub(MAX_RETIRED_NUMBERS);
            overlay.former.drain(..too_many);
            networks::change_overlay(cluster, id, overlay);
        }
    }
}

/// Assigns a number to a node.
pub(super) fn assign_number(overlay: &mut Overlay, node: NodeId, number: u32) {
    overlay.former.retain(|former| *former != number);
    overlay.numbers.insert(node, number);
}

/// Returns true if the node can have the number: it has none yet, and no other node has this one.
pub fn is_number_free(overlay: &Overlay, node: NodeId, number: u32) -> bool {
    let is_taken = overlay.numbers.values().any(|taken| *taken == number);
    let exists = SubnetLayout::of(overlay).is_some_and(|division| division.node(number).is_some());
    exists && !is_taken && !overlay.numbers.contains_key(&node)
}

/// Returns true if a node has no number in a network and there is none left for it.
pub fn is_full_for(overlay: &Overlay, node: NodeId) -> bool {
    let max = SubnetLayout::of(overlay).map_or(0, |division| division.nodes());
    let is_full = u32::try_from(overlay.numbers.len()).is_ok_and(|count| count >= max);
    is_full && overlay.former.is_empty() && !overlay.numbers.contains_key(&node)
}

/// Returns the number that a node has or gets in a network. `None` if there is none left.
pub(super) fn next_number(overlay: &Overlay, node: NodeId) -> Option<u32> {
    if let Some(number) = overlay.numbers.get(&node) {
        return Some(*number);
    }
    let max = SubnetLayout::of(overlay)?.nodes();
    let used = overlay.numbers.values().chain(&overlay.former);
    let used: BTreeSet<u32> = used.copied().collect();
    let next = used.last().map_or(1, |last| last + 1);
    let unused = || (1..=max).find(|number| !used.contains(number));
    let next = Some(next).filter(|next| *next <= max).or_else(unused);
    next.or_else(|| overlay.former.first().copied())
}
