//! A small summary of a node for every decision. Thousands of them fit into the processor's cache.
//!
//! **Invariant**: the summary follows from the [`Candidate`] alone.

use flotilla_model::{NodeId, Resources};

use super::{Candidate, filter_ready, filter_slots};

#[derive(Debug, Clone, Copy)]
pub(super) struct NodeSummary {
    pub(super) node: NodeId,
    pub(super) free: Resources,
    pub(super) capacity: Resources,
    pub(super) containers: u32,
    /// The node is ready and has a free slot.
    pub(super) takes_work: bool,
    /// Others are preferred to the node, however much room it has.
    pub(super) is_doubtful: bool,
    pub(super) has_image: bool,
}

impl NodeSummary {
    pub(super) fn of(node: &Candidate) -> Self {
        Self {
            node: node.node,
            free: node.free(),
            capacity: node.capacity,
            containers: node.containers,
            takes_work: filter_ready::passes(node) && filter_slots::passes(node),
            is_doubtful: node.is_doubtful(),
            has_image: node.has_image,
        }
    }

    /// Returns true if the node has enough CPU and memory. Other filters may still reject it.
    pub(super) fn has_room(&self, claim: Resources) -> bool {
        self.takes_work && claim.fits_in(self.free)
    }

    /// The CPU and memory that would be left after placing.
    pub(super) fn left(&self, claim: Resources) -> Resources {
        self.free.saturating_sub(claim)
    }
}
