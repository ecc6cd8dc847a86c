//! The switch's subcommand that lists and hashes a directory of a node, so that a manager need not download it.
//!
//! Its arguments are the greatest number of files and of bytes. It writes JSON to [`OUTPUT`]: a list of entries, or `null` if the
//! directory exceeds a limit or has a device, a pipe or a hard link.

use serde::{Deserialize, Serialize};

/// The name of the subcommand.
pub const COMMAND: &str = "list-files";
/// Where a volume's directory is mounted. The subcommand lists its entry `content`.
pub const VOLUME: &str = "/volume";
/// The file with the result. A log could be rotated.
pub const OUTPUT: &str = "/listing.json";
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
