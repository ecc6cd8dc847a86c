//! The output of the switch's subcommand that measures a host's disks: one line of JSON.

use serde::{Deserialize, Serialize};

/// The name of the subcommand.
pub const COMMAND: &str = "measure-disks";
/// Where the engine's directory of volumes is mounted.
pub const VOLUMES: &str = "/volumes";

/// The file systems of an engine. They may be the same.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Report {
    /// The one with images and the writable layers of containers.
    pub images: FileSystem,
    /// The one with local volumes.
    pub volumes: FileSystem,
}

/// The usage of a file system. What is reserved for root counts as neither used nor free.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct FileSystem {
    /// The bytes in use.
    pub used_bytes: u64,
    /// The bytes that are available.
    pub free_bytes: u64,
    /// The inodes in use.
    pub used_inodes: u64,
    /// The inodes that are available.
    pub free_inodes: u64,
}
