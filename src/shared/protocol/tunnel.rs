//! The configuration and status of the tunnel: the [agent](crate::agent) that carries all encrypted overlay networks of
//! a node over WireGuard.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::Subnet;
use crate::agent::{Keys, Partial, PublicKey};

/// The UDP port between hosts.
pub const PORT: u16 = 4794;
/// The default MTU: 1500 minus 60 bytes of encapsulation.
pub const DEFAULT_MTU: u32 = 1440;
/// The directory that the tunnel shares with the switches of encrypted networks, for its unix socket.
pub const DIRECTORY: &str = "/run/tunnel";
/// The kernel parameters of an encrypted network's switch.
pub const SWITCH_SYSCTLS: &[(&str, &str)] = &[("net.ipv4.ip_forward", "0")];
/// The capabilities that such a switch has beyond those of a plain one.
pub const SWITCH_CAPABILITIES: &[&str] = &["MKNOD"];
/// The capabilities of the tunnel.
pub const CAPABILITIES: &[&str] = &["DAC_OVERRIDE"];

/// The end of each message about something that encryption lacks.
pub const WITHOUT_ENCRYPTION: &str = "or, on a network that you trust, run `flotilla settings encryption=off` and recreate the networks and containers";

/// The desired state of a tunnel.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// This node's name.
    pub node: String,
    /// The UDP port, the same on all hosts.
    pub port: u16,
    /// The other nodes with a tunnel, by name.
    pub peers: BTreeMap<String, Peer>,
    /// The encrypted networks of this node.
    pub networks: Vec<Network>,
    /// If this is the current key and there is no next one, the tunnel generates a next one.
    pub expired_key: Option<PublicKey>,
    /// If this is the next key, it becomes the current one. All peers accept it.
    pub accepted_key: Option<PublicKey>,
}

impl Partial for Configuration {
    fn is_complete(&self) -> bool {
        self.networks.iter().all(|it| it.unobserved.is_empty())
    }

    fn fill_from(&mut self, previous: &Self) {
        for network in &mut self.networks {
            let before = previous
                .networks
                .iter()
                .filter(|it| it.subnet == network.subnet);
            for (addresses, node) in before.flat_map(|it| &it.owners) {
                if network.unobserved.contains(node)
                    && network.owners.iter().all(|(it, _)| it != addresses)
                {
                    network.owners.push((*addresses, node.clone()));
                }
            }
        }
    }
}

/// Another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The address of its host. Behind NAT, its packets come from another address or port.
    pub address: Ipv4Addr,
    /// Its public keys.
    pub keys: Keys,
}

/// An encrypted network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Its subnet, which overlaps no other.
    pub subnet: Subnet,
    /// The blocks and single addresses in use, each with the name of its node. The longest prefix wins.
    pub owners: Vec<(Subnet, String)>,
    /// The nodes whose single addresses the leader does not know.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unobserved: BTreeSet<String>,
}

/// The part of a switch's configuration that makes its network encrypted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    /// The network's subnet, which identifies it to the tunnel.
    pub subnet: Subnet,
}

/// The status of a tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Its public keys. The private ones are saved before these are reported.
    pub keys: Keys,
    /// Why it carries no traffic, such as a port that is in use.
    pub problem: Option<String>,
    /// The links to its peers, by name.
    pub peers: BTreeMap<String, Link>,
}

/// The link to a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Its state.
    pub state: LinkState,
    /// The address to which packets are sent.
    pub endpoint: SocketAddr,
    /// The largest packet of a container that fits the path, once it is measured.
    pub mtu: Option<u32>,
    /// The node that relays the encrypted packets, if there is no direct path.
    pub relay: Option<String>,
}

/// The state of a link over the last few seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkState {
    /// Packets pass in both directions.
    Established,
    /// Nothing arrives from the peer.
    Silent,
    /// Authentic packets arrive, but the peer does not get the responses.
    OneWay,
    /// Handshakes arrive from the peer's address, but fail authentication.
    Rejected,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes store this, so every later version must read it.
    const STORED: &str = r#"{"node":"a","port":4794,"expired_key":null,"accepted_key":null,
        "peers":{"b":{"address":"10.0.0.2","keys":{"current":"0101010101010101010101010101010101010101010101010101010101010101"}}},
        "networks":[{"subnet":"10.1.0.0/16","owners":[["10.1.0.7/32","b"],["10.1.0.8/32","b"],["10.1.0.9/32","c"]]}]}"#;

    #[test]
    fn an_unobserved_node_keeps_the_stored_addresses_that_have_not_moved() {
        let previous: Configuration = serde_json::from_str(STORED).unwrap();
        let before = &previous.networks[0].owners;
        let mut new = previous.clone();
        let moved = (before[0].0, "a".to_owned());
        new.networks[0].owners = vec![moved.clone()];
        new.networks[0].unobserved.insert("b".to_owned());
        new.fill_from(&previous);
        assert_eq!(new.networks[0].owners, [moved, before[1].clone()]);
    }
}
