//! Spread: prefers the node with the most of its scarcer resource left after placement, then the one with fewer
//! containers.
//!
//! A container without resource requests still uses CPU and memory. If it counted as zero, all such containers would go
//! to the node with slightly more left than the others. To place one, it and every container on the node are therefore
//! charged the nominal amount that Kubernetes' scheduler uses, unless they are measured to need more.

use flotilla_model::Resources;

use super::node_summary::NodeSummary;
use super::share;
use crate::scheduler::Request;

/// The nominal request of a container that has none: 0.1 CPU and 200 MiB.
pub(crate) const NOMINAL_REQUEST: Resources = Resources::new(100_000_000, 200 << 20);

pub(crate) fn weigh(request: &Request, node: &NodeSummary) -> (u64, u32) {
    let left = share(left(request, node), node.capacity);
    (left, u32::MAX - node.containers)
}

/// Returns the CPU and memory that count as left on the node after placement.
pub(crate) fn left(request: &Request, node: &NodeSummary) -> Resources {
    let left = node.left(request);
    if request.claim != Resources::ZERO {
        return left;
    }
    let containers = u64::from(node.containers) + 1;
    let by_count = node.free.saturating_sub(Resources::new(
        NOMINAL_REQUEST.cpu_nanos.saturating_mul(containers),
        NOMINAL_REQUEST.memory_bytes.saturating_mul(containers),
    ));
    let by_usage = left.memory_bytes.saturating_sub(of_unknown(node));
    Resources::new(by_count.cpu_nanos, by_count.memory_bytes.min(by_usage))
}

/// Returns the memory that is assumed for a node's containers that have neither a reservation nor an estimate.
pub(super) fn of_unknown(node: &NodeSummary) -> u64 {
    NOMINAL_REQUEST.memory_bytes * u64::from(node.measured.unknown)
}
