//! The bridge through which a node publishes the ports of tasks whose own networks are all internal.
//!
//! It cannot be internal itself, because an engine publishes no ports through such a network. Instead it has no NAT, so
//! nothing that a task sends to the outside gets a response.
//!
//! **Invariant**: containers on this bridge cannot reach each other.

use api_compat::extensions::internal_objects::INGRESS_BRIDGE;
use api_compat::extensions::labels;
use api_compat::json::view::View;
use serde_json::{Value, json};

/// The options that are `false`.
const DISABLED: [&str; 2] = [
    "com.docker.network.bridge.enable_icc",
    "com.docker.network.bridge.enable_ip_masquerade",
];

/// Returns the body for `POST /networks/create`. With its labels, it is removed when its node leaves the cluster.
pub fn body(cluster: &str) -> Value {
    json!({
        "Name": INGRESS_BRIDGE,
        "CheckDuplicate": true,
        "Driver": "bridge",
        "EnableIPv6": false,
        "Options": Value::from_iter(DISABLED.map(|option| (option, "false"))),
        "Labels": {labels::CLUSTER: cluster, labels::NETWORK: INGRESS_BRIDGE},
    })
}

/// Returns true if an engine's description of a network is that of such a bridge.
pub fn is_isolating(inspect: &[u8]) -> bool {
    View::parse(inspect).is_ok_and(|network| {
        let has = |path: [&str; 2], value: &str| {
            let found = network.at(&path).and_then(|it| it.str());
            found.is_some_and(|found| found == value)
        };
        has(["Labels", labels::NETWORK], INGRESS_BRIDGE)
            && DISABLED
                .iter()
                .all(|option| has(["Options", option], "false"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_network_of_that_name_is_not_used() {
        let check = |change: fn(&mut Value), expected: bool| {
            let mut network = body("cluster");
            change(&mut network);
            assert_eq!(
                is_isolating(network.to_string().as_bytes()),
                expected,
                "{network}"
            );
        };
        check(|_| {}, true);
        check(|it| it["Labels"] = json!({}), false);
        check(|it| it["Options"][DISABLED[0]] = json!("true"), false);
        check(|it| it["Options"] = Value::Null, false);
        assert!(!is_isolating(b""));
    }
}
