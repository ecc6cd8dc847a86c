//! Decides which node may send and receive a packet.
//!
//! **Invariant**: a packet passes only between the owners of its two addresses, and only within one network.

use std::cmp::Reverse;
use std::net::Ipv4Addr;

use flotilla_protocol::Subnet;
use flotilla_protocol::tunnel::Configuration;
use ring::digest::{SHA256, digest};

/// A hash of a node's name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeId(pub(crate) u64);

impl NodeId {
    pub(crate) fn of(name: &str) -> Self {
        let hash = digest(&SHA256, name.as_bytes());
        let prefix = hash.as_ref().first_chunk().expect("a hash has 32 bytes");
        Self(u64::from_be_bytes(*prefix))
    }
}

/// The owners of all addresses.
#[derive(Default)]
pub(crate) struct Policy {
    own: NodeId,
    /// Sorted, without overlaps.
    ranges: Vec<Range>,
}

/// The addresses from `start` up to the next range.
struct Range {
    start: u32,
    owner: Option<(Subnet, NodeId)>,
}

impl Policy {
    pub(crate) fn new(configuration: &Configuration) -> Self {
        let mut blocks = Vec::new();
        let mut starts = Vec::new();
        for network in &configuration.networks {
            for (block, name) in &network.owners {
                if network.subnet.contains(block.first()) && network.subnet.contains(block.last()) {
                    let span = block.first().to_bits()..=block.last().to_bits();
                    starts.extend([*span.start(), span.end().wrapping_add(1)]);
                    blocks.push((span, (network.subnet, NodeId::of(name))));
                }
            }
        }
        starts.sort_unstable();
        starts.dedup();
        let unowned = |start| Range { start, owner: None };
        let mut ranges: Vec<_> = starts.into_iter().map(unowned).collect();
        // Smaller blocks overwrite larger ones.
        blocks.sort_by_key(|(span, _)| Reverse(span.end() - span.start()));
        for (span, owner) in blocks {
            let first = ranges.partition_point(|range| range.start < *span.start());
            let covered = ranges[first..]
                .iter_mut()
                .take_while(|it| span.contains(&it.start));
            covered.for_each(|range| range.owner = Some(owner));
        }
        Self {
            own: NodeId::of(&configuration.node),
            ranges,
        }
    }

    /// Returns the network and the peer for traffic between two addresses, or `None` if it is not allowed.
    pub(crate) fn between(&self, local: Ipv4Addr, remote: Ipv4Addr) -> Option<(Subnet, NodeId)> {
        let (network, peer) = self.owner(remote)?;
        (peer != self.own && self.owner(local)? == (network, self.own)).then_some((network, peer))
    }

    pub(crate) fn shares_network(&self, peer: NodeId) -> bool {
        self.ranges
            .iter()
            .filter_map(|range| range.owner)
            .any(|(_, owner)| owner == peer)
    }

    fn owner(&self, address: Ipv4Addr) -> Option<(Subnet, NodeId)> {
        let after = self
            .ranges
            .partition_point(|range| range.start <= address.to_bits());
        self.ranges[..after].last()?.owner
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn packets_pass_only_between_owners_in_one_network() {
        let networks = json!([
            {"subnet": "10.1.0.0/16", "owners": [
                ["10.1.2.7/32", "a"], ["10.1.1.0/24", "a"], ["10.1.2.0/24", "b"], ["10.1.1.9/32", "c"], ["10.9.0.0/24", "b"],
            ]},
            {"subnet": "10.2.0.0/16", "owners": [["10.2.1.0/24", "a"], ["10.2.2.0/24", "c"]]},
        ]);
        let configuration = json!({"node": "a", "port": 1, "peers": {}, "networks": networks});
        let policy = Policy::new(&serde_json::from_value(configuration).unwrap());
        for (local, remote, expected) in [
            ("10.1.1.2", "10.1.2.0", Some("b")),
            ("10.1.1.2", "10.1.2.255", Some("b")),
            ("10.2.1.2", "10.2.2.2", Some("c")),
            // Static addresses that have moved.
            ("10.1.1.2", "10.1.1.9", Some("c")),
            ("10.1.2.7", "10.1.2.8", Some("b")),
            ("10.1.1.2", "10.1.2.7", None),
            ("10.1.1.9", "10.1.2.2", None),
            // Another network, no owner, and a block outside its subnet.
            ("10.1.1.2", "10.2.2.2", None),
            ("10.1.1.2", "10.1.3.0", None),
            ("10.1.1.2", "10.9.0.1", None),
            ("10.1.1.2", "0.0.0.0", None),
        ] {
            let found = policy.between(local.parse().unwrap(), remote.parse().unwrap());
            assert_eq!(
                found.map(|(_, peer)| peer),
                expected.map(NodeId::of),
                "{local} and {remote}"
            );
        }
    }
}
