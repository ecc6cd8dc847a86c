//! Image tags, each of which resolves to one image cluster-wide.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Realm;

/// An image name, and the image that it resolves to on every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tag {
    /// Unused.
    #[serde(skip_deserializing)]
    pub realm: Realm,
    /// The name as clients see it, as in `busybox:latest`.
    pub name: String,
    /// The image's ID as clients see it: `sha256:…`. It changes only when the tag is moved.
    pub image: String,
    /// The IDs of the same image on engines with another kind of image store.
    #[serde(default)]
    pub alternate_ids: BTreeSet<String>,
    /// The time of the last move.
    pub at: Timestamp,
    /// The record is from before a restore of the managers, so the tag may have moved since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
}

impl Tag {
    /// Returns all IDs of the image, the shown one first.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.image)
            .chain(&self.alternate_ids)
            .map(String::as_str)
    }
}
