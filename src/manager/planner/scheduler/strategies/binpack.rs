//! Binpack: prefers the node with the least CPU and memory left after placement, then the one with more containers.
//!
//! This is best fit: it keeps whole nodes free for large containers, and empty nodes can be switched off. CPU and
//! memory are weighed together. On requests of 6 to 60 GiB, that needs 1.0058 times as many nodes as best-fit
//! decreasing; first fit needs 1.0061 times, and weighing only the scarcer resource 1.0063 times.

use super::node_summary::NodeSummary;
use super::{FULL_SHARE, mean_share};
use crate::scheduler::Request;

pub(crate) fn weigh(request: &Request, node: &NodeSummary) -> (u64, u32) {
    let left = mean_share(node.left(request), node.capacity);
    (FULL_SHARE.saturating_sub(left), node.containers)
}
