//! Files and data that containers bind from clients' machines.

use serde::{Deserialize, Serialize};

/// Path of the stored paths. A GET of `…/{name}/archive` downloads one, and a DELETE of `…/{name}` removes it.
pub const FILES: &str = "/flotilla/v1/files";
/// Path of the uploads, for `flotilla connect`.
pub const UPLOADS: &str = "/flotilla/v1/uploads";

/// A client's path that the cluster stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct StoredPath {
    /// The name of the volume, or the ID of the upload.
    pub name: String,
    /// What is stored.
    pub kind: StoredKind,
    /// The Compose project; empty for uploads and other containers.
    pub project: String,
    /// The path on the machine of the client that first bound it.
    pub source: String,
    /// The path relative to the project directory; empty without a project.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub path: String,
    /// The project directories from which the project's containers were created.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checkouts: Vec<String>,
    /// The nodes that store it; empty if the managers do.
    pub nodes: Vec<String>,
    /// The size of an upload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// True for an upload that a node keeps in memory, as a secret.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_secret: bool,
}

/// The kind of a stored path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum StoredKind {
    /// A directory or file that containers write to. It stays until it is removed.
    Data,
    /// One version of the client's content. It is removed once no container uses it.
    Upload,
}

/// The outcome of applying a client's edits to data. Paths are relative to the bound path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PushResult {
    /// The files that were added or replaced.
    pub updated: Vec<String>,
    /// The files that were removed.
    #[serde(default)]
    pub removed: Vec<String>,
    /// The edits that were not applied.
    pub conflicts: Vec<PushConflict>,
}

/// An edit that was not applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PushConflict {
    /// The file.
    pub path: String,
    /// The reason.
    pub reason: String,
}
