//! Managers and join tokens.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Identifies a build of Flotilla.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Build {
    /// The version, such as `0.4.0`.
    pub version: String,
    /// The abbreviated git commit; absent if the program was not built in a git checkout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
}

impl Build {
    /// Returns a build of this version. An empty `commit` is unknown.
    pub fn at(commit: &str) -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: (!commit.is_empty()).then(|| commit.to_owned()),
        }
    }
}

impl fmt::Display for Build {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.commit {
            Some(commit) => write!(formatter, "{} ({commit})", self.version),
            None => formatter.write_str(&self.version),
        }
    }
}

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
    /// True if the manager lacks features of the responding one. They stay disabled until all are upgraded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub older: bool,
    /// The program that it last reported running; absent until it has done so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<Build>,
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
