//! Secrets and configs: files that the tasks of services get.
//!
//! **Invariant**: the data is encrypted wherever it is kept. Nothing here has it.

use std::collections::BTreeMap;

use api_compat::swarm::file_spec::Kind;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{BlobId, FileId};

/// A secret or a config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceFile {
    /// Its id.
    pub id: FileId,
    /// A secret or a config.
    pub kind: Kind,
    /// Rises with each change.
    pub version: u64,
    /// The time of its create.
    pub created_at: Timestamp,
    /// The time of its last change.
    pub updated_at: Timestamp,
    /// Its name, unique among objects of its kind.
    pub name: String,
    /// Its labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The data is a template, which is expanded for each task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_template: bool,
    /// The encrypted data, which is stored beside the log. It never changes.
    pub data: BlobId,
    /// A rotation has given its name to another object. No list shows it, and it stays while a service has it or can go back to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_retired: bool,
}
