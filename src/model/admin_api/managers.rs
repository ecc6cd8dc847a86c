//! Managers and join tokens.

use serde::{Deserialize, Serialize};

/// A manager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Manager {
    /// The ID.
    #[serde(rename = "ID")]
    pub id: String,
    /// The `HOST:PORT` for other managers; absent if the manager does not listen for peers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The Raft role.
    pub role: ManagerRole,
    /// True if the responding manager is in contact with this one.
    pub reachable: bool,
    /// The number of log entries that the manager has yet to persist. Only the leader reports this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind: Option<u64>,
    /// True if the manager runs an older version than the responding one. New features stay disabled until all are
    /// upgraded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub older: bool,
}

/// A manager's Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ManagerRole {
    /// Proposes all changes.
    Leader,
    /// Counts towards the quorum.
    Voter,
    /// Replicates the log without voting.
    Learner,
}

/// The body of `POST /flotilla/v1/managers/token`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub struct JoinTokenRequest {
    /// Invalidate all earlier tokens.
    pub rotate: bool,
}

/// The credentials for joining as a manager.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct JoinToken {
    /// The `HOST:PORT` of the responding manager.
    pub address: String,
    /// The secret token. Anyone who holds it can become a manager.
    pub token: String,
}
