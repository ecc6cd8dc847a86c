//! The containers that need a last change when their node is removed.

use api_compat::containers::restart_policy::RestartPolicy;
use flotilla_model::{ContainerId, NodeId, Placement};
use serde::{Deserialize, Serialize};

use crate::Cluster;

/// A container on a removed node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftover {
    /// The container.
    pub container: ContainerId,
    /// The restart policy that the cluster has applied instead of the engine.
    pub restart: Option<RestartPolicy>,
}

impl Leftover {
    /// Returns the restart policy that the container is left with. `current` is the one that its engine has.
    pub fn policy(&self, current: RestartPolicy) -> RestartPolicy {
        self.restart.unwrap_or(current)
    }
}

/// Returns the leftovers that the removal of a node would have.
pub fn on(cluster: &Cluster, node: NodeId) -> Vec<Leftover> {
    let placements = cluster.placements_on(node);
    placements.filter_map(|it| of(it)).collect()
}

fn of(placement: &Placement) -> Option<Leftover> {
    let is_task = placement.belongs_to_task();
    let restart = placement.if_lost.exclusive.filter(|_| !is_task);
    let container = placement.container?;
    restart.is_some().then_some(Leftover { container, restart })
}
