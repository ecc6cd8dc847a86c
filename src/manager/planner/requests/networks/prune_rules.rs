//! Selects the cluster networks to prune, and the filters for the engines' own prunes.
//!
//! **Invariant**: an engine never prunes a cluster network, because it cannot know which containers will join.

use std::sync::Arc;

use api_compat::extensions::labels;
use api_compat::go::timestamp;
use api_compat::networks::create::Create;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::Filters;
use flotilla_model::inventory::NodeInfo;
use flotilla_model::{Network, TeamName};
use flotilla_state::service_networks;

use crate::view::{View, networks};

/// Returns the networks of the cluster, or of a team, that pass the filters and that nothing uses.
pub fn unused(
    view: &View<'_>,
    team: Option<&TeamName>,
    wanted: &Filters,
) -> Result<Vec<Arc<Network>>, ApiError> {
    let until = wanted.get("until").next();
    let until = until.map(|until| timestamp::parse(until, view.now));
    let until = until.transpose()?.flatten();
    let is_wanted = |network: &&Arc<Network>| {
        let labelled = Create::read(network.spec.as_bytes())
            .is_ok_and(|spec| wanted.match_labels_and_not(|label| spec.label(label)));
        let is_old = until.is_none_or(|until| network.created < until);
        is_on_selected_node(view, network, wanted)
            && labelled
            && is_old
            && service_networks::service_using_network(view.cluster, network.id).is_none()
            && !networks::is_network_in_use(view, network.id)
    };
    let networks: Vec<_> = match team {
        Some(team) => view.cluster.networks_of(team).collect(),
        None => view.cluster.networks().collect(),
    };
    Ok(networks.into_iter().filter(is_wanted).cloned().collect())
}

/// Returns true if the network is on a node that the filters select, or on none and the filters select no node.
fn is_on_selected_node(view: &View<'_>, network: &Network, wanted: &Filters) -> bool {
    let node = network.node().and_then(|node| view.inventory.node(node));
    match node.map(|node| &node.info) {
        Some(node) => {
            wanted.exact_match("node", node.name.as_str())
                || wanted.exact_match("node", &node.id.to_string())
        }
        None => !wanted.contains("node"),
    }
}

/// Returns the filters for the engines' own networks.
pub fn for_engines(wanted: &Filters) -> Filters {
    let mut engine_filters = wanted.clone();
    engine_filters.add("label!", labels::NETWORK);
    engine_filters
}

/// Returns true if the node can prune with [`for_engines`]. An engine keeps networks that have all labels of `label!`,
/// not any of them, so with another such label it would prune cluster networks.
pub fn may_prune(node: &NodeInfo, wanted: &Filters) -> bool {
    !wanted.contains("label!") || node.networks.on_engine().is_empty()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::view::testing::{CLUSTER, World, network, node};
    use flotilla_state::Command;

    #[test]
    fn prune_selects_unused_networks_matching_the_filters() {
        let mut world = World::new(2);
        for (number, name, at) in [
            (1, "front", Some(node(1))),
            (2, "back", None),
            (3, "used", None),
        ] {
            world.apply(Command::AddNetwork {
                network: network(number),
                name: name.to_owned(),
                spec: json!({"Name": name, "Labels": {"of": name}}).to_string(),
                group: None,
                node: at,
                overlay: None,
            });
        }
        world.reserves(1, "web", &[3], &[]);
        let check = |filters: &str, expected: &str| {
            let wanted = Filters::parse(filters).expect("filters");
            let found = world.view(|view| unused(view, None, &wanted));
            let names = found.map(|found| {
                let names: Vec<_> = found.iter().map(|network| network.name.clone()).collect();
                names.join(" ")
            });
            assert_eq!(
                names.unwrap_or_else(|error| error.message),
                expected,
                "{filters}"
            );
        };
        check("", "front back");
        check(r#"{"node":["host1"]}"#, "front");
        check(r#"{"node":["host2"]}"#, "");
        check(r#"{"label":["of=back"]}"#, "back");
        check(r#"{"label!":["of=back"]}"#, "front");
        // All networks were created at time 0, which is now.
        check(r#"{"until":["1h"]}"#, "");
    }

    #[test]
    fn negated_label_filter_skips_nodes_with_managed_networks() {
        let mut world = World::new(1);
        let may = |world: &World, filters: &str| {
            let wanted = Filters::parse(filters).expect("filters");
            let host1 = world.inventory.node(node(1)).expect("exists");
            may_prune(&host1.info, &wanted)
        };
        assert!(may(&world, r#"{"label!":["a"]}"#));
        let own = json!({
            "Id": network(0x81), "Name": "front",
            "Labels": {"com.flotilla.network": network(1), "com.flotilla.cluster": CLUSTER},
        });
        world.lists_networks(1, &json!([own]));
        assert!(!may(&world, r#"{"label!":["a"]}"#));
        assert!(may(&world, r#"{"label":["a"]}"#));
        let engine_filters = for_engines(&Filters::default()).to_json();
        assert_eq!(
            engine_filters,
            r#"{"label!":{"com.flotilla.network":true}}"#
        );
    }
}
