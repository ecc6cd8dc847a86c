//! Finds the nodes that have a network.

use std::sync::Arc;

use api_compat::networks::list::Network;
use flotilla_model::inventory::{ClusterNetwork, NodeInfo};
use flotilla_model::{ClusterId, NetworkId};

use crate::requests::node_lists::NodeLists;
use crate::view::{View, networks};

/// One network on one node.
#[derive(Debug)]
pub struct Place {
    /// The node.
    pub node: Arc<NodeInfo>,
    /// The engine's ID for the network.
    pub id: String,
    /// The network's name.
    pub name: String,
}

/// The network that a reference names.
#[derive(Debug)]
pub enum ResolvedNetwork {
    /// A cluster network.
    Cluster(Arc<flotilla_model::Network>),
    /// An unmanaged network. It has several locations only if it is builtin or has the same ID on several nodes. Ready
    /// nodes come first.
    Engines(Vec<Place>),
}

/// Returns the node that has a cluster network, and the engine's ID for it.
pub fn locate(
    view: &View<'_>,
    network: &flotilla_model::Network,
) -> Option<(Arc<NodeInfo>, NetworkId)> {
    // An overlay network is on many nodes, any of which may have a stale endpoint.
    let of_many = || view.cluster.network_nodes(network.id).next();
    let node = networks::node_of_network(view, network).or_else(of_many)?;
    let node = view.inventory.node(node)?;
    let own = node.info.networks.of(network.id)?;
    Some((Arc::clone(&node.info), own.engine_id))
}

/// Returns the networks that the nodes last listed.
pub fn gather(view: &View<'_>) -> NodeLists {
    NodeLists::cached(view, |node| &node.networks.items)
}

/// Returns the listed networks that the cluster does not manage.
pub fn unmanaged(cluster: ClusterId, lists: &NodeLists) -> Vec<Network<'_>> {
    lists
        .views()
        .filter(|(_, json)| ClusterNetwork::read(*json, cluster).is_none())
        .map(|(node, json)| Network::of(json, node))
        .collect()
}
