//! Builds the create body for a node's bridge, which spans the whole subnet and allocates from the node's block.
//!
//! **Invariant**: all of the user's options reach the engine, except cluster-only ones.

use api_compat::json::edit::{Edit, quote};
use api_compat::json::view::{Malformed, View};
use api_compat::networks::create::for_engine;
use flotilla_model::SubnetLayout;
use flotilla_protocol::Subnet;

const MTU: &str = "com.docker.network.driver.mtu";
/// Fields that an engine refuses for a bridge, or that would change its meaning.
const CLUSTER_ONLY_FIELDS: [&str; 3] = ["Scope", "Attachable", "Ingress"];

/// Returns the body for the node with this block. `spec` is the body that the user sent, `labels` are added to the
/// user's.
pub fn bridge(
    spec: &[u8],
    name: &str,
    labels: &[(&str, &str)],
    division: &SubnetLayout,
    block: Subnet,
    mtu: u32,
) -> Result<Vec<u8>, Malformed> {
    let body = for_engine(spec, name, labels)?;
    let mut edit = Edit::new(&body)?;
    let root = edit.root();
    for member in root.members() {
        let mut fields = CLUSTER_ONLY_FIELDS.iter();
        if fields.any(|field| member.key.eq_ignore_ascii_case(field)) {
            edit.remove(&[&*member.key]);
        }
    }
    // Reserve the address that the switch uses for connections to services.
    let addresses = serde_json::json!({"Driver": "default", "Config": [{
        "Subnet": division.subnet(),
        "IPRange": block,
        "Gateway": block.gateway(),
        "AuxiliaryAddresses": {"services": block.service_source()},
    }]});
    edit.put(root, "Driver", r#""bridge""#);
    edit.put(root, "IPAM", &addresses.to_string());
    edit.put(root, "Options", &options(root, mtu));
    Ok(edit.finish())
}

/// Returns the user's options with an MTU that allows for the encapsulation headers.
fn options(root: View<'_>, mtu: u32) -> String {
    let own = root.get_folded("Options");
    let own = own.iter().flat_map(View::string_pairs);
    let mut all: Vec<_> = own
        .filter(|(key, _)| key != MTU)
        .map(|(key, value)| format!("{}:{}", quote(&key), quote(&value)))
        .collect();
    all.push(format!(r#""{MTU}":"{mtu}""#));
    format!("{{{}}}", all.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bridge_has_the_whole_subnet_and_the_nodes_block() {
        let division = SubnetLayout::new("10.99.0.0/16".parse().expect("a subnet"), None);
        let division = division.expect("large enough");
        let check = |spec: &str, number: u32, expected: serde_json::Value| {
            let block = division.node(number).expect("a node");
            let labels = [("com.flotilla.network", "ID")];
            let body = bridge(spec.as_bytes(), "ov", &labels, &division, block, 1450);
            let body = body.expect("a body");
            let body: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
            assert_eq!(body, expected, "{spec}");
        };
        check(
            r#"{"Name":"ov","Driver":"overlay"}"#,
            1,
            serde_json::json!({
                "Name": "ov", "CheckDuplicate": true, "Driver": "bridge",
                "IPAM": {"Driver": "default", "Config": [
                    {"Subnet": "10.99.0.0/16", "IPRange": "10.99.1.0/24", "Gateway": "10.99.1.1",
                     "AuxiliaryAddresses": {"services": "10.99.1.253"}}
                ]},
                "Options": {"com.docker.network.driver.mtu": "1450"},
                "Labels": {"com.flotilla.network": "ID"},
            }),
        );
        check(
            r#"{"Name":"node/ov","driver":"overlay","Scope":"swarm","Attachable":true,"Internal":true,"Later":1,
                "IPAM":{"Config":[{"Subnet":"10.99.0.0/16"}]},"Labels":{"tier":"one"},
                "Options":{"com.docker.network.driver.mtu":"9000","com.docker.network.bridge.name":"ov0"}}"#,
            2,
            serde_json::json!({
                "Name": "ov", "CheckDuplicate": true, "driver": "bridge", "Internal": true, "Later": 1,
                "IPAM": {"Driver": "default", "Config": [
                    {"Subnet": "10.99.0.0/16", "IPRange": "10.99.2.0/24", "Gateway": "10.99.2.1",
                     "AuxiliaryAddresses": {"services": "10.99.2.253"}}
                ]},
                "Options": {"com.docker.network.bridge.name": "ov0", "com.docker.network.driver.mtu": "1450"},
                "Labels": {"tier": "one", "com.flotilla.network": "ID"},
            }),
        );
    }
}
