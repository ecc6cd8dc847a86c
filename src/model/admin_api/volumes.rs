//! Volumes that move to another node.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The body of `POST /flotilla/v1/volumes/{volume}/move`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct AskVolumeMove {
    /// The node that gets the volume, by name or id.
    pub node: String,
    /// Only say what would go along.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// The move of a volume, and of all that goes along.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VolumeMove {
    /// Its id; `None` for a dry run.
    #[serde(rename = "ID", default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The volumes.
    pub volumes: Vec<String>,
    /// The node that had them.
    pub from: String,
    /// The node that gets them.
    pub to: String,
    /// The containers that stop for it. A dry run also names those that do not run.
    pub containers: Vec<String>,
    /// How far it is.
    pub state: VolumeMoveState,
    /// The bytes that were sent, while it copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_bytes: Option<u64>,
    /// The bytes that were compared on the new node, while it copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked_bytes: Option<u64>,
    /// The reason why it was given up.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The containers that do not run on their new node yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<String>,
    /// The caller who asked for it.
    pub by: String,
    /// The time of its last change of state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
}

/// How far the move of a volume is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VolumeMoveState {
    /// It was a dry run.
    Planned,
    /// The containers stop, and the data is copied.
    Copying,
    /// It was given up, and the containers are started again.
    Returning,
    /// It was given up.
    Failed,
    /// The volumes are on their new node.
    Moved,
}
