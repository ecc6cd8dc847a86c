//! Secrets and configs: files that are mounted into tasks.
//!
//! **Invariant**: the data is always stored encrypted. These records only refer to it.

use std::collections::BTreeMap;

use api_compat::swarm::file_spec::Kind;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{BlobId, FileId, TeamName};

/// A secret or a config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceFile {
    /// The ID.
    pub id: FileId,
    /// A secret or a config.
    pub kind: Kind,
    /// Increases with every change.
    pub version: u64,
    /// The creation time.
    pub created_at: Timestamp,
    /// The time of the last change.
    pub updated_at: Timestamp,
    /// The name, unique among objects of its kind.
    pub name: String,
    /// The labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The data is a template, which is expanded for each task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_template: bool,
    /// The encrypted data, which is stored beside the log. It never changes.
    pub data: BlobId,
    /// Replaced by a rotation. The object is hidden from lists, and kept while a service uses it or can roll back to
    /// it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_retired: bool,
    /// The team that owns it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<TeamName>,
}
