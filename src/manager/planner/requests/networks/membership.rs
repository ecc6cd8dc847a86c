//! Decisions for connect and disconnect: the engine's network ID, and deferral while a node is down.

use std::fmt::Display;
use std::sync::Arc;

use api_compat::networks::list::{self as network_list, Found};
use api_compat::protocol::error::ApiError;
use flotilla_model::inventory::{Container, NodeInfo};
use flotilla_model::{Network, NetworkId, Placement};

use super::locations::{ResolvedNetwork, locate};
use crate::requests::networks::locations::{gather, unmanaged};
use crate::view::View;

/// Returns an unmanaged network's ID on the container's engine. An unknown reference is returned unchanged, so that the
/// engine reports the error.
pub fn engine_network_id(
    view: &View<'_>,
    reference: &str,
    container: &Container,
) -> Result<String, ApiError> {
    let gathered = gather(view);
    let all = unmanaged(view.settings.cluster, &gathered);
    let is_node = |text: &str, node: usize| gathered.nodes[node].info.is(text);
    let is_here = |node: usize| gathered.nodes[node].info.id == container.host.id;
    let here = all.iter().filter(|network| is_here(network.node));
    let here: Vec<_> = here.cloned().collect();
    if let Found::One(found) = network_list::find(&here, reference, is_node)
        && let Some(network) = found.first()
    {
        return Ok(network.id.to_string());
    }
    let found = match network_list::find(&all, reference, is_node) {
        Found::One(found) | Found::SameName(found) => found,
        Found::None | Found::SamePrefix(_) => return Ok(reference.to_owned()),
    };
    // A builtin network that was named by its ID on another node.
    if let Some(network) = found.iter().find(|network| is_here(network.node)) {
        return Ok(network.id.to_string());
    }
    let elsewhere: Vec<_> = found.iter().map(|n| gathered.names()[n.node]).collect();
    let name = container.name();
    Err(ApiError::conflict(format!(
        "container {name} is on node {}, and network {reference} is only on {}: a network of one host cannot reach \
         another; connect it to a network of its own node, or recreate it there: docker run --name {name} --network \
         {}/{} ...",
        container.host.name,
        elsewhere.join(" and "),
        elsewhere[0],
        found[0].name,
    )))
}

/// Returns true if the container is listed with the network.
pub fn is_in(container: &Container, network: &ResolvedNetwork) -> bool {
    let places = match network {
        ResolvedNetwork::Cluster(network) => return container.networks.contains(&network.id),
        ResolvedNetwork::Engines(places) => places,
    };
    let item = container.list_item();
    let item: serde_json::Value = serde_json::from_slice(&item).unwrap_or_default();
    let joined = &item["NetworkSettings"]["Networks"];
    places.iter().any(|place| joined.get(&place.name).is_some())
}

/// The location of a network that may have a stale endpoint.
pub struct LastLocation {
    /// The node.
    pub node: Arc<NodeInfo>,
    /// The engine's ID for the network.
    pub id: String,
    /// The network's record, unless it is unmanaged.
    pub managed: Option<Arc<Network>>,
}

/// Finds the engine that may have a removed container's endpoint. Returns `None` if the network is not on any node.
pub fn last_place(view: &View<'_>, network: ResolvedNetwork) -> Option<LastLocation> {
    match network {
        ResolvedNetwork::Cluster(network) => {
            locate(view, &network).map(|(node, id)| LastLocation {
                node,
                id: id.to_string(),
                managed: Some(network),
            })
        }
        ResolvedNetwork::Engines(places) => places.into_iter().next().map(|place| LastLocation {
            node: place.node,
            id: place.id,
            managed: None,
        }),
    }
}

/// Returns the placement and network for a deferred disconnect. Both must be managed by the cluster. `down` is the
/// node's error.
pub fn deferred_disconnect(
    network: Result<ResolvedNetwork, ApiError>,
    placement: Option<Arc<Placement>>,
    down: ApiError,
) -> Result<(Arc<Placement>, NetworkId), ApiError> {
    let Some(placement) = placement else {
        let hint = "only managed containers can be disconnected later";
        return Err(with_hint(down, hint));
    };
    let ResolvedNetwork::Cluster(network) = network? else {
        let hint = "only cluster networks support a deferred disconnect";
        return Err(with_hint(down, hint));
    };
    if !placement.networks.contains(&network.id) {
        let container = placement.container.map(|id| id.to_string());
        let container = container.unwrap_or_else(|| placement.name.clone());
        return Err(not_connected(&container, &network.name));
    }
    Ok((placement, network.id))
}

/// Adds a hint to the error for a disconnect on a down node.
pub fn disconnect_error(down: ApiError, is_of_cluster: bool) -> ApiError {
    let hint = match is_of_cluster {
        true => "with force (-f) it is disconnected when the node is back",
        false => "try again when the node is back",
    };
    with_hint(down, hint)
}

fn with_hint(error: ApiError, hint: &str) -> ApiError {
    let message = format!("{}: {hint}", error.message);
    ApiError { message, ..error }
}

/// Returns the engine's error for a container that is not in the network.
pub fn not_connected(container: &dyn Display, network: &str) -> ApiError {
    ApiError::internal(format!(
        "container {container} is not connected to network {network}"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::view::testing::World;

    #[test]
    fn network_resolves_to_its_id_on_the_containers_node() {
        let mut world = World::new(2);
        let bridge = |id: &str| json!({"Id": id, "Name": "bridge"});
        let own = |id: &str, name: &str| json!({"Id": id, "Name": name});
        world.lists_networks(
            1,
            &json!([bridge("b1"), own("f1", "both"), own("f2", "here")]),
        );
        world.lists_networks(
            2,
            &json!([bridge("b2"), own("f3", "both"), own("f4", "there")]),
        );
        let web = world.lists_container(1, &json!({"Id": "c".repeat(64), "Names": ["/web"]}));
        let check = |reference: &str, expected: &str| {
            let id = world.view(|view| engine_network_id(view, reference, &web));
            let actual = id.unwrap_or_else(|error| error.message);
            assert!(actual.starts_with(expected), "{reference}: {actual}");
        };
        check("both", "f1");
        check("here", "f2");
        check("bridge", "b1");
        check("b2", "b1");
        check("nowhere", "nowhere");
        check(
            "there",
            "container web is on node host1, and network there is only on host2",
        );
    }
}
