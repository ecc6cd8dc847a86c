//! Decides whether a new network is an overlay network.
//!
//! | requested driver | result |
//! | --- | --- |
//! | `overlay` | an overlay network, or an error |
//! | any other (`docker network create` always sends one) | that driver |
//! | none (Compose) | the cluster's default driver, or a bridge if the options rule out an overlay |
//!
//! **Invariant**: the cluster's default never causes a network to be rejected that a plain engine would create.

use api_compat::networks::create::Create;
use api_compat::networks::overlay::{DRIVER, has_bridge_options};
use flotilla_model::NetworkDriver;
use flotilla_planner::view::{OverlayRequest, View};

use super::overlay::wanted;

/// Prefix length of the smallest subnet that becomes an overlay network by default.
const MAX_DEFAULT_PREFIX: u8 = 20;

pub(super) fn is_overlay(view: &View<'_>, create: &Create<'_>, body: &[u8]) -> bool {
    if !create.driver.is_empty() {
        return create.driver == DRIVER;
    }
    let is_default = view.policy().default_network_driver == NetworkDriver::Overlay;
    // Smaller subnets leave each node too few addresses compared with a plain bridge.
    let is_large_enough = |wanted: OverlayRequest| {
        let subnet = wanted.subnet;
        subnet.is_none_or(|subnet| subnet.bits() <= MAX_DEFAULT_PREFIX)
    };
    is_default
        && !names_node(view, create)
        && !has_bridge_options(body)
        && wanted(body).is_ok_and(is_large_enough)
}

fn names_node(view: &View<'_>, create: &Create<'_>) -> bool {
    let node = create.name.split_once('/').map(|(node, _)| node);
    node.is_some_and(|node| view.inventory.node_by_reference(node).is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use flotilla_model::Policy;
    use flotilla_planner::view::testing::World;
    use flotilla_state::{Command, NEWER_SETTINGS};

    fn uses_overlay(world: &World, body: &Value) -> bool {
        let body = body.to_string();
        let create = Create::read(body.as_bytes()).expect("a create");
        world.view(|view| is_overlay(view, &create, body.as_bytes()))
    }

    #[test]
    fn network_without_a_driver_uses_the_cluster_default() {
        let mut world = World::new(2);
        let plain = json!({"Name": "app_default", "Labels": {"a": "b"}});
        assert!(!uses_overlay(&world, &plain));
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
            assert!(uses_overlay(&world, &body), "{body}");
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
            assert!(!uses_overlay(&world, &body), "{body}");
        }
    }
}
