//! Managers, and what a machine needs to become one.

use serde::{Deserialize, Serialize};

/// A manager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Manager {
    /// Its id.
    #[serde(rename = "ID")]
    pub id: String,
    /// The `HOST:PORT` where the others reach it; `None` if it listens for nobody.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Its part in decisions.
    pub role: ManagerRole,
    /// True if the leader hears it. Another manager that is asked says whether it has a connection to it.
    pub reachable: bool,
    /// The number of decisions that it does not have on disk yet. Only the leader knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind: Option<u64>,
    /// True if its version is older than that of the manager that was asked. What is new begins once no manager is.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub older: bool,
}

/// A manager's part in decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ManagerRole {
    /// It decides.
    Leader,
    /// Each decision needs a majority of these and the leader.
    Voter,
    /// It follows all decisions and has no vote.
    Learner,
}

/// The body of `POST /flotilla/v1/managers/token`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub struct AskToken {
    /// Make the tokens of before worthless.
    pub rotate: bool,
}

/// What a machine needs to become a manager.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct JoinToken {
    /// The `HOST:PORT` of the manager that was asked.
    pub address: String,
    /// The token. Whoever has it can become a manager.
    pub token: String,
}
