//! What a manager tells a switch, and what the switch says: one JSON value a line, over the standard input and output of
//! its container. A manager begins with an empty line, since the one before it may have gone in the midst of a line.
//!
//! Managers and switches may be of different versions. Unknown fields are ignored, new ones need a default. [`FORMAT`] rises
//! only if an older switch must not act on a configuration.
//!
//! **Invariant**: a [`Configuration`] is complete. A switch needs nothing else, and forgets the one before.

use std::fmt;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::{Resolution, Subnet};

/// The newest format of [`Configuration`] that this version understands.
pub const FORMAT: u32 = 1;
/// The environment variable with the first configuration.
pub const VARIABLE: &str = "FLOTILLA_SWITCH";
/// The largest number of addresses outside its node's block that a switch takes: the kernel's filter has room for some
/// 2,000 rules.
pub const MAX_SINGLE_ADDRESSES: usize = 400;

/// All that a switch has to know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The format of this value.
    pub format: u32,
    /// Rises with each change. A switch ignores a configuration with a lower revision than the one it has, so that a
    /// manager that no longer leads does no harm.
    pub revision: u64,
    /// The network's name. Containers are known as `NAME` and as `NAME.NETWORK`.
    pub network: String,
    /// The node's block of the network's subnet. It also says the switch's own address.
    pub block: Subnet,
    /// The device between the nodes.
    pub device: Device,
    /// The other nodes of the network.
    #[serde(default)]
    pub peers: Vec<Peer>,
    /// The blocks of nodes that have left the cluster. Frames from there reach no container, though what ran there may run still.
    #[serde(default)]
    pub former: Vec<Subnet>,
    /// Addresses outside the node's block that its containers have.
    #[serde(default)]
    pub guests: Vec<Ipv4Addr>,
    /// Addresses of the node's block that containers of other nodes have.
    #[serde(default)]
    pub departed: Vec<Ipv4Addr>,
    /// The containers of the network that run, on all nodes.
    #[serde(default)]
    pub members: Vec<Member>,
    /// Addresses of containers with name servers of their own. Used only for containers that [`Self::resolution`] lacks, and
    /// by switches that do not know that field.
    #[serde(default)]
    pub own_servers: Vec<Ipv4Addr>,
    /// Set for an internal network: the addresses of containers that reach the outside through another network. Only they resolve
    /// external names. Used like [`Self::own_servers`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub with_way_out: Option<Vec<Ipv4Addr>>,
    /// The block of the network's subnet that the addresses of services are in. Each node's switch answers for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_block: Option<Subnet>,
    /// The services with an address of their own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub virtual_addresses: Vec<VirtualAddress>,
    /// How to resolve names for each container of this node. An older manager does not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolution: Option<Resolution>,
}

impl Configuration {
    /// The reason why a switch must not act on this configuration, if there is one.
    pub fn check(&self) -> Result<(), String> {
        if self.format > FORMAT {
            return Err(format!(
                "the configuration has format {}, and this switch knows {FORMAT}: make the switch anew",
                self.format
            ));
        }
        let singles = self.guests.len() + self.departed.len();
        if singles > MAX_SINGLE_ADDRESSES {
            return Err(format!(
                "{singles} addresses are not in the block of their node, and a switch takes {MAX_SINGLE_ADDRESSES}"
            ));
        }
        Ok(())
    }
}

/// The VXLAN device. Equal on all nodes of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// The network's number on the wire, below 2²⁴. Frames of other numbers are not received.
    pub vni: u32,
    /// The UDP port, for both directions.
    pub port: u16,
    /// The largest packet of a container, in bytes: 50 less than the hosts can send to each other.
    pub mtu: u32,
    /// Where the UDP socket is. Switches of earlier releases require this field.
    pub mode: Mode,
}

/// Where a switch has its UDP socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// In the host's network namespace.
    Host,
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
    /// True if the cluster has given the node up. Nothing is sent to it, and frames from it reach no container: what runs
    /// there still may have been started elsewhere.
    #[serde(default)]
    pub down: bool,
}

/// A running container of the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its address.
    pub address: Ipv4Addr,
    /// Its names, the container's own first, then aliases. Members may share aliases.
    pub names: Vec<String>,
    /// False if it has a health check that does not pass.
    #[serde(default = "healthy", skip_serializing_if = "is_true")]
    pub healthy: bool,
}

