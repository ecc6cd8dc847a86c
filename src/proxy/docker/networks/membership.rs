//! Decisions for connect and disconnect: the engine's network ID, deferral while a node is down, and error messages.
//!
//! **Invariant**: clients never see an engine's ID for a cluster network.

use std::fmt::Display;
use std::sync::Arc;

use api_compat::ApiVersion;
use api_compat::networks::list::{self as network_list, Found};
use api_compat::protocol::error::ApiError;
use flotilla_model::inventory::{Container, NodeInfo};
use flotilla_model::{Network, NetworkId, Placement};
use flotilla_planner::view::View;
use flotilla_state::Refusal;
use http::StatusCode;

use super::lookup::{ResolvedNetwork, find, locate};
use super::rows::{gather, networks};
use crate::forward::reply::from_manager;

/// Returns an unmanaged network's ID on the container's engine. An unknown reference is returned unchanged, so that the
/// engine reports the error.
pub(super) fn engine_network_id(
    view: &View<'_>,
    reference: &str,
    container: &Container,
) -> Result<String, ApiError> {
    let gathered = gather(view);
    let all = networks(view.settings.cluster, &gathered, &[]);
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
pub(super) fn is_in(container: &Container, network: &ResolvedNetwork) -> bool {
    let places = match network {
        ResolvedNetwork::Cluster(network) => return container.networks.contains(&network.id),
        ResolvedNetwork::Engines(places) => places,
    };
    let mut item = Vec::new();
    container.render(&mut item, ApiVersion::MAX, "", "");
    let item: serde_json::Value = serde_json::from_slice(&item).unwrap_or_default();
    let joined = &item["NetworkSettings"]["Networks"];
    places.iter().any(|place| joined.get(&place.name).is_some())
}

/// Returns the warning for a container that has joined an overlay network, and whose `resolv.conf` could not be pointed
/// at a switch.
pub(super) fn warning(container: &Container, network: &Network) -> String {
    let (name, network) = (container.name(), &network.name);
    format!(
        "container {name} reaches all addresses of network {network}, but cannot resolve names on other hosts: \
         recreate it with --network {network}"
    )
}

/// The location of a network that may have a stale endpoint.
pub(super) struct LastPlace {
    pub(super) node: Arc<NodeInfo>,
    /// The engine's ID for the network.
    pub(super) id: String,
    /// The network's record, unless it is unmanaged.
    pub(super) managed: Option<Arc<Network>>,
}

/// Finds the engine that may have a removed container's endpoint. Returns `None` if the network is not on any node.
pub(super) fn last_place(view: &View<'_>, reference: &str) -> Result<Option<LastPlace>, ApiError> {
    Ok(match find(view, reference)? {
        ResolvedNetwork::Cluster(network) => locate(view, &network).map(|(node, id)| LastPlace {
            node,
            id: id.to_string(),
            managed: Some(network),
        }),
        ResolvedNetwork::Engines(places) => places.into_iter().next().map(|place| LastPlace {
            node: place.node,
            id: place.id,
            managed: None,
        }),
    })
}

/// Returns the placement and network for a deferred disconnect. Both must be managed by the cluster. `down` is the
/// node's error.
pub(super) fn deferred_disconnect(
    view: &View<'_>,
    reference: &str,
    placement: Option<Arc<Placement>>,
    down: ApiError,
) -> Result<(Arc<Placement>, NetworkId), ApiError> {
    let Some(placement) = placement else {
        let hint = "only managed containers can be disconnected later";
        return Err(with_hint(down, hint));
    };
    let ResolvedNetwork::Cluster(network) = find(view, reference)? else {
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
pub(super) fn disconnect_error(down: ApiError, is_of_cluster: bool) -> ApiError {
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

/// Replaces the engine's network ID in an error with the name. Returns `None` if the ID does not occur.
pub(super) fn with_network_name(
    status: StatusCode,
    message: &str,
    engine_id: &str,
    name: &str,
) -> Option<ApiError> {
    let has_id = !status.is_success() && message.contains(engine_id);
    has_id.then(|| ApiError {
        status,
        message: message.replace(engine_id, name),
    })
}

/// Returns the engine's error for a container that is not in the network.
pub(super) fn not_connected(container: &dyn Display, network: &str) -> ApiError {
    ApiError::internal(format!(
        "container {container} is not connected to network {network}"
    ))
}

/// Returns the error of a container that cannot join a network. If the network is on another node, the error ends with
/// the command to type.
pub(super) fn connect_error(
    error: flotilla_control::Error,
    container: &str,
    network: &str,
) -> ApiError {
    let is_elsewhere = matches!(
        error,
        flotilla_control::Error::Refused(Refusal::NetworkElsewhere { .. })
    );
    let error = from_manager(error);
    if !is_elsewhere {
        return error;
    }
    let message = format!(
        "{}; recreate {container} there: docker run --name {container} --network {network} ...",
        error.message
    );
    ApiError { message, ..error }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use flotilla_planner::view::testing::{World, network, node};
    use flotilla_state::Command;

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

    #[test]
    fn deferred_disconnect_requires_a_managed_endpoint() {
        let mut world = World::new(1);
        for (number, name) in [(1, "front"), (2, "back")] {
            world.apply(Command::AddNetwork {
                network: network(number),
                name: name.to_owned(),
                spec: "{}".to_owned(),
                group: None,
                node: Some(node(1)),
                overlay: None,
            });
        }
        world.lists_networks(1, &json!([{"Id": "f1", "Name": "own"}]));
        let web = world.reserves(1, "web", &[1], &[]);
        let check = |reference: &str, placement: Option<&Arc<Placement>>, expected: &str| {
            let down = ApiError::unavailable("node host1 is down");
            let left =
                world.view(|view| deferred_disconnect(view, reference, placement.cloned(), down));
            let actual = match left {
                Ok((placement, left)) => {
                    format!("{} leaves {}", placement.name, left == network(1))
                }
                Err(error) => error.message,
            };
            assert_eq!(actual, expected, "{reference}");
        };
        check("front", Some(&web), "web leaves true");
        check(
            "back",
            Some(&web),
            "container web is not connected to network back",
        );
        check("none", Some(&web), "network none not found");
        let only = "node host1 is down: only";
        let networks = "cluster networks support a deferred disconnect";
        check("own", Some(&web), &format!("{only} {networks}"));
        check(
            "front",
            None,
            &format!("{only} managed containers can be disconnected later"),
        );
    }

    #[test]
    fn errors_hide_the_engines_network_id() {
        let check = |status: StatusCode, message: &str, expected: &str| {
            let actual = with_network_name(status, message, "0a1b", "front");
            let actual = actual.map_or("passed on".to_owned(), |error| error.message);
            assert_eq!(actual, expected);
        };
        let missing = StatusCode::NOT_FOUND;
        check(missing, "network 0a1b not found", "network front not found");
        check(
            StatusCode::INTERNAL_SERVER_ERROR,
            "container c is not connected to the network 0a1b",
            "container c is not connected to the network front",
        );
        check(missing, "No such container: c", "passed on");
        check(StatusCode::OK, "0a1b", "passed on");
    }

    #[test]
    fn connect_error_on_another_node_suggests_recreating() {
        let elsewhere = flotilla_control::Error::Refused(Refusal::NetworkElsewhere {
            network: "front".to_owned(),
            bound: "host1".to_owned(),
            node: "host2".parse().expect("a name"),
        });
        let error = connect_error(elsewhere, "web", "front");
        let hint = "; recreate web there: docker run --name web --network front ...";
        assert!(error.message.ends_with(hint), "{error}");
        let busy = flotilla_control::Error::Conflict("busy".to_owned());
        assert_eq!(connect_error(busy, "web", "front").message, "busy");
    }
}
