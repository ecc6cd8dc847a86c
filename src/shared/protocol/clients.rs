//! The DNS settings that let a switch act as a container's only resolver: the container's networks, their names, and
//! its upstream servers.
//!
//! **Invariant**: a client resolves names only in the networks that it is connected to.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::{NetworkMember, Subnet, VirtualAddress};

/// The DNS part of a configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolution {
    /// The running containers of the network on this node.
    #[serde(default)]
    pub clients: Vec<Client>,
    /// The other networks of these containers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<Zone>,
}

/// The names of one overlay network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zone {
    /// The network's name.
    pub network: String,
    /// Its running containers, on all nodes.
    #[serde(default)]
    pub members: Vec<NetworkMember>,
    /// Its services with a virtual IP.
    #[serde(default)]
    pub virtual_addresses: Vec<VirtualAddress>,
    /// Its addresses.
    pub subnet: Subnet,
}

/// A container that sends queries to the switch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// Its address in the switch's network.
    pub address: Ipv4Addr,
    /// The networks whose names it resolves. If several have a name, the first one wins.
    pub networks: Vec<String>,
    /// Where its queries for other names go.
    pub upstream: Upstream,
    /// What happens to an unknown name without a dot.
    #[serde(default)]
    pub single_labels: SingleLabels,
}

/// Where queries for names outside of the cluster go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Upstream {
    /// To the host's name servers, through the engine's embedded server in the switch's container.
    Host,
    /// To these servers, in order.
    Servers(Vec<Ipv4Addr>),
    /// Nowhere. The response is REFUSED, so the sender tries its next server, if it has one.
    Refuse,
}

/// How an unknown name without a dot is handled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SingleLabels {
    /// Like any other name.
    #[default]
    Forward,
    /// Address queries get an empty response, so that the client tries its search domains. An engine does the same for a
    /// container with an `ndots` option.
    Empty,
    /// The response is REFUSED, because the sender's next server may know the name.
    Refuse,
}
