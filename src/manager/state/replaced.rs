//! Records of replaced containers, which stay stopped on their former nodes so that their logs and files can be recovered.
//!
//! A record begins with the move. Its retention time begins once the node's engine has stopped and renamed the container.
//!
//! **Invariant**: every record belongs to a node of the cluster, and ends when its container is adopted or restored.

use flotilla_model::{ContainerId, NodeId, Placement, RequestId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::envelope::KEPT_FILES;
use crate::refusal::Change;
use crate::{Cluster, DeferredJob, SAFE_MOVES, deferred};

/// A container that was rescheduled and is kept on its former node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replaced {
    /// The former node.
    pub node: NodeId,
    /// The request that the container was created for.
    pub request: RequestId,
    /// The container.
    pub container: ContainerId,
    /// The time at which it was stopped and renamed. `None` until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// True if it has files of its own, and therefore does not expire.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_held: bool,
}

impl Cluster {
    /// Returns the record of a container that a node keeps, or is going to keep.
    pub fn replaced(&self, node: NodeId, request: RequestId) -> Option<&Replaced> {
        self.replaced.get(&(node, request))
    }

    /// Returns the replaced containers of a node.
    pub fn replaced_on(&self, node: NodeId) -> impl Iterator<Item = &Replaced> {
        let from = self
            .replaced
            .range((node, RequestId::from_bytes([0; 16]))..);
        from.map(|(_, one)| one)
            .take_while(move |one| one.node == node)
    }
}

/// Records that a container that leaves its node is to be kept there.
pub(super) fn keep_replaced(cluster: &mut Cluster, placement: &Placement) {
    let is_wanted = cluster.feature_level() >= SAFE_MOVES
        && !cluster.policy().keep_replaced.is_zero()
        && (placement.if_lost.exclusive.is_none() || cluster.feature_level() >= KEPT_FILES);
    if let Some(container) = placement.container.filter(|_| is_wanted) {
        let node = placement.node;
        let request = placement.request;
        let record = Replaced {
            node,
            request,
            container,
            since: None,
            is_held: false,
        };
        cluster.replaced.insert((node, request), record);
    }
}

/// Starts the retention time of a replaced container. Returns false if the container is not kept.
pub(super) fn begin_retention(cluster: &mut Cluster, node: NodeId, request: RequestId) -> bool {
    let Some(mut record) = cluster.replaced(node, request).copied() else {
        return false;
    };
    record.since.get_or_insert(cluster.now);
    cluster.replaced.insert((node, request), record);
    true
}

/// Keeps a replaced container from expiring.
pub(super) fn hold_replaced(cluster: &mut Cluster, node: NodeId, request: RequestId) -> Change {
    if let Some(mut record) = cluster.replaced(node, request).copied() {
        record.is_held = true;
        cluster.replaced.insert((node, request), record);
    }
    Change::Node(node)
}

/// Deletes the record. If the container still exists, nothing removes it any more.
pub(super) fn forget_replaced(cluster: &mut Cluster, node: NodeId, request: RequestId) -> Change {
    if cluster.replaced(node, request).is_some() {
        deferred::job_done(cluster, node, DeferredJob::RemoveContainer { request });
        cluster.replaced.remove(&(node, request));
    }
    Change::Node(node)
}

/// Separates a replaced container from its replacement, because it has a placement of its own again.
pub(super) fn take_back_replaced(
    cluster: &mut Cluster,
    node: NodeId,
    request: RequestId,
    container: ContainerId,
) {
    cluster.replaced.remove(&(node, request));
    let replacement = cluster.replacement_of(container).cloned();
    if let Some(replacement) = replacement.filter(|_| cluster.feature_level() >= SAFE_MOVES) {
        let mut replacement = Placement::clone(&replacement);
        replacement.past.retain(|id| *id != container);
        cluster.put(replacement);
    }
}

/// Deletes the records of a node that leaves the cluster. Its engine keeps the containers.
pub(super) fn forget_replaced_on(cluster: &mut Cluster, node: NodeId) {
    let all: Vec<_> = cluster.replaced_on(node).map(|one| one.request).collect();
    for request in all {
        cluster.replaced.remove(&(node, request));
    }
}
