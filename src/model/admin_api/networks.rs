//! How a network that crosses hosts is: its nodes with their switches, the ways between them, and what is wrong.
//!
//! **Invariant**: a node appears under its name only, in the paths too, so that one answer explains itself.

use flotilla_switch::configuration::Condition;
use serde::{Deserialize, Serialize};

/// Path of the networks that cross hosts. A GET asks all their switches, one of `…/{network}` those of a single one.
pub const NETWORKS: &str = "/flotilla/v1/networks";

/// A network that crosses hosts, as its switches find it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NetworkCheck {
    /// Its id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Its name.
    pub name: String,
    /// The UDP port between its nodes.
    pub port: u16,
    /// The largest packet of a container, in bytes.
    #[serde(rename = "MTU")]
    pub mtu: u32,
    /// The nodes that have containers of it, by name.
    pub nodes: Vec<NetworkNode>,
    /// The ways between them, in each direction.
    pub paths: Vec<NetworkPath>,
    /// Running containers that do not resolve the names of other hosts. Only the leader reports them.
    pub without_names: Vec<MemberWithoutNames>,
    /// What is wrong.
    pub problems: Vec<NetworkProblem>,
}

/// A node of a network, with the container that joins it to the others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Why the switch is not connected, in its own words. Empty if it does not say.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// The condition of a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SwitchState {
    /// It runs and carries the network.
    Connected,
    /// It runs, and the host's kernel does not carry the network.
    NotConnected,
    /// It runs, and does not answer.
    Silent,
    /// It does not run, or is not there.
    Stopped,
    /// The manager does not reach the node.
    NodeDown,
}

/// The way from one node to another, as the first one finds it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NetworkPath {
    /// The name of the node that measures.
    pub from: String,
    /// The other one's name.
    pub to: String,
    /// The condition in a word.
    pub condition: Condition,
    /// Packets that did not come back, in percent of the last ten.
    pub loss_percent: u8,
    /// The median round trip. Absent if nothing came back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_micros: Option<u64>,
    /// True if packets of the other node arrive here, whether or not replies do.
    pub hears: bool,
}

/// A running container that does not find the names of other hosts, because it joined after it was made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct MemberWithoutNames {
    /// Its name.
    pub container: String,
    /// Its node's name.
    pub node: String,
}

/// Something that is wrong with a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NetworkProblem {
    /// What is wrong.
    pub problem: String,
    /// What to do about it.
    pub to_do: String,
}
