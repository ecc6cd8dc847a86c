//! Published ports, and the rule for when two of them conflict.

use std::fmt;
use std::net::IpAddr;

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// A transport protocol.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[serde(rename_all = "snake_case")]
#[display(rename_all = "lowercase")]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

impl Protocol {
    /// Reads a transport's name, as Docker writes it.
    pub fn read(text: &str) -> Option<Self> {
        match text {
            "tcp" => Some(Self::Tcp),
            "udp" => Some(Self::Udp),
            "sctp" => Some(Self::Sctp),
            _ => None,
        }
    }
}

/// A host port that is forwarded to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PublishedPort {
    /// The protocol.
    pub protocol: Protocol,
    /// The host's address that it is bound to. `None` means all addresses.
    pub address: Option<IpAddr>,
    /// The number, never 0: a free port is chosen before the reservation.
    pub number: u16,
}

impl PublishedPort {
    /// Creates a port on all addresses. `None` if there is no such transport.
    pub fn on_all(protocol: &str, number: u16) -> Option<Self> {
        Some(Self {
            protocol: Protocol::read(protocol)?,
            address: None,
            number,
        })
    }

    /// Returns true if one host cannot listen on both: same transport, same number, and overlapping addresses. `0.0.0.0`
    /// overlaps every IPv4 address, `::` every IPv6 address, and `None` all addresses.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.protocol == other.protocol
            && self.number == other.number
            && addresses_overlap(self.address, other.address)
    }
}

fn addresses_overlap(one: Option<IpAddr>, other: Option<IpAddr>) -> bool {
    let (Some(one), Some(other)) = (one, other) else {
        return true;
    };
    one.is_ipv4() == other.is_ipv4()
        && (one == other || one.is_unspecified() || other.is_unspecified())
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(IpAddr::V4(address)) => write!(f, "{address}:{}", self.number),
            Some(IpAddr::V6(address)) => write!(f, "[{address}]:{}", self.number),
            None => write!(f, "{}", self.number),
        }?;
        write!(f, "/{}", self.protocol)
    }
}

/// A published port of a placement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortClaim {
    /// The port of the host.
    pub port: PublishedPort,
    /// The target port in the container.
    pub container_port: u16,
    /// The source of the number.
    pub origin: PortOrigin,
    /// The group whose containers share this ingress port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The ingress port that leads here, if another replica held that number on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub substitutes: Option<u16>,
}

/// The source of a port's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PortOrigin {
    /// Chosen by the user. Held while the container runs, as on an engine.
    #[serde(rename = "asked")]
    Requested,
    /// Chosen by the cluster. Unique in the cluster, and kept until the container is removed.
    Chosen,
    /// Chosen by the cluster for the ingress to reach a task. Held while the task runs, and never given to another service
    /// while a node may have a route to it.
    Task,
    /// Like `Task`, for a container with ingress labels. Unique in the cluster, and kept until the container is removed.
    Backend,
    /// Chosen by the user while another container of the node held it. Not held: the engine decides when this container
    /// starts.
    Waiting,
    /// Exposed by a container on its host's network, which may listen there. Other containers avoid the port while this
    /// one runs, but none is rejected because of it.
    Exposed,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_conflict_on_overlapping_addresses() {
        let port = |text: &str| {
            let (address, number) = text.rsplit_once(' ').expect("address and number");
            let (number, protocol) = match number.strip_suffix('u') {
                Some(number) => (number, Protocol::Udp),
                None => (number, Protocol::Tcp),
            };
            PublishedPort {
                protocol,
                address: (address != "*").then(|| address.parse().expect("address")),
                number: number.parse().expect("number"),
            }
        };
        let check = |one, other, overlap| {
            assert_eq!(
                port(one).overlaps(&port(other)),
                overlap,
                "{one} and {other}"
            );
            assert_eq!(
                port(other).overlaps(&port(one)),
                overlap,
                "{other} and {one}"
            );
        };
        check("* 80", "* 80", true);
        check("* 80", "* 81", false);
        check("* 80", "* 80u", false);
        check("* 80", "127.0.0.1 80", true);
        check("* 80", "::1 80", true);
        check("0.0.0.0 80", "127.0.0.1 80", true);
        check("0.0.0.0 80", "::1 80", false);
        check("0.0.0.0 80", ":: 80", false);
        check(":: 80", "::1 80", true);
        check("127.0.0.1 80", "127.0.0.2 80", false);
        check("127.0.0.1 80", "127.0.0.1 80", true);
    }
}
