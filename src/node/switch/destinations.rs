//! The hosts to which a plain network's frames are sent.
//!
//! **Invariant**: frames go only to peers that are not down.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use crate::Configuration;
use crate::netlink::fdb::FLOOD;
use crate::netlink::neighbour::mac_of;
use crate::rules::Mac;

/// Returns the entries of the forwarding database. A frame for any other address goes to all peers, and so does one for
/// an address that several hosts have.
#[must_use]
pub fn destinations(configuration: &Configuration) -> BTreeSet<(Mac, Ipv4Addr)> {
    let up = configuration.peers.iter().filter(|peer| !peer.down);
    let hosts: BTreeSet<_> = up.clone().map(|peer| peer.address).collect();
    let switches = up.map(|peer| (mac_of(peer.block.switch()), peer.address));
    let members = configuration.members.iter().filter_map(|it| it.location);
    let mut by_mac: BTreeMap<Mac, BTreeSet<Ipv4Addr>> = BTreeMap::new();
    for (mac, host) in switches.chain(members.map(|it| (it.mac, it.host))) {
        let is_unicast = mac != FLOOD && mac[0] & 1 == 0;
        if is_unicast && hosts.contains(&host) {
            by_mac.entry(mac).or_default().insert(host);
        }
    }
    by_mac.retain(|_, hosts| hosts.len() == 1);
    by_mac.insert(FLOOD, hosts);
    let entries = by_mac.into_iter();
    entries
        .flat_map(|(mac, hosts)| hosts.into_iter().map(move |host| (mac, host)))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn frames_go_only_to_peers_that_are_up() {
        let peer = |number: u8, down: bool| {
            let (address, block) = (format!("192.0.2.{number}"), format!("10.99.{number}.0/24"));
            json!({"name": "", "address": address, "block": block, "down": down})
        };
        let member = |first: u8, last: u8, host: u8| {
            let location =
                json!({"mac": [first, 0, 0, 0, 0, last], "host": format!("192.0.2.{host}")});
            json!({"address": "10.99.9.9", "names": [], "location": location})
        };
        let configuration = json!({
            "format": 1, "revision": 1, "network": "ov", "block": "10.99.1.0/24",
            "device": {"vni": 1, "port": 1, "mtu": 1450},
            "peers": [peer(2, false), peer(3, false), peer(4, true)],
            "members": [
                // On this node, on a peer, and on one that is down.
                member(2, 1, 1), member(2, 2, 2), member(2, 4, 4),
                // An address on two peers, a multicast address, and the flood list's.
                member(2, 5, 2), member(2, 5, 3), member(1, 6, 2), member(0, 0, 2),
                // From a manager of the previous release.
                {"address": "10.99.2.9", "names": []},
            ],
        });
        let configuration = serde_json::from_value(configuration).expect("a configuration");
        let entries = destinations(&configuration).into_iter();
        let expected = [
            (FLOOD, 2),
            (FLOOD, 3),
            ([2, 0, 0, 0, 0, 2], 2),
            ([2, 0x42, 10, 99, 2, 254], 2),
            ([2, 0x42, 10, 99, 3, 254], 3),
        ];
        let entries: Vec<_> = entries.map(|(mac, host)| (mac, host.octets()[3])).collect();
        assert_eq!(entries, expected);
    }
}
