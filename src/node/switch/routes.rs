//! The routes for the switch's own packets: probes, and connections to services. The engine routes the whole subnet to
//! the veth, so local addresses need a route only as an exception.
//!
//! **Invariant**: the address of a local container is routed to the veth, whichever block it is in.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use crate::{Configuration, Subnet};

/// An interface of the switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interface {
    /// The veth to the node's bridge.
    Veth,
    /// The VXLAN device to the other nodes, or the TUN device that replaces it.
    Vxlan,
}

/// Returns the outgoing interface for each destination. The longest prefix wins.
#[must_use]
pub fn routes(configuration: &Configuration) -> BTreeMap<Subnet, Interface> {
    let via = |interface| move |address: &Ipv4Addr| (Subnet::of_one(*address), interface);
    let peers = configuration.peers.iter();
    let blocks = peers.map(|peer| (peer.block, Interface::Vxlan));
    let departed = configuration.departed.iter().map(via(Interface::Vxlan));
    // Remote containers may have addresses outside every node's block.
    let services = configuration.virtual_addresses.iter();
    let members = services.flat_map(|service| service.members.iter().chain(&service.fallbacks));
    let members = members.filter(|address| !configuration.block.contains(**address));
    let guests = configuration.guests.iter().map(via(Interface::Veth));
    let remote = departed.chain(members.map(via(Interface::Vxlan)));
    blocks.chain(remote).chain(guests).collect()
}

/// Returns the routes of an encrypted network. They carry the containers' packets too, and so cover all static addresses.
#[must_use]
pub fn encrypted_routes(configuration: &Configuration) -> BTreeMap<Subnet, Interface> {
    let mut routes = routes(configuration);
    for address in configuration.members.iter().map(|member| member.address) {
        let blocks = configuration.peers.iter().map(|peer| peer.block);
        if !blocks
            .chain([configuration.block])
            .any(|block| block.contains(address))
        {
            routes
                .entry(Subnet::of_one(address))
                .or_insert(Interface::Vxlan);
        }
    }
    routes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_may_have_addresses_of_other_blocks() {
        let configuration = serde_json::json!({
            "format": 1, "revision": 1, "network": "ov", "block": "10.99.1.0/24",
            "device": {"vni": 1, "port": 1, "mtu": 1450},
            "peers": [{"name": "beta", "address": "192.0.2.2", "block": "10.99.2.0/24"}],
            "guests": ["10.99.2.9"], "departed": ["10.99.1.9"],
            "virtual_addresses": [{
                "address": "10.99.0.2", "names": [],
                "members": ["10.99.1.7", "10.99.2.7", "10.99.2.9", "10.99.200.1"],
            }],
        });
        let configuration = serde_json::from_value(configuration).expect("a configuration");
        let routes = routes(&configuration);
        let routes = routes
            .iter()
            .map(|(block, interface)| format!("{block} {interface:?}"));
        let expected = [
            "10.99.1.9/32 Vxlan",
            "10.99.2.0/24 Vxlan",
            "10.99.2.7/32 Vxlan",
            "10.99.2.9/32 Veth",
            "10.99.200.1/32 Vxlan",
        ];
        assert_eq!(routes.collect::<Vec<_>>(), expected);
    }
}
