//! Rebalancing: moving containers until node usage matches the scheduling strategy.

use serde::{Deserialize, Serialize};

use super::plans::{Moved, Stranded};

/// The body of `POST /flotilla/v1/rebalance`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub struct RebalanceRequest {
    /// The maximum number of moves. Containers that must stay together count as one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_moves: Option<u32>,
}

/// A rebalancing plan.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Rebalance {
    /// The goal, as a sentence.
    pub goal: String,
    /// The reason why nothing is moved now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_now: Option<String>,
    /// The seconds until that reason expires, if it is temporary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_seconds: Option<u64>,
    /// The reason for the first move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The planned moves (GET), or the started ones (POST).
    pub moves: Vec<GroupMove>,
    /// Moves already in progress. No others start until these containers are running.
    pub moving: Vec<Moved>,
    /// The reason why the goal is not reached after the moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left: Option<String>,
    /// Containers on the fullest nodes that do not move, with the reasons.
    pub stay: Vec<Stranded>,
    /// The nodes that change.
    pub nodes: Vec<Balance>,
}

/// Containers that move together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct GroupMove {
    /// Their names.
    pub containers: Vec<String>,
    /// The source node.
    pub from: String,
    /// The destination node.
    pub to: String,
}

/// The usage of a node before and after some moves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Balance {
    /// The node.
    pub node: String,
    /// The usage before.
    pub before: Usage,
    /// The usage after.
    pub after: Usage,
}

/// The usage of a node by containers that are running or should be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Usage {
    /// The reserved share of CPU or memory, whichever is larger, in thousandths.
    pub reserved_per_mille: u64,
    /// The number of running containers.
    pub running: u32,
}
