//! The disks of nodes, and the garbage collection of images.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::resources::Memory;

/// Path of the disks of all nodes.
pub const DISKS: &str = "/flotilla/v1/disks";
/// Path for collecting unused images.
pub const IMAGE_GC: &str = "/flotilla/v1/image-gc";

/// The usage of a file system, as `df` counts it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Disk {
    /// The bytes in use.
    pub used_bytes: u64,
    /// The bytes that are available.
    pub free_bytes: u64,
    /// The inodes in use. Some file systems report none.
    pub used_inodes: u64,
    /// The inodes that are available.
    pub free_inodes: u64,
}

impl Disk {
    /// Returns the size in bytes.
    pub fn total_bytes(self) -> u64 {
        self.used_bytes.saturating_add(self.free_bytes)
    }

    /// Returns the percentage of space in use. A disk of unknown size counts as full.
    pub fn space_percent(self) -> u8 {
        percent(self.used_bytes, self.free_bytes).unwrap_or(100)
    }

    /// Returns the percentage of inodes in use.
    pub fn inode_percent(self) -> u8 {
        percent(self.used_inodes, self.free_inodes).unwrap_or(0)
    }

    /// Returns the higher of the two percentages.
    pub fn percent(self) -> u8 {
        self.space_percent().max(self.inode_percent())
    }
}

fn percent(used: u64, free: u64) -> Option<u8> {
    let used = u128::from(used);
    let free = u128::from(free);
    (used * 100).checked_div(used + free)?.try_into().ok()
}

impl std::fmt::Display for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.inode_percent() > self.space_percent() {
            true => write!(f, "{}% of inodes", self.inode_percent()),
            false => write!(
                f,
                "{}%, {} free",
                self.space_percent(),
                Memory(self.free_bytes)
            ),
        }
    }
}

/// The disks of a node, as last measured.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct NodeDisks {
    /// The node's name.
    pub node: String,
    /// The file system with images and the writable layers of containers; absent if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub images: Option<Disk>,
    /// The file system with local volumes, which may be the same; absent if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<Disk>,
    /// Why the last measurement failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub problem: String,
}

impl NodeDisks {
    /// Returns the fuller of the two disks.
    pub fn fullest(&self) -> Option<Disk> {
        let both = self.volumes.into_iter().chain(self.images);
        both.max_by_key(|disk| disk.percent())
    }
}

/// The body of `POST /flotilla/v1/image-gc`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub struct ImageGcRequest {
    /// The name or ID of a node. Defaults to all nodes.
    pub node: Option<String>,
    /// Remove all images that may be removed, however much space is free.
    pub all: bool,
    /// Only report what would happen.
    pub dry_run: bool,
}

/// An image that the cluster has brought to a node, and what garbage collection did with it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct CollectedImage {
    /// The node's name.
    pub node: String,
    /// The image's ID on that node.
    #[serde(rename = "ID")]
    pub id: String,
    /// The tags.
    pub tags: Vec<String>,
    /// The size in bytes, including layers that other images share.
    pub size: u64,
    /// When it arrived or was last used.
    pub last_used: Timestamp,
    /// Why it stays; absent if it is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<String>,
}
