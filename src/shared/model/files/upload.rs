//! The record of an upload.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Totals;
use crate::{BlobId, Digest, NodeId, TeamName};

/// The size up to which the managers store the files of an upload. Nodes store larger ones.
pub const MANAGER_MAX_BYTES: u64 = 16 << 20;

/// One version of a file or directory from a client. It never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// See [`Manifest::id`](super::Manifest::id).
    pub id: Digest,
    /// The path on the client's machine.
    pub source: String,
    /// The size.
    pub totals: Totals,
    /// The start of the upload.
    pub at: Timestamp,
    /// The encrypted parts of one stream: the manifest, then the files' data unless nodes store it.
    pub chunks: Vec<BlobId>,
    /// The nodes that store the files of a large upload.
    pub nodes: BTreeSet<NodeId>,
    /// False until everything is stored.
    pub is_complete: bool,
    /// The team that owns it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<TeamName>,
}

impl Upload {
    /// Returns true if nodes store the files.
    pub fn is_large(&self) -> bool {
        self.totals.bytes > MANAGER_MAX_BYTES
    }
}
