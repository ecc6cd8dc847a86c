//! Connectivity checks of overlay networks.
//!
//! **Invariant**: nodes are identified by name throughout, so a response is self-contained.

use flotilla_protocol::configuration::Condition;
use serde::{Deserialize, Serialize};

/// Path of overlay networks. A GET checks all of them, a GET of `…/{network}` only one.
pub const NETWORKS: &str = "/flotilla/v1/networks";

/// The state of an overlay network, as reported by its switches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct NetworkCheck {
    /// The ID.
    #[serde(rename = "ID")]
    pub id: String,
    /// The name.
    pub name: String,
    /// The UDP port between its nodes.
    pub port: u16,
    /// The MTU of containers, in bytes.
    #[serde(rename = "MTU")]
    pub mtu: u32,
    /// The nodes with attached containers, sorted by name.
    pub nodes: Vec<NetworkNode>,
    /// The links between the nodes, in each direction.
    pub paths: Vec<NetworkPath>,
    /// Running containers that do not resolve the names of other hosts. Only the leader reports them.
    pub without_names: Vec<MemberWithoutNames>,
    /// The problems found.
    pub problems: Vec<NetworkProblem>,
}

/// A node of an overlay network, and its switch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct NetworkNode {
    /// The node's name.
    pub node: String,
    /// The address by which the other nodes reach it. Empty if none is known.
    pub address: String,
    /// The name of its switch's container. Empty if there is none.
    pub switch: String,
    /// The switch's condition.
    pub state: SwitchState,
    /// The switch's error message if it is not connected, or the reason why it could not be queried.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// The condition of a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum SwitchState {
    /// Running and forwarding traffic.
    Connected,
    /// Running, but the network is not set up in the host's kernel.
    NotConnected,
    /// Running, but not responding.
    Silent,
    /// Stopped or missing.
    Stopped,
    /// The node is unreachable.
    NodeDown,
}

/// The link from one node to another, as measured by the first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct NetworkPath {
    /// The name of the node that measures.
    pub from: String,
    /// The name of the destination node.
    pub to: String,
    /// The link's condition: `good`, `lossy`, `small_only` (MTU-sized packets are lost), `silent`, or `unknown` (not
    /// measured yet).
    #[cfg_attr(test, schemars(with = "String"))]
    pub condition: Condition,
    /// The packet loss over the last ten probes, in percent.
    pub loss_percent: u8,
    /// The median round-trip time in microseconds. Absent if all probes were lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_micros: Option<u64>,
    /// True if packets of the other node arrive here, whether or not replies do.
    pub hears: bool,
}

/// A running container that cannot resolve names on other hosts, because it was connected after its creation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct MemberWithoutNames {
    /// The name.
    pub container: String,
    /// The node's name.
    pub node: String,
}

/// A problem with a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct NetworkProblem {
    /// The description.
    pub problem: String,
    /// The suggested fix.
    pub to_do: String,
}
