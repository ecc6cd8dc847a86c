//! A placement: the record that one container belongs on one node.

use std::collections::BTreeMap;

use api_compat::restart_policy::RestartPolicy;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::generic::Counts;
use crate::{
    BlobId, ContainerId, NetworkId, NodeId, OnNodeLoss, PortClaim, Realm, RequestId, Resources,
    Restarts, ServiceId, TaskId, Volume,
};

/// The record that one container belongs on one node. It lasts from the reservation until the container is removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The id of the create. It identifies the container before it has an engine's id, and ever after.
    pub request: RequestId,
    /// The realm of its names.
    pub realm: Realm,
    /// The container's name.
    pub name: String,
    /// The new name during a rename. Both names are held until the engine has answered.
    pub renaming: Option<String>,
    /// The container's node.
    pub node: NodeId,
    /// The container's id, once its engine has created it.
    pub container: Option<ContainerId>,
    /// The service or other owner of the container.
    pub owner: Owner,
    /// Counts the containers that this placement has had: 1 for the first.
    pub generation: u32,
    /// The ids of its earlier containers, oldest first.
    pub past: Vec<ContainerId>,
    /// The CPU and memory that it needs to run.
    pub claim: Resources,
    /// The generic resources that it needs to run.
    #[serde(default, skip_serializing_if = "Counts::is_empty")]
    pub generic: Counts,
    /// True while its resources and the ports that the user chose are reserved. A container that has exited holds
    /// neither.
    pub holds_resources: bool,
    /// Counts the times that its resources were reserved, from 1. Observations of an earlier run are recognised by this
    /// number.
    pub run: u32,
    /// The ports that it publishes, held or not.
    pub ports: Vec<PortClaim>,
    /// The cluster's networks that it joins.
    pub networks: Vec<NetworkId>,
    /// The networks that it left most recently, oldest first. Its engine may still carry out a delayed connect to one of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_networks: Vec<NetworkId>,
    /// True if the container is older than this placement, and may depend on a network that was removed earlier.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub predates_removals: bool,
    /// The names that it got when it joined networks as an existing container. Those of its create are in its labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub aliases: BTreeMap<NetworkId, Vec<String>>,
    /// Its aliases in former networks. It gets them back if a delayed connect takes effect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former_aliases: BTreeMap<NetworkId, Vec<String>>,
    /// The named volumes that it mounts. Each has a record that includes this node.
    pub volumes: Vec<String>,
    /// The placement that replaces this one and takes over its resources when it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<RequestId>,
    /// The sealed create body, from which the container can be made anew on another node.
    pub recipe: Option<BlobId>,
    /// The version in which the container was changed and its recipe was not. 0 if the recipe says all.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub recipe_outdated: u64,
    /// The names of networks that it was disconnected from since its recipe was stored, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disconnected_from: Vec<String>,
    /// What becomes of the container once its node is lost.
    #[serde(default, skip_serializing_if = "IfLost::is_default")]
    pub if_lost: IfLost,
    /// The restarts of a container that its engine must not restart.
    #[serde(default, skip_serializing_if = "Restarts::is_default")]
    pub restarts: Restarts,
    /// The container on a lost node that this one replaces, as long as that move can be cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original: Option<Box<Original>>,
    /// The time of the reservation.
    pub at: Timestamp,
    /// Counts the changes of this placement.
    pub version: u64,
}

/// What is restored if a lost node returns before the replacement of one of its containers has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Original {
    /// The placement on the lost node.
    pub placement: Placement,
    /// The records of the volumes that it left behind there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Volume>,
    /// Identifies the containers that moved together.
    pub group: RequestId,
    /// The number of replacements in that group.
    pub group_size: usize,
}

/// Facts about a container that decide what becomes of it once its node is lost and cannot be asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct IfLost {
    /// The container has a restart policy.
    pub restarts: bool,
    /// What its user asked for. It wins over the cluster's setting.
    pub asked: Option<OnNodeLoss>,
    /// The container has run. While it also holds resources, it is meant to run.
    pub was_started: bool,
    /// The container has volumes without a name.
    pub has_anonymous_volumes: bool,
    /// Set for a container that must not run twice: the restart policy that its client asked for. Its engine has none, and the
    /// cluster restarts it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exclusive: Option<RestartPolicy>,
}

impl IfLost {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Placement {
    /// The recipes that the placement needs: its own, and that of its original.
    pub fn recipes(&self) -> impl Iterator<Item = BlobId> + use<> {
        let original = self.original.as_ref();
        let of_original = original.and_then(|original| original.placement.recipe);
        self.recipe.into_iter().chain(of_original)
    }

    /// Returns true if only the engine knows how the container is made.
    pub fn lacks_recipe(&self) -> bool {
        self.container.is_some() && (self.recipe.is_none() || self.recipe_outdated > 0)
    }

    /// Returns true if the container runs as far as the cluster knows, or would run if its node was there.
    pub fn is_meant_to_run(&self) -> bool {
        self.if_lost.was_started && self.holds_resources
    }

    /// Returns true if the container must not run twice, and may run as far as the cluster knows.
    pub fn must_be_gone(&self) -> bool {
        self.if_lost.exclusive.is_some() && self.holds_resources
    }

    /// Returns true if the cluster starts the container again that has ended with this code.
    pub fn starts_again(&self, exit_code: i32) -> bool {
        let policy = self.if_lost.exclusive.unwrap_or_default();
        let restarts = self.restarts;
        self.holds_resources
            && !restarts.is_stopped
            && (restarts.due.is_some() || policy.restarts(exit_code, restarts.count))
    }

    /// Returns true if the container is to run elsewhere once its node is lost. `setting` is the cluster's. A task never moves: its
    /// service replaces it.
    pub fn moves(&self, setting: OnNodeLoss) -> bool {
        if self.is_of_task() {
            return false;
        }
        let by_policy = self.if_lost.restarts && setting == OnNodeLoss::Move;
        let is_asked = |asked| asked == OnNodeLoss::Move;
        self.is_meant_to_run() && self.if_lost.asked.map_or(by_policy, is_asked)
    }

    /// Returns true if the container takes the place of one whose node was lost.
    pub fn is_made_anew(&self) -> bool {
        self.generation > 1
    }

    /// Returns true if the container belongs to a service, which decides what becomes of it.
    pub fn is_of_task(&self) -> bool {
        matches!(self.owner, Owner::Task { .. })
    }

    /// Returns true if the container belongs to a service that has one on each node.
    pub fn is_of_global_service(&self) -> bool {
        let slot = match &self.owner {
            Owner::Task { slot, .. } => slot,
            Owner::Plain => return false,
        };
        matches!(slot, Slot::OnNode(_))
    }

    /// Returns true if the cluster makes the container by itself, from its recipe.
    pub fn is_made_by_cluster(&self) -> bool {
        self.is_made_anew() || self.is_of_task()
    }
}

/// The owner of a placement.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Owner {
    /// None: the container was created by itself.
    #[default]
    Plain,
    /// A service.
    Task {
        /// Id of the service.
        service: ServiceId,
        /// Id of the task. A restart is another task in the same slot.
        task: TaskId,
        /// The place in the service that the task fills.
        slot: Slot,
        /// The version of the service's spec that the task runs.
        spec_version: u64,
        /// Counts the runs of a job, from 0. Always 0 for other services.
        job_iteration: u64,
    },
}

/// A place in a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Slot {
    /// One of several replicas, from 1.
    Replica(u64),
    /// The only one on a node, for global services.
    OnNode(NodeId),
}
