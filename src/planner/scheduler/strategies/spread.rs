//! Spread: the node with the most left after placing, of CPU or memory, whichever is scarcer there. Then the one with
//! fewer containers.
//!
//! A container that states neither CPU nor memory still uses some. If it counted as nothing, all such containers
//! would go to the one node that has slightly more left than the others. So when such a container is placed, it and
//! every container on the node count with a nominal amount: the one that Kubernetes' scheduler uses.

use flotilla_model::Resources;

use super::node_summary::NodeSummary;
use super::share;
use crate::scheduler::Request;

/// The nominal amount for a container that states nothing: a tenth of a CPU and 200 MiB.
pub(crate) const NOMINAL: Resources = Resources::new(100_000_000, 200 << 20);

pub(crate) fn weigh(request: &Request, node: &NodeSummary) -> (u64, u32) {
    let left = share(left(request, node), node.capacity);
    (left, u32::MAX - node.containers)
}

/// The CPU and memory that count as left on the node after placing.
pub(crate) fn left(request: &Request, node: &NodeSummary) -> Resources {
    let left = node.left(request.claim);
    if request.claim != Resources::ZERO {
        return left;
    }
    let containers = u64::from(node.containers) + 1;
    left.saturating_sub(Resources::new(
        NOMINAL.cpu_nanos.saturating_mul(containers),
        NOMINAL.memory_bytes.saturating_mul(containers),
    ))
}
