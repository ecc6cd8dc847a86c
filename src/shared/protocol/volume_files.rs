//! The switch's subcommands for uploaded files, for what an engine's archives do slowly or not at all. All but [`HOLD`] work on the
//! entry `content` of a volume, and write JSON to [`OUTPUT`].

use serde::{Deserialize, Serialize};

/// Lists and hashes the files in [`VOLUME`]. Its arguments are the greatest number of files and of bytes. The result is a list of
/// entries, or `null` if the directory exceeds a limit or has a device, a pipe or a hard link.
pub const LIST: &str = "list-files";
/// Creates the entries in [`INPUT`] in [`VOLUME`], if they are directories, or files that have the same content in [`BASE`]. The result
/// is the list of the other paths.
pub const COPY: &str = "copy-files";
/// Moves the entries in [`INPUT`] to [`REMOVED`], unless they differ. Of the directories, it removes those that are then empty. The
/// result is the list of the files that differ.
pub const REMOVE: &str = "remove-files";
/// Does nothing until it is killed, which keeps its container's volumes in use.
pub const HOLD: &str = "hold";
/// The entry of a volume that has the last version of each removed file.
pub const REMOVED: &str = "removed";
/// Where a volume's directory is mounted.
pub const VOLUME: &str = "/volume";
/// Where the directory of the volume to copy from is mounted.
pub const BASE: &str = "/base";
/// The file with a list of entries, each directory before its content.
pub const INPUT: &str = "/input.json";
/// The file with the result. A log could be rotated.
pub const OUTPUT: &str = "/output.json";
/// Limits the memory for a tree that has more directories than files.
pub const MAX_DIRECTORIES: usize = 1 << 20;

/// A file, directory or symbolic link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Relative to the listed path; empty for that path itself.
    pub path: String,
    /// The permission bits.
    pub mode: u32,
    /// The user and group IDs.
    pub owner: (u32, u32),
    /// The modification time in Unix seconds.
    pub modified: u64,
    /// The type and content.
    pub content: Content,
}

/// The type and content of an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    /// A directory.
    Directory,
    /// A regular file, with its size and SHA-256.
    File(u64, #[serde(with = "hex")] [u8; 32]),
    /// A symbolic link, with its target.
    Symlink(String),
}
