//! Finds the addresses that an outdated configuration assigns to the wrong container.
//!
//! A switch gets no configuration while its engine hangs, and engines reuse addresses at once. So each switch tells its peers
//! who has the addresses of its own block.
//!
//! **Invariant**: a peer can only remove a destination, and only if its configuration is newer.

use std::net::Ipv4Addr;

use crate::configuration::NetworkMember;
use crate::{Configuration, Subnet};

/// The end of an address, and a hash of its container's identity.
type Entry = [u8; 4];

/// The revision and the entries of a switch's own block, as sent to its peers.
#[must_use]
pub fn encode(configuration: &Configuration) -> Vec<u8> {
    // The first configuration of a large network lacks its members, and must not look newer than any other.
    let is_complete = !configuration.members.is_empty();
    let revision = if is_complete {
        configuration.revision
    } else {
        0
    };
    let mut table = revision.to_be_bytes().to_vec();
    for member in &configuration.members {
        if configuration.block.contains(member.address) {
            table.extend(entry(member));
        }
    }
    table
}

/// Returns the addresses of the members that a peer's table no longer has.
#[must_use]
pub fn outdated(configuration: &Configuration, block: Subnet, table: &[u8]) -> Vec<Ipv4Addr> {
    let Some((revision, entries)) = table.split_first_chunk() else {
        return Vec::new();
    };
    let mut gone = Vec::new();
    if u64::from_be_bytes(*revision) > configuration.revision {
        for member in &configuration.members {
            if block.contains(member.address) && !entries.as_chunks().0.contains(&entry(member)) {
                gone.push(member.address);
            }
        }
    }
    gone
}

/// Removes addresses from the names and the services of a configuration.
pub fn remove(configuration: &mut Configuration, gone: &[Ipv4Addr]) {
    (configuration.members).retain(|it| !gone.contains(&it.address));
    for service in &mut configuration.virtual_addresses {
        for tier in [&mut service.members, &mut service.fallbacks] {
            tier.retain(|it| !gone.contains(it));
        }
    }
}

/// Returns the short ID among a member's names. The first name is the container's, which a deploy changes while it serves.
pub(crate) fn identity(member: &NetworkMember) -> &str {
    let is_short_id =
        |name: &&String| name.len() == 12 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let short_id = member.names.iter().skip(1).find(is_short_id);
    short_id.or(member.names.first()).map_or("", String::as_str)
}

fn entry(member: &NetworkMember) -> Entry {
    let step = |hash: u16, byte| hash.wrapping_mul(251).wrapping_add(u16::from(byte));
    let [.., third, fourth] = member.address.octets();
    let [high, low] = identity(member).bytes().fold(0, step).to_be_bytes();
    [third, fourth, high, low]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A node with the block 10.99.`node`.0/24. These containers are on node 2, and the first one serves `shop`.
    /// Spaces separate the names of a container.
    fn configuration(node: u8, revision: u64, names: &[&str]) -> Configuration {
        let members = names.iter().zip(2..);
        let members = members
            .map(|(name, last)| json!({"address": format!("10.99.2.{last}"), "names": Vec::from_iter(name.split(' '))}));
        let configuration = json!({
            "format": 1, "revision": revision, "network": "ov", "block": format!("10.99.{node}.0/24"),
            "device": {"vni": 1, "port": 1, "mtu": 1450}, "members": Vec::from_iter(members),
            "virtual_addresses": [{"address": "10.99.0.2", "names": ["shop"], "members": ["10.99.2.2"]}],
        });
        serde_json::from_value(configuration).expect("a configuration")
    }

    #[test]
    fn only_a_newer_peer_removes_an_address_that_has_changed_hands() {
        for (revision, names, expected) in [
            (6, &["shop.1", "db"][..], (2, 1)),
            (6, &["admin.1", "db"], (1, 0)),
            (6, &["shop.1"], (1, 1)),
            (5, &["admin.1"], (2, 1)),
            (6, &[], (2, 1)),
        ] {
            let mut own = configuration(1, 5, &["shop.1", "db"]);
            let peer = configuration(2, revision, names);
            let gone = outdated(&own, peer.block, &encode(&peer));
            remove(&mut own, &gone);
            let left = (own.members.len(), own.virtual_addresses[0].members.len());
            assert_eq!(left, expected, "{revision} {names:?}");
        }
    }

    #[test]
    fn a_renamed_container_keeps_its_address() {
        let own = configuration(1, 5, &["shop-web-1 web 0123456789ab"]);
        let gone = |names| {
            let peer = configuration(2, 6, &[names]);
            outdated(&own, peer.block, &encode(&peer)).len()
        };
        assert_eq!(gone("old_shop-web-1 shop-web-1 web 0123456789ab"), 0);
        assert_eq!(gone("shop-web-1 web ba9876543210"), 1);
    }
}
