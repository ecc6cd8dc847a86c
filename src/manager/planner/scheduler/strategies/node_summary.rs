//! A small summary of a node for every decision. Thousands of them fit into the processor's cache.
//!
//! **Invariant**: the summary depends only on the [`Candidate`].

use flotilla_model::{NodeId, Resources};

use crate::scheduler::Candidate;
use crate::scheduler::filters::{ready, slots};

#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeSummary {
    pub(crate) node: NodeId,
    pub(crate) free: Resources,
    pub(crate) capacity: Resources,
    pub(crate) containers: u32,
    /// The node is ready and has a free slot.
    pub(crate) accepts_containers: bool,
    /// The node is suspect or flapping, so others are preferred regardless of capacity.
    pub(crate) is_doubtful: bool,
    pub(crate) has_image: bool,
}

impl NodeSummary {
    pub(crate) fn of(node: &Candidate) -> Self {
        Self {
            node: node.node,
            free: node.free(),
            capacity: node.capacity,
            containers: node.containers,
            accepts_containers: ready::passes(node) && slots::passes(node),
            is_doubtful: node.is_doubtful(),
            has_image: node.has_image,
        }
    }

    /// Returns true if the node has enough CPU and memory. Other filters may still reject it.
    pub(crate) fn has_capacity(&self, claim: Resources) -> bool {
        self.accepts_containers && claim.fits_in(self.free)
    }

    /// Returns the CPU and memory that would be left after placement.
    pub(crate) fn left(&self, claim: Resources) -> Resources {
        self.free.saturating_sub(claim)
    }
}
