//! Binpack: the node with the least CPU and memory left after placing, then the one with more containers.
//!
//! This is best fit: a large container that comes late finds whole nodes free, and empty nodes can be switched off.
//! CPU and memory count together. Weighing only the scarcer one packs worse (`docs/scheduling.md`).

use super::node_summary::NodeSummary;
use super::{WHOLE, mean_share};
use crate::scheduler::Request;

pub(crate) fn weigh(request: &Request, node: &NodeSummary) -> (u64, u32) {
    let left = mean_share(node.left(request.claim), node.capacity);
    (WHOLE.saturating_sub(left), node.containers)
}
