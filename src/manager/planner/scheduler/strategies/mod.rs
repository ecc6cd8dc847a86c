//! Ranks the nodes that fit. Each strategy has a file of its own.
//!
//! **Invariant**: no two nodes have the same rank, because the ID decides last. So the order of the nodes does not
//! matter.

pub(crate) mod binpack;
pub(crate) mod node_summary;
pub(crate) mod random;
pub(crate) mod spread;

use std::cmp::Reverse;

use flotilla_model::{NodeId, Resources, Strategy};

use super::Request;
use node_summary::NodeSummary;

/// The rank of a node; the greatest is chosen. The fields count in this order: the missing memory, the strategy's weight,
/// the number of containers, the image, the smaller ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) shortage: Reverse<u64>,
    pub(super) weight: u64,
    pub(super) containers: u32,
    pub(super) has_image: bool,
    pub(super) id: Reverse<NodeId>,
}

pub(super) fn rank(request: &Request, node: &NodeSummary) -> Rank {
    let (weight, containers) = match request.strategy {
        Strategy::Spread => spread::weigh(request, node),
        Strategy::Binpack => binpack::weigh(request, node),
        Strategy::Random => random::weigh(request, node),
    };
    Rank {
        shortage: Reverse(node.shortage(request, assumed(request, node))),
        weight,
        containers,
        has_image: node.has_image && request.strategy != Strategy::Random,
        id: Reverse(node.node),
    }
}

/// Returns the memory that a node should have available for a container of which nothing is known.
fn assumed(request: &Request, node: &NodeSummary) -> u64 {
    match request.strategy {
        _ if request.measured.unknown == 0 => 0,
        Strategy::Binpack => spread::NOMINAL_REQUEST.memory_bytes,
        Strategy::Spread | Strategy::Random => {
            ROOM_FOR_UNKNOWN.min(node.capacity.memory_bytes / 2) + spread::of_unknown(node)
        }
    }
}

/// Few containers need more memory than this in the seconds before they are measured.
const ROOM_FOR_UNKNOWN: u64 = 1 << 30;

/// The whole of a node: shares are in millionths.
pub(super) const FULL_SHARE: u64 = 1_000_000;

/// Returns the share of the node that is left, of CPU or memory, whichever is scarcer.
pub(super) fn share(left: Resources, of: Resources) -> u64 {
    let (cpu, memory) = shares(left, of);
    (cpu.min(memory) * FULL_SHARE as f64) as u64
}

/// Returns the share of the node that is left: the mean of CPU and memory.
pub(super) fn mean_share(left: Resources, of: Resources) -> u64 {
    let (cpu, memory) = shares(left, of);
    ((cpu + memory) * (FULL_SHARE / 2) as f64) as u64
}

/// Returns the shares of CPU and memory that are left. Floating-point sums, products and quotients round the same way
/// everywhere (IEEE 754), so every manager gets the same result.
fn shares(left: Resources, of: Resources) -> (f64, f64) {
    let share = |left: u64, of: u64| left as f64 / of.max(1) as f64;
    (
        share(left.cpu_nanos, of.cpu_nanos),
        share(left.memory_bytes, of.memory_bytes),
    )
}
