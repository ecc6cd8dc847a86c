//! Decides whether a new network crosses hosts.
//!
//! | the client names | the network |
//! | --- | --- |
//! | `overlay` | crosses hosts, or is refused |
//! | another driver, as `docker network create` always does | has it |
//! | none, as compose does | has the driver of the cluster's setting. It is a bridge if it could not cross hosts as it is wanted |
//!
//! **Invariant**: a network that a plain engine would make is not refused because of the cluster's setting.

use api_compat::network_create::Create;
use api_compat::network_overlay::{DRIVER, has_bridge_options};
use flotilla_model::NetworkDriver;
use flotilla_planner::view::{View, WantedOverlay};

use super::overlay::wanted;

/// The prefix length of the smallest subnet that crosses hosts although its client names no driver.
const SMALLEST: u8 = 20;

pub(super) fn crosses_hosts(view: &View<'_>, asked: &Create<'_>, body: &[u8]) -> bool {
    if !asked.driver.is_empty() {
        return asked.driver == DRIVER;
    }
    let is_default = view.policy().default_network_driver == NetworkDriver::Overlay;
    // In smaller subnets a node has too few addresses for what fits on a plain bridge.
    let has_room = |wanted: WantedOverlay| {
        let subnet = wanted.subnet;
        subnet.is_none_or(|subnet| subnet.bits() <= SMALLEST)
    };
    is_default
        && !names_node(view, asked)
        && !has_bridge_options(body)
        && wanted(body).is_ok_and(has_room)
}

fn names_node(view: &View<'_>, asked: &Create<'_>) -> bool {
    let node = asked.name.split_once('/').map(|(node, _)| node);
    node.is_some_and(|node| view.inventory.node_called(node).is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use flotilla_model::Policy;
    use flotilla_planner::view::testing::World;
    use flotilla_state::{Command, NEWER_SETTINGS};

    fn crosses(world: &World, body: &Value) -> bool {
        let body = body.to_string();
        let asked = Create::read(body.as_bytes()).expect("a create");
        world.view(|view| crosses_hosts(view, &asked, body.as_bytes()))
    }

    #[test]
    fn a_network_without_a_driver_crosses_hosts_if_the_cluster_says_so() {
        let mut world = World::new(2);
        let plain = json!({"Name": "app_default", "Labels": {"a": "b"}});
        assert!(!crosses(&world, &plain));
        world.apply(Command::RaiseFeatureLevel {
            level: NEWER_SETTINGS,
        });
        let policy = Policy {
            default_network_driver: NetworkDriver::Overlay,
            ..Policy::default()
        };
        world.apply(Command::SetPolicy(policy));
        let subnet = |config: Value| json!({"Name": "a", "IPAM": {"Config": [config]}});
        let option = |name: &str| json!({"Name": "a", "Options": {name: "1400"}});
        for body in [
            plain,
            subnet(json!({"Subnet": "172.28.0.0/16"})),
            option("com.docker.network.driver.mtu"),
        ] {
            assert!(crosses(&world, &body), "{body}");
        }
        for body in [
            json!({"Name": "a", "Driver": "bridge"}),
            json!({"Name": "host1/a"}),
            json!({"Name": "a", "EnableIPv6": true}),
            subnet(json!({"Subnet": "172.28.0.0/16", "Gateway": "172.28.0.1"})),
            subnet(json!({"Subnet": "172.28.0.0/28"})),
            subnet(json!({"Subnet": "172.28.0.0/24"})),
            option("com.docker.network.bridge.name"),
        ] {
            assert!(!crosses(&world, &body), "{body}");
        }
    }
}
