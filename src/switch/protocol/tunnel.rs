//! The configuration and status of the tunnel: the [agent](crate::agent) that carries all encrypted overlay networks of
//! a node over WireGuard.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::Subnet;
use crate::agent::{Keys, PublicKey};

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
