//! The keys of the reconciler's work queue.

use crate::{ContainerId, NetworkId, NodeId, RequestId, ServiceId};

/// An object to reconcile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// A node, with its networks, volumes, tags and deferred jobs.
    Node(NodeId),
    /// All placements on a node.
    ContainersOf(NodeId),
    /// A container that has a placement or that a node reports.
    Container(ContainerId),
    /// An overlay network, on all its nodes.
    Network(NetworkId),
    /// A create request: its reservation, or a container that appeared after the request was abandoned.
    Request(RequestId),
    /// A service with its tasks.
    Service(ServiceId),
    /// The rollout of a project or stack.
    Rollout(RequestId),
}
