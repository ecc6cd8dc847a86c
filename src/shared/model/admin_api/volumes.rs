//! Volumes that move to another node.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The body of `POST /flotilla/v1/volumes/{volume}/move`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct VolumeMoveRequest {
    /// The name or ID of the destination node.
    pub node: String,
    /// Only report what would move.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// The move of a volume, with the containers and volumes that depend on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct VolumeMove {
    /// The ID; absent for a dry run.
    #[serde(rename = "ID", default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The volumes.
    pub volumes: Vec<String>,
    /// The source node.
    pub from: String,
    /// The destination node.
    pub to: String,
    /// The containers that are stopped for the move. A dry run also lists those that are not running.
    pub containers: Vec<String>,
    /// The current phase.
    pub state: VolumeMoveState,
    /// The bytes copied so far. Present only while copying.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_bytes: Option<u64>,
    /// The bytes verified on the destination so far. Present only while copying.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked_bytes: Option<u64>,
    /// The reason why the move was aborted, or what a completed one has left out.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The containers that do not run on their new node yet, and the volumes that are not in place there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<String>,
    /// The requesting caller.
    pub by: String,
    /// The time of the last change of state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
}

/// The phase of a volume move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum VolumeMoveState {
    /// The result of a dry run.
    Planned,
    /// The containers stop, and the data is copied.
    Copying,
    /// Aborted; the containers are restarting on the source node.
    Returning,
    /// Aborted.
    Failed,
    /// The volumes are on their new node.
    Moved,
}
