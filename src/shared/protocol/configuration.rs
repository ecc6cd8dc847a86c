//! The messages between a manager and a switch: one JSON value per line, on the container's standard input and output.
//! A manager sends an empty line first, because its predecessor may have disconnected mid-line.
//!
//! Managers and switches may run different versions. Unknown fields are ignored, and fields that the previous release
//! lacks need a default. Increment [`FORMAT`] only if its switches must reject a configuration.
//!
//! **Invariant**: a [`Configuration`] is self-contained and replaces the previous one.

use std::fmt;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::agent::Partial;
use crate::tunnel::Encryption;
use crate::{Resolution, Subnet};

/// The format of a plain network's [`Configuration`].
pub const FORMAT: u32 = 1;
/// The format of an encrypted network's, and the newest.
pub const ENCRYPTED_FORMAT: u32 = 2;
/// The environment variable that holds the initial configuration.
pub const VARIABLE: &str = "FLOTILLA_SWITCH";
/// The maximum number of guest and departed addresses. The kernel's classifier holds about 2,000 rules.
pub const MAX_SINGLE_ADDRESSES: usize = 400;

/// The desired state of a switch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The format version.
    pub format: u32,
    /// Increases with each change. A switch ignores revisions older than its current one, which fences off a deposed
    /// leader.
    pub revision: u64,
    /// The network's name. Containers resolve as `NAME` and as `NAME.NETWORK`.
    pub network: String,
    /// The node's block of the network's subnet. It also determines the switch's address.
    pub block: Subnet,
    /// The VXLAN settings.
    pub device: Device,
    /// The address of this node's host, as its peers know it. They accept packets only from there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<Ipv4Addr>,
    /// The other nodes of the network.
    #[serde(default)]
    pub peers: Vec<Peer>,
    /// The blocks of nodes that have left the cluster. Their frames are dropped, since their containers may still be
    /// running.
    #[serde(default)]
    pub former: Vec<Subnet>,
    /// Addresses of local containers that lie outside the node's block.
    #[serde(default)]
    pub guests: Vec<Ipv4Addr>,
    /// Addresses in the node's block that belong to containers on other nodes.
    #[serde(default)]
    pub departed: Vec<Ipv4Addr>,
    /// The network's running containers, on all nodes.
    #[serde(default)]
    pub members: Vec<NetworkMember>,
    /// Addresses of containers with custom name servers. Used only for containers missing from [`Self::resolution`].
    #[serde(default)]
    pub own_servers: Vec<Ipv4Addr>,
    /// For an internal network, the addresses of containers with external access through another network. Only they
    /// resolve external names. Used like [`Self::own_servers`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "with_way_out")]
    pub with_egress: Option<Vec<Ipv4Addr>>,
    /// The block from which virtual IPs are allocated. Every switch serves them for its own node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_block: Option<Subnet>,
    /// The services with a virtual IP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub virtual_addresses: Vec<VirtualAddress>,
    /// How to resolve names for each container of this node. `None` for a switch that no manager updates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolution: Option<Resolution>,
    /// Set for an encrypted network, which uses the node's tunnel instead of VXLAN.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
}

impl Configuration {
    /// Returns an error if this version of the switch cannot apply the configuration.
    pub fn check(&self) -> Result<(), Unsupported> {
        if self.format > ENCRYPTED_FORMAT {
            return Err(Unsupported::Format(self.format));
        }
        let singles = self.guests.len() + self.departed.len();
        if singles > MAX_SINGLE_ADDRESSES {
            return Err(Unsupported::SingleAddresses(singles));
        }
        Ok(())
    }
}

impl Partial for Configuration {
    fn is_complete(&self) -> bool {
        true
    }

    fn fill_from(&mut self, _: &Self) {}
}

/// The reason why a switch cannot apply a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    /// Its format is newer than the switch.
    #[error(
        "the configuration has format {0}, but this switch supports {ENCRYPTED_FORMAT}: recreate the switch"
    )]
    Format(u32),
    /// It has this many guest and departed addresses.
    #[error(
        "{0} addresses are outside their node's block; the limit per switch is {MAX_SINGLE_ADDRESSES}"
    )]
    SingleAddresses(usize),
    /// It is plain, but the switch's is encrypted.
    #[error("encryption cannot be turned off: recreate the switch")]
    EncryptionRemoved,
}

/// The settings of the VXLAN device, identical on all nodes of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
// Switches of version 0.4.0 require `"mode": "host"`. This writes it, and never reads it.
#[serde(tag = "mode", rename = "host")]
pub struct Device {
    /// The VXLAN network identifier, below 2²⁴.
    pub vni: u32,
    /// The UDP port on which the hosts receive.
    pub port: u16,
    /// The containers' MTU in bytes: 50 less than the path MTU between the hosts.
    pub mtu: u32,
}

/// Another node of the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The node's name.
    pub name: String,
    /// The address of its host.
    pub address: Ipv4Addr,
    /// Its block of the subnet.
    pub block: Subnet,
    /// Whether the cluster considers the node lost. Traffic to and from it is dropped, because containers that still
    /// run there may have been rescheduled.
    #[serde(default)]
    pub down: bool,
}

/// A running container of the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkMember {
    /// Its address.
    pub address: Ipv4Addr,
    /// The container's name, followed by its aliases. Members may share aliases.
    pub names: Vec<String>,
    /// False if the container has a health check and is not healthy.
    #[serde(default = "healthy", skip_serializing_if = "is_true")]
    pub healthy: bool,
    /// Where its frames go in a plain network. Without this, they go to all peers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<Location>,
}

/// A container's MAC address and its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// The MAC address.
    pub mac: [u8; 6],
    /// The [address of its node](Peer::address).
    pub host: Ipv4Addr,
}

