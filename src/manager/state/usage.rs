//! The estimates of the memory that containers need. They steer the scheduler, and no command is refused because of them.

use flotilla_model::{Measured, NodeId, Placement, RequestId, Resources};
use serde::{Deserialize, Serialize};

use crate::envelope::USAGE;
use crate::{Change, Cluster, monitoring};

/// The largest estimate, so that no sum overflows.
const MAX_ESTIMATE: u64 = 1 << 46;

/// The new estimates of one node, in bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The node.
    pub node: NodeId,
    /// Those of its placements that have changed.
    pub estimates: Vec<(RequestId, u64)>,
    /// That of all its containers without a placement, if it has changed.
    pub unmanaged: Option<u64>,
}

impl Cluster {
    /// Returns true if the leader measures containers. Otherwise only reservations count.
    pub fn measures_usage(&self) -> bool {
        self.feature_level() >= USAGE && self.policy().monitoring.sample_interval.is_some()
    }

    /// Returns what counts of a container's estimate.
    pub fn measured(&self, claim: Resources, estimate: u64) -> Measured {
        match self.measures_usage() {
            true => Measured::of(claim, estimate),
            false => Measured::default(),
        }
    }

    /// Returns the larger of a container's reservation and its estimate.
    pub fn demand(&self, placement: &Placement) -> Resources {
        self.measured(placement.claim, placement.estimate)
            .demand(placement.claim)
    }
}

pub(crate) fn record(cluster: &mut Cluster, usage: &Usage) -> Change {
    for (request, estimate) in &usage.estimates {
        if let Some(placement) = cluster.placement(*request) {
            let estimate = MAX_ESTIMATE.min(*estimate);
            cluster.put(Placement {
                estimate,
                ..Placement::clone(placement)
            });
        }
    }
    if let Some(bytes) = usage.unmanaged {
        monitoring::set_unmanaged_memory(cluster, usage.node, MAX_ESTIMATE.min(bytes));
    }
    Change::Monitoring
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
pub(crate) fn is_unknown(estimate: &u64) -> bool {
    *estimate == 0
}
