//! Resolves a reference to a network.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::extensions::labels::COMPOSE_PROJECT;
use api_compat::networks::list::{self as network_list, Found, Network};
use api_compat::protocol::error::ApiError;
use flotilla_planner::requests::networks::locations::{Place, ResolvedNetwork, gather};
use flotilla_planner::view::{View, called};

use super::rows::{managed, networks};

/// Resolves an ID, a name, `node/name` or an ID prefix.
pub(super) fn find(view: &View<'_>, reference: &str) -> Result<ResolvedNetwork, ApiError> {
    if let Some(network) = called(view.cluster, reference) {
        return Ok(ResolvedNetwork::Cluster(Arc::clone(network)));
    }
    let gathered = gather(view);
    let managed = managed(view, std::slice::from_ref(&gathered))?;
    let all = networks(view.settings.cluster, &gathered, &managed);
    let is_node = |text: &str, node: usize| {
        let node = gathered.nodes.get(node);
        node.is_some_and(|node| node.info.is(text))
    };
    match network_list::find(&all, reference, is_node) {
        Found::None => Err(not_found(reference)),
        Found::One(found) => {
            if let Some(id) = found.iter().find(|n| n.of_cluster).map(|n| &n.id) {
                let network = managed
                    .iter()
                    .find(|own| own.network.id.to_string() == **id);
                let network = network.ok_or_else(|| not_found(reference))?;
                return Ok(ResolvedNetwork::Cluster(Arc::clone(&network.network)));
            }
            let places = found.into_iter().map(|network| Place {
                node: Arc::clone(&gathered.nodes[network.node].info),
                id: network.id.to_string(),
                name: network.name.to_string(),
            });
            Ok(ResolvedNetwork::Engines(places.collect()))
        }
        Found::SameName(found) => {
            let names = gathered.names();
            let alternatives = found.iter().map(|network| names[network.node]);
            let alternatives: Vec<_> = alternatives
                .map(|node| format!("{node}/{reference}"))
                .collect();
            let hint = format!(": use {} or an ID", alternatives.join(", "));
            Err(ambiguous(reference, found.len(), "name", &hint))
        }
        Found::SamePrefix(count) => Err(ambiguous(reference, count, "ID prefix", "")),
    }
}

/// Resolves a service's network to its ID, or to the name of a builtin network.
pub(crate) fn find_for_service(view: &View<'_>, reference: &str) -> Result<String, ApiError> {
    let of_one_host = |name: &str| {
        Err(ApiError::forbidden(format!(
            "The network {name} cannot be used with services. Only networks scoped to the swarm can be used, such as those \
             created with the overlay driver."
        )))
    };
    match find(view, reference)? {
        ResolvedNetwork::Cluster(network) if network.is_overlay() => Ok(network.id.to_string()),
        ResolvedNetwork::Cluster(network) => of_one_host(&network.name),
        ResolvedNetwork::Engines(places) => match places.first().map(|place| &*place.name) {
            Some(name @ ("bridge" | "host" | "none")) => Ok(name.to_owned()),
            name => of_one_host(name.unwrap_or(reference)),
        },
    }
}

/// Resolves a network for an inspect. An ambiguous name resolves to the network on its Compose project's node.
pub(super) fn find_for_inspect(
    view: &View<'_>,
    reference: &str,
) -> Result<ResolvedNetwork, ApiError> {
    find(view, reference).or_else(|error| {
        let its_own = holder_by_project(view, reference).ok_or(error)?;
        Ok(ResolvedNetwork::Engines(vec![its_own]))
    })
}

/// Finds a network whose name exists on several nodes by its Compose project: the one on the project's node.
fn holder_by_project(view: &View<'_>, name: &str) -> Option<Place> {
    let gathered = gather(view);
    let all = networks(view.settings.cluster, &gathered, &[]);
    let named = || all.iter().filter(|network| network.name == name);
    let project = |network: &Network<'_>| {
        let labels = network.labels()?;
        Some(labels.get(COMPOSE_PROJECT)?.str()?.into_owned())
    };
    let projects: BTreeSet<_> = named().map(project).collect();
    let project = projects.first().filter(|_| projects.len() == 1)?.as_ref()?;
    let home = view.project_home(project).node()?;
    let node = |network: &Network<'_>| &gathered.nodes[network.node].info;
    let network = named().find(|network| node(network).id == home)?;
    Some(Place {
        node: Arc::clone(node(network)),
        id: network.id.to_string(),
        name: name.to_owned(),
    })
}