/// A service's virtual IP. New connections are balanced across its members; established ones keep their backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VirtualAddress {
    /// The virtual IP, within [`Configuration::service_block`].
    pub address: Ipv4Addr,
    /// The service's name and aliases. `NAME` resolves to the virtual IP, and `tasks.NAME` to the members.
    pub names: Vec<String>,
    /// Addresses of the backends that accept new connections, on all nodes.
    pub members: Vec<Ipv4Addr>,
    /// Addresses of the backends that get new connections if the hosts of all members are silent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fallbacks: Vec<Ipv4Addr>,
    /// True if the service's own containers resolve its names to themselves and the members, as they would on one engine. They
    /// may bind to that address, or look for their peers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_others: bool,
}

const fn healthy() -> bool {
    true
}

const fn is_true(value: &bool) -> bool {
    *value
}

/// A request from a manager to a switch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SwitchRequest {
    /// Applies a configuration.
    Configure(Box<Configuration>),
    /// Requests the status: one [`Report::Path`] per peer, then any [`Report::Problem`], and finally [`Report::State`].
    Report,
}

/// A message from a switch to a manager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Report {
    /// The active configuration. It ends the status, which a switch sends after each request and each change.
    State {
        /// Its revision.
        revision: u64,
        /// False while the data plane is not set up. [`Report::Problem`] gives the reason.
        connected: bool,
        /// True if the switch can create the TUN device of an encrypted network. One of version 0.4.0 cannot change to it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        can_encrypt: bool,
    },
    /// An error.
    #[serde(rename = "trouble")]
    Problem {
        /// The machine-readable cause.
        #[serde(rename = "trouble")]
        problem: Problem,
        /// The human-readable description.
        message: String,
    },
    /// The path to a peer.
    Path(Path),
}

/// The kind of error that a switch reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Problem {
    /// This VNI is already in use on the host. The switch retries until it is assigned another one.
    VniInUse(u32),
    /// The engine denies containers access to the host's network namespace.
    #[serde(rename = "host_is_closed")]
    HostNamespaceDenied,
    /// The last line was not a valid request and was ignored.
    #[serde(rename = "bad_order")]
    BadRequest,
    /// Any other error. The switch keeps retrying.
    Other,
}

/// The network path to another node, as measured by recent probes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Path {
    /// The other node's name.
    pub peer: String,
    /// The overall condition.
    pub condition: Condition,
    /// The percentage of recent probes that were lost.
    pub loss_percent: u8,
    /// The median round-trip time, if any probe was answered.
    pub round_trip_micros: Option<u64>,
    /// Whether the peer's probes arrive here. Together with the peer's report, this shows which direction is blocked.
    #[serde(default)]
    pub hears: bool,
    /// The time since the last probe or reply from the other node arrived, if any has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_millis: Option<u64>,
}

/// The condition of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// Not measured yet.
    Unknown,
    /// Probes of all sizes are answered.
    Good,
    /// Some probes are lost.
    Lossy,
    /// Small probes are answered but MTU-sized ones are not: the path MTU is too low.
    SmallOnly,
    /// No probes are answered.
    Silent,
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "unknown",
            Self::Good => "good",
            Self::Lossy => "lossy",
            Self::SmallOnly => "small packets only",
            Self::Silent => "silent",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINIMAL: &str = r#"{"configure":{"format":1,"revision":7,"network":"ov","block":"10.99.1.0/24",
        "device":{"vni":99,"port":4793,"mtu":1450},"members":[{"address":"10.99.1.2","names":["web"]}],
        "later":true}}"#;

    fn minimal() -> Configuration {
        match serde_json::from_str(MINIMAL).expect("an order") {
            SwitchRequest::Configure(configuration) => *configuration,
            SwitchRequest::Report => panic!("unexpected request"),
        }
    }

    #[test]
    fn missing_fields_default_and_unknown_fields_are_ignored() {
        let configuration = minimal();
        assert!(configuration.peers.is_empty());
        assert!(configuration.members[0].healthy);
        assert_eq!(configuration.check(), Ok(()));
    }

    #[test]
    fn newer_or_oversized_configuration_is_rejected() {
        let newer = Configuration {
            format: ENCRYPTED_FORMAT + 1,
            ..minimal()
        };
        assert!(newer.check().is_err());
        let large = Configuration {
            guests: vec![Ipv4Addr::LOCALHOST; MAX_SINGLE_ADDRESSES + 1],
            ..minimal()
        };
        assert!(large.check().is_err());
    }

    #[test]
    fn wire_format_is_stable() {
        let check = |report: Report, expected: &str| {
            assert_eq!(serde_json::to_string(&report).expect("JSON"), expected);
        };
        check(
            Report::State {
                revision: 7,
                connected: true,
                can_encrypt: false,
            },
            r#"{"state":{"revision":7,"connected":true}}"#,
        );
        check(
            Report::Path(Path {
                peer: "beta".to_owned(),
                condition: Condition::SmallOnly,
                loss_percent: 50,
                round_trip_micros: Some(210),
                hears: true,
                silent_millis: None,
            }),
            r#"{"path":{"peer":"beta","condition":"small_only","loss_percent":50,"round_trip_micros":210,"hears":true}}"#,
        );
        let request = serde_json::to_string(&SwitchRequest::Report).expect("JSON");
        assert_eq!(request, r#""report""#);
        let device = r#"{"mode":"host","vni":99,"port":4793,"mtu":1450}"#;
        let read: Device = serde_json::from_str(device).expect("a device");
        assert_eq!(serde_json::to_string(&read).expect("JSON"), device);
    }
}
