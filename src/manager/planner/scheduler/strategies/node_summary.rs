//! A small summary of a node for every decision. Thousands of them fit into the processor's cache.
//!
//! **Invariant**: the summary depends only on the [`Candidate`].

use flotilla_model::{Measured, NodeId, Resources};

use crate::scheduler::filters::{ready, slots};
use crate::scheduler::{Candidate, Request};

#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeSummary {
    pub(crate) node: NodeId,
    pub(crate) free: Resources,
    pub(crate) capacity: Resources,
    pub(crate) measured: Measured,
    /// The machine's memory, which is less than the capacity if the node is overcommitted.
    machine_bytes: u64,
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
            measured: node.measured,
            machine_bytes: node.machine.memory_bytes,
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

    /// Returns the CPU and memory that would be neither reserved nor in use after placement.
    pub(crate) fn left(&self, request: &Request) -> Resources {
        self.measured
            .left_of(self.free)
            .saturating_sub(request.demand())
    }

    /// Returns the bytes that would be missing after placement, if `assumed` more were needed.
    pub(crate) fn shortage(&self, request: &Request, assumed: u64) -> u64 {
        let both = self.measured.saturating_add(request.measured);
        let beyond = |need: u64, limit| need.saturating_add(assumed).saturating_sub(limit);
        beyond(
            both.demand(request.claim).memory_bytes,
            self.free.memory_bytes,
        )
        .max(beyond(both.bytes, self.machine_bytes))
    }
}