pub(super) fn not_found(reference: &str) -> ApiError {
    ApiError::not_found(format!("network {reference} not found"))
}

fn ambiguous(reference: &str, count: usize, by: &str, hint: &str) -> ApiError {
    ApiError::bad_parameter(format!(
        "{count} matches found based on {by}: network {reference} is ambiguous{hint}"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use flotilla_model::Placement;
    use flotilla_planner::requests::networks::locations::locate;
    use flotilla_planner::requests::networks::membership::deferred_disconnect;
    use flotilla_planner::view::testing::{CLUSTER, World, network, node};
    use flotilla_state::Command;

    /// `front` of the cluster is on host2. Host1 and host2 have an `own` each, which belongs to a project that runs on
    /// host2.
    fn world() -> World {
        let mut world = World::new(3);
        world.apply(Command::AddNetwork {
            network: network(1),
            name: "front".to_owned(),
            spec: "{}".to_owned(),
            group: None,
            node: Some(node(2)),
            overlay: None,
        });
        let front = json!({
            "Id": network(0x81), "Name": "front",
            "Labels": {"com.flotilla.network": network(1), "com.flotilla.cluster": CLUSTER},
        });
        let project = json!({"com.docker.compose.project": "app"});
        let bridge = |id: &str| json!({"Id": id, "Name": "bridge"});
        let own = |id: &str| json!({"Id": id, "Name": "own", "Labels": project});
        let other = |id: &str| json!({"Id": id, "Name": "other"});
        world.lists_networks(1, &json!([bridge("b1"), own("f1"), other("f3")]));
        world.lists_networks(2, &json!([bridge("b2"), own("f2"), other("f4"), front]));
        world.lists_container(
            2,
            &json!({"Id": "c".repeat(64), "Names": ["/a"], "Labels": project}),
        );
        world.loses(1);
        world
    }

    fn describe(found: Result<ResolvedNetwork, ApiError>) -> String {
        match found {
            Ok(ResolvedNetwork::Cluster(network)) => format!("cluster {}", network.name),
            Ok(ResolvedNetwork::Engines(places)) => {
                let places = places.iter();
                let places = places.map(|place| format!("{}/{}", place.node.name, place.id));
                places.collect::<Vec<_>>().join(" ")
            }
            Err(error) => error.message,
        }
    }

    #[test]
    fn reference_resolves_to_a_managed_or_unmanaged_network() {
        let world = world();
        let check = |reference: &str, expected: &str| {
            let found = world.view(|view| find(view, reference));
            assert_eq!(describe(found), expected, "{reference}");
        };
        check("front", "cluster front");
        check("host2/front", "cluster front");
        check("010101", "cluster front");
        check("bridge", "host2/b2 host1/b1");
        check("host1/own", "host1/f1");
        check("none", "network none not found");
        let name = "2 matches found based on name: network own is ambiguous: use host2/own, host1/own or an ID";
        check("own", name);
        check(
            "f",
            "4 matches found based on ID prefix: network f is ambiguous",
        );
    }

    #[test]
    fn services_require_overlay_or_builtin_networks() {
        let world = world();
        let describe = |reference: &str| {
            let found = world.view(|view| find_for_service(view, reference));
            found.unwrap_or_else(|error| error.message)
        };
        let refused = |name: &str| {
            format!(
                "The network {name} cannot be used with services. Only networks scoped to the swarm can be used, such as \
                 those created with the overlay driver."
            )
        };
        assert_eq!(describe("bridge"), "bridge");
        assert_eq!(describe("b1"), "bridge");
        assert_eq!(describe("front"), refused("front"));
        assert_eq!(describe("f3"), refused("other"));
        assert_eq!(describe("nothing"), "network nothing not found");
    }

    #[test]
    fn inspect_disambiguates_by_compose_project() {
        let world = world();
        let check = |reference: &str, expected: &str| {
            let found = world.view(|view| find_for_inspect(view, reference));
            assert!(describe(found).starts_with(expected), "{reference}");
        };
        check("own", "host2/f2");
        check("other", "2 matches found");
    }

    #[test]
    fn managed_network_has_a_different_engine_id() {
        let world = world();
        let place = world.view(|view| {
            let network = view.cluster.network(network(1)).expect("exists");
            locate(view, network)
        });
        let (host, id) = place.expect("a place");
        assert_eq!((host.id, id), (node(2), network(0x81)));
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
            let left = world
                .view(|view| deferred_disconnect(find(view, reference), placement.cloned(), down));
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
}
