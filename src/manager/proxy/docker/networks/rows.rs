//! Renders network lists: cluster networks under their cluster IDs, unmanaged networks unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::extensions::labels::project_in;
use api_compat::json::view::{Malformed, View as Json};
use api_compat::networks::create::{render_pending as shown, with_cluster_id};
use api_compat::networks::list::{self as network_list, Network, NetworkQuery};
use api_compat::protocol::error::ApiError;
use flotilla_model::inventory::ClusterNetwork;
use flotilla_model::{ClusterId, NetworkId, Team};
use flotilla_planner::access::ownership::joinable_networks;
use flotilla_planner::requests::networks::locations::unmanaged;
use flotilla_planner::requests::node_lists::NodeLists;
use flotilla_planner::view::{View, networks};

use super::overlay;

/// Renders a list. All `lists` have the same nodes in the same order. The first determines the networks; the others
/// supply cluster networks that the engines filtered out.
pub(super) fn list(
    view: &View<'_>,
    team: Option<&Team>,
    wanted: &NetworkQuery,
    lists: &[NodeLists],
) -> Result<Vec<u8>, ApiError> {
    let Some(first) = lists.first() else {
        return Ok(b"[]".to_vec());
    };
    let managed = match team {
        Some(team) => described(
            view,
            joinable_networks(view.cluster, team).into_iter(),
            lists,
        )?,
        None => managed(view, lists)?,
    };
    let mut all = networks(view.settings.cluster, first, &managed);
    retain_wanted(view, wanted, first, &mut all);
    if team.is_some() && wanted.dangling() == Some(true) {
        // A builtin network is never dangling.
        all.retain(|network| network.of_cluster);
    }
    let mut body = vec![b'['];
    for (network, display_name) in network_list::rows(&all, &first.names()) {
        if wanted.matches(&network, &display_name) {
            if body.len() > 1 {
                body.push(b',');
            }
            network_list::render(&mut body, &network, &display_name)
                .map_err(|error| ApiError::internal(error.to_string()))?;
        }
    }
    body.push(b']');
    Ok(body)
}

/// Applies the filters by node, by project and by use.
fn retain_wanted(
    view: &View<'_>,
    wanted: &NetworkQuery,
    lists: &NodeLists,
    all: &mut Vec<Network<'_>>,
) {
    let project = project_in(wanted.filters());
    let project_nodes = project.and_then(|project| view.project_nodes(project));
    let is_joined = |id: &str| id.parse().is_ok_and(|id| networks::is_joined(view, id));
    all.retain(|network| {
        let node = lists.nodes.get(network.node).map(|node| &node.info);
        let is_here = node.map_or(wanted.wants_any_node(), |node| {
            wanted.wants_node(node.name.as_str(), &node.id.to_string())
        });
        let is_in_project = match (&project_nodes, node) {
            (Some(nodes), Some(node)) => network.of_cluster || nodes.contains(&node.id),
            (None, _) | (_, None) => true,
        };
        let dangling = wanted.dangling().filter(|_| network.of_cluster);
        let has_use = || dangling.is_none_or(|dangling| dangling != is_joined(&network.id));
        is_here && is_in_project && has_use()
    });
}

/// A cluster network, as clients see it.
pub(super) struct ManagedNetwork {
    pub(super) network: Arc<flotilla_model::Network>,
    json: Vec<u8>,
    /// The index of its node in the lists, or `usize::MAX` if it is on none.
    node: usize,
}

/// Returns the cluster networks, using the engine's JSON from the first list that has it.
pub(super) fn managed(
    view: &View<'_>,
    lists: &[NodeLists],
) -> Result<Vec<ManagedNetwork>, ApiError> {
    described(view, view.cluster.networks(), lists)
}

/// Like [`managed`], for these networks.
fn described<'a>(
    view: &View<'_>,
    all: impl Iterator<Item = &'a Arc<flotilla_model::Network>>,
    lists: &[NodeLists],
) -> Result<Vec<ManagedNetwork>, ApiError> {
    let reported: Vec<_> = lists
        .iter()
        .map(|list| listed_by_engines(view, list))
        .collect();
    all.map(|network| {
        if network.is_overlay() {
            return Ok(ManagedNetwork {
                network: Arc::clone(network),
                json: overlay::listed(network, &[])?,
                node: usize::MAX,
            });
        }
        let mut found = reported
            .iter()
            .filter_map(|reported| reported.get(&network.id));
        let (node, json) = match found.next() {
            Some((node, json)) => (*node, with_cluster_id(*json, network.id)),
            None => (usize::MAX, render_record(network).map(String::into_bytes)),
        };
        Ok(ManagedNetwork {
            network: Arc::clone(network),
            json: json.map_err(|error| parse_error(network, &error))?,
            node,
        })
    })
    .collect()
}