/// A service of the network with an address of its own. New connections to it are spread over its members, and connections that
/// exist stay where they are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VirtualAddress {
    /// The address, one of [`Configuration::service_block`].
    pub address: Ipv4Addr,
    /// The service's name and its aliases. Each means this address, and with `tasks.` before it those of the members.
    pub names: Vec<String>,
    /// Addresses of the containers that take new connections, on all nodes.
    pub members: Vec<Ipv4Addr>,
}

const fn healthy() -> bool {
    true
}

const fn is_true(value: &bool) -> bool {
    *value
}

/// A line to a switch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// Act on this configuration.
    Configure(Box<Configuration>),
    /// Say how things are: one [`Report::Path`] for each peer, [`Report::Trouble`] if there is any, and [`Report::State`] as the end.
    Report,
}

/// A line from a switch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Report {
    /// The configuration in force. Said when it changes.
    State {
        /// Its revision.
        revision: u64,
        /// False while the kernel does not carry the network. [`Report::Trouble`] says why.
        connected: bool,
    },
    /// Something does not work.
    Trouble {
        /// What a manager can act on.
        trouble: Trouble,
        /// The same for people.
        message: String,
    },
    /// The way to a peer. Said when its condition changes.
    Path(Path),
}

/// What is wrong with a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trouble {
    /// Something else on the host uses this number on the wire. The switch goes on trying until it is given another one.
    VniInUse(u32),
    /// The engine keeps containers out of the host's network.
    HostIsClosed,
    /// The last line was no valid order, and had no effect.
    BadOrder,
    /// Anything else. The switch goes on trying.
    Other,
}

/// The way from one node to another, as the last probes found it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Path {
    /// The other node's name.
    pub peer: String,
    /// The condition in a word.
    pub condition: Condition,
    /// Lost probes of the last ones, in percent.
    pub loss_percent: u8,
    /// The median round trip, if there is one.
    pub round_trip_micros: Option<u64>,
    /// True if the other node's own probes arrive here. With what that node says, it tells which direction is closed.
    #[serde(default)]
    pub hears: bool,
    /// The time since the last probe or reply from the other node arrived, if any has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_millis: Option<u64>,
}

/// The condition of a way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// Not measured yet.
    Unknown,
    /// Probes of all sizes come back.
    Good,
    /// Some are lost.
    Lossy,
    /// Small probes come back, and none as large as the MTU allows: some link between the hosts takes less.
    SmallOnly,
    /// None comes back.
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

    const LEAST: &str = r#"{"configure":{"format":1,"revision":7,"network":"ov","block":"10.99.1.0/24",
        "device":{"vni":99,"port":4793,"mtu":1450,"mode":"host"},"members":[{"address":"10.99.1.2","names":["web"]}],
        "later":true}}"#;

    fn least() -> Configuration {
        match serde_json::from_str(LEAST).expect("an order") {
            Order::Configure(configuration) => *configuration,
            Order::Report => panic!("another order"),
        }
    }

    #[test]
    fn what_is_missing_has_a_default_and_what_is_unknown_does_no_harm() {
        let configuration = least();
        assert!(configuration.peers.is_empty());
        assert!(configuration.members[0].healthy);
        assert_eq!(configuration.check(), Ok(()));
    }

    #[test]
    fn a_configuration_that_is_too_new_or_too_large_is_refused() {
        let newer = Configuration {
            format: FORMAT + 1,
            ..least()
        };
        assert!(newer.check().is_err());
        let large = Configuration {
            guests: vec![Ipv4Addr::LOCALHOST; MAX_SINGLE_ADDRESSES + 1],
            ..least()
        };
        assert!(large.check().is_err());
    }

    #[test]
    fn lines_have_a_fixed_form() {
        let check = |report: Report, expected: &str| {
            assert_eq!(serde_json::to_string(&report).expect("JSON"), expected);
        };
        check(
            Report::State {
                revision: 7,
                connected: true,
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
        let order = serde_json::to_string(&Order::Report).expect("JSON");
        assert_eq!(order, r#""report""#);
    }
}
