//! Finds the networks that a team may join.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_model::{Grant, Network, NetworkId, NodeId, Team};
use flotilla_state::Cluster;

use super::{is_prefix, sole};
use crate::requests::node_lists::NodeLists;
use crate::view::{View, called, networks};

/// Returns true if the team may join a network.
pub fn may_join(team: &Team, network: &Network) -> bool {
    network.team.as_ref() == Some(&team.name) || team.has(&Grant::Network(network.name.clone()))
}

/// Returns the networks that the team may join, by ID.
pub fn joinable_networks<'a>(cluster: &'a Cluster, team: &Team) -> Vec<&'a Arc<Network>> {
    let mut all: Vec<_> = cluster.networks_of(&team.name).collect();
    for grant in &team.grants {
        if let Grant::Network(name) = grant {
            all.extend(cluster.network_named(name));
        }
    }
    all.sort_by_key(|network| network.id);
    all.dedup_by_key(|network| network.id);
    all
}

/// Returns the builtin networks and the single-host ones that the team may join, as the nodes last listed them.
pub fn network_lists(view: &View<'_>, team: &Team) -> NodeLists {
    let mut ids: BTreeMap<NodeId, Vec<NetworkId>> = BTreeMap::new();
    for network in joinable_networks(view.cluster, team) {
        if let Some(node) = networks::node_of_network(view, network) {
            ids.entry(node).or_default().push(network.id);
        }
    }
    NodeLists::selected(view, |node| {
        let own = ids.get(&node.info.id).map(Vec::as_slice);
        node.networks.builtin_and(own.unwrap_or_default())
    })
}

/// Resolves an ID, a name or an ID prefix to a network that the team may join.
pub fn network<'a>(
    cluster: &'a Cluster,
    team: &Team,
    reference: &str,
) -> Result<&'a Arc<Network>, ApiError> {
    let exact = called(cluster, reference).filter(|network| may_join(team, network));
    let by_prefix = || {
        let joinable = joinable_networks(cluster, team).into_iter();
        sole(joinable.filter(|network| is_prefix(reference, network.id)))
    };
    let found = exact.or_else(by_prefix);
    found.ok_or_else(|| ApiError::not_found(format!("network {reference} not found")))
}