/// Returns the cluster's networks as engines list them, each from the engine of its node.
fn listed_by_engines<'a>(
    view: &View<'_>,
    list: &'a NodeLists,
) -> BTreeMap<NetworkId, (usize, Json<'a>)> {
    let all = list.views().filter_map(|(node, json)| {
        let own = ClusterNetwork::read(json, view.settings.cluster)?;
        let network = view.cluster.network(own.id)?;
        let is_there = networks::is_network_on(view, network, list.nodes[node].info.id);
        is_there.then_some((own.id, (node, json)))
    });
    all.collect()
}

/// Returns the description of a network that no engine has.
pub(super) fn render_record(network: &flotilla_model::Network) -> Result<String, Malformed> {
    let spec = network.spec.as_bytes();
    let name = &network.name;
    shown(spec, name, network.id, network.created)
}

pub(super) fn parse_error(network: &flotilla_model::Network, error: &Malformed) -> ApiError {
    ApiError::internal(format!("network {}: {error}", network.name))
}

/// Returns all networks: unmanaged ones from the engines, then the cluster's own.
pub(super) fn networks<'a>(
    cluster: ClusterId,
    gathered: &'a NodeLists,
    managed: &'a [ManagedNetwork],
) -> Vec<Network<'a>> {
    let managed = managed.iter().filter_map(|network| {
        let json = Json::parse(&network.json).ok()?;
        Some(Network::of_cluster(json, network.node))
    });
    unmanaged(cluster, gathered)
        .into_iter()
        .chain(managed)
        .collect()
}

#[cfg(test)]
mod tests {
    use api_compat::protocol::query::Query;
    use serde_json::json;

    use super::*;
    use flotilla_planner::requests::networks::locations::gather;
    use flotilla_planner::view::testing::{CLUSTER, World, network, node};
    use flotilla_state::Command;

    /// `front` is on host1 and `back` on no node. Both hosts have a network `own`, that of host1 for the project `app`.
    fn world() -> World {
        let mut world = World::new(2);
        for (number, name, at) in [(1, "front", Some(node(1))), (2, "back", None)] {
            world.apply(Command::AddNetwork {
                network: network(number),
                name: name.to_owned(),
                spec: format!(
                    r#"{{"Name":"{name}","Labels":{{"com.docker.compose.project":"app"}}}}"#
                ),
                group: None,
                node: at,
                overlay: None,
            });
        }
        let front = json!({
            "Id": network(0x81), "Name": "front", "Driver": "bridge",
            "Labels": {"com.flotilla.network": network(1), "com.flotilla.cluster": CLUSTER, "com.docker.compose.project": "app"},
        });
        let project = json!({"com.docker.compose.project": "app"});
        let own = |id: &str| json!({"Id": id, "Name": "own", "Labels": project});
        world.lists_networks(1, &json!([own("a1"), front]));
        world.lists_networks(2, &json!([own("a2")]));
        let container = json!({
            "Id": "c".repeat(64), "Names": ["/app"], "Labels": project,
        });
        world.lists_container(1, &container);
        world
    }

    #[test]
    fn filters_by_node_project_and_use_need_the_cluster() {
        let world = world();
        let check = |filters: &str, expected: &str| {
            let mut query = Query::default();
            query.set("filters", filters);
            let wanted = NetworkQuery::parse(&query).expect("filters");
            let body = world.view(|view| list(view, None, &wanted, &[gather(view)]));
            let body = body.expect("a list");
            let names = Json::parse(&body).expect("JSON");
            let names = names.elements().map(|one| one.text_of("Name").into_owned());
            assert_eq!(names.collect::<Vec<_>>().join(" "), expected, "{filters}");
        };
        check("", "host1/own host2/own front back");
        check(r#"{"node":["host1"]}"#, "own front");
        check(r#"{"node":["host2"]}"#, "own");
        // The project is on host1. The network of the same name on host2 belongs to another one.
        let project = r#"{"label":["com.docker.compose.project=app"]}"#;
        check(project, "own front back");
        check(r#"{"dangling":["true"]}"#, "host1/own host2/own front back");
        check(r#"{"dangling":["false"]}"#, "host1/own host2/own");
    }

    #[test]
    fn managed_networks_are_listed_with_their_cluster_id() {
        let world = world();
        let shown = world.view(|view| {
            let managed = managed(view, &[gather(view)]).expect("networks");
            let managed = managed.iter().map(|one| {
                let json = String::from_utf8_lossy(&one.json).into_owned();
                let has_our_id = json.contains(&format!(r#""Id":"{}""#, one.network.id));
                (
                    one.network.name.clone(),
                    one.node,
                    has_our_id,
                    json.contains("com.flotilla"),
                )
            });
            managed.collect::<Vec<_>>()
        });
        let expected = [("front", 0, true, false), ("back", usize::MAX, true, false)];
        assert_eq!(
            shown,
            expected.map(|(name, node, managed, hidden)| (name.to_owned(), node, managed, hidden))
        );
    }
}
