//! A network of the cluster: one record with the cluster's id, wherever engines have it.

use std::collections::BTreeMap;

use flotilla_switch::Subnet;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{NetworkId, NodeId, Realm};

/// A network of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The cluster's id for it, which every reply, event and body shows.
    pub id: NetworkId,
    /// The realm of its name.
    pub realm: Realm,
    /// Its name.
    pub name: String,
    /// The body of the create request as it was sent, unknown fields included.
    pub spec: String,
    /// The time of its creation.
    #[serde(default)]
    pub created: Timestamp,
    /// Its compose project or other group, if any. Networks of one group share a node if they can.
    #[serde(default)]
    pub group: Option<String>,
    /// True if its user chose the node. The network then stays there, even without containers.
    #[serde(default)]
    pub pinned: bool,
    /// The state of the network on engines.
    pub realised: Realised,
    /// Set if the network crosses hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlay: Option<Overlay>,
    /// True while it is being removed. No container may join it then.
    pub deleting: bool,
    /// The nodes on which a client has asked to connect an unmanaged container, each with its engine's id of the network.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unmanaged_use: BTreeMap<NodeId, NetworkId>,
}

impl Network {
    /// The node that it is bound to.
    pub fn node(&self) -> Option<NodeId> {
        match self.realised {
            Realised::On { node, .. } => Some(node),
            Realised::Unbound | Realised::Fabric => None,
        }
    }

    /// Returns true if its containers may be on different nodes.
    pub const fn crosses_hosts(&self) -> bool {
        self.overlay.is_some()
    }
}

/// The addresses of a network that crosses hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overlay {
    /// Its subnet, the same on all nodes.
    pub subnet: Subnet,
    /// The part of the subnet from which nodes give out addresses. `None` for all of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub range: Option<Subnet>,
    /// Its number on the wire between the hosts.
    pub vni: u32,
    /// The largest packet of a container, in bytes.
    pub mtu: u32,
    /// The numbers of the nodes that have had containers of the network. A node's addresses follow from its number, which
    /// it keeps for as long as it is in the cluster.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub numbers: BTreeMap<NodeId, u32>,
    /// Numbers of nodes that have left the cluster, the latest last. What has their addresses may still run there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former: Vec<u32>,
}

/// The state of a network on engines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Realised {
    /// On no node yet. Its next container decides the node.
    Unbound,
    /// On one node, or about to be created there.
    On {
        /// The node. All containers of the network must run there.
        node: NodeId,
        /// The engine's id for it, once created.
        engine_id: Option<NetworkId>,
    },
    /// On each node that has containers of it. See [`Network::overlay`].
    Fabric,
}
