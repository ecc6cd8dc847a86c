//! Containers that move so that nodes are as full as the strategy wants them.

use serde::{Deserialize, Serialize};

use super::plans::{Moved, Stranded};

/// The body of `POST /flotilla/v1/rebalance`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub struct AskRebalance {
    /// Limit for the moves. Containers that must be together count as one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_moves: Option<u32>,
}

/// The containers that move so that nodes are as full as the strategy wants them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Rebalance {
    /// The goal, as a sentence.
    pub goal: String,
    /// The reason why nothing is moved now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_now: Option<String>,
    /// The seconds until that reason is gone, if it goes by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_seconds: Option<u64>,
    /// The reason for the first move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The moves: those that would help, or those that were begun.
    pub moves: Vec<GroupMove>,
    /// Containers that were moving already. No others move before these run.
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
#[serde(rename_all = "PascalCase")]
pub struct GroupMove {
    /// Their names.
    pub containers: Vec<String>,
    /// Their node.
    pub from: String,
    /// Their new node.
    pub to: String,
}

/// The usage of a node before and after some moves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Balance {
    /// The node.
    pub node: String,
    /// The usage before.
    pub before: Usage,
    /// The usage after.
    pub after: Usage,
}

/// The usage of a node by containers that run or are to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Usage {
    /// The reserved share of CPU or memory, whichever is larger, in thousandths.
    pub reserved_per_mille: u64,
    /// The number of running containers.
    pub running: u32,
}
