//! Directory trees, and the manifests that describe them.
//!
//! A manifest lists a tree's entries in depth-first order, each file with the hashes of its blocks. Every operation
//! merges such sorted streams, so memory does not grow with the size of a tree.
//!
//! **Invariant**: no operation follows a symbolic link inside a tree. Containers control those.

mod attributes;
pub(crate) mod audit;
pub(crate) mod delta;
mod directory;
pub(crate) mod frame;
pub(crate) mod manifest;
mod payload;
pub(crate) mod scan;
mod space;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod trust;
mod writeback;
mod writer;

use std::fmt;

use serde::{Deserialize, Serialize};

pub(crate) use self::attributes::{Attributes, IdMap};
pub(crate) use self::directory::{Tree, remove_all};
pub(crate) use self::space::Space;
pub(crate) use self::writer::TreeWriter;

/// The unit in which files are compared and sent.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;

/// A path inside a tree. NUL separates its names, so that byte order is depth-first order. The root is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TreePath(Vec<u8>);

/// A file, directory or link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) path: TreePath,
    pub(crate) kind: Kind,
    pub(crate) attributes: Attributes,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Directory,
    File {
        size: u64,
    },
    /// Another name of the file at this earlier path.
    HardLink(TreePath),
    Symlink(Vec<u8>),
    /// A device, a named pipe or a socket.
    Special {
        file_type: u32,
        device: u64,
    },
}

/// A block of a file. Blocks of zeros are left out, and become holes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) index: u64,
    hash: [u8; 16],
}

impl TreePath {
    pub(crate) fn join(&self, name: &[u8]) -> Self {
        match self.0.is_empty() {
            true => Self(name.to_vec()),
            false => Self([&self.0, &[0][..], name].concat()),
        }
    }

    /// Returns a hash that stands for it.
    pub(crate) fn key(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.0)
    }

    fn names(&self) -> impl Iterator<Item = &[u8]> {
        let names = self.0.split(|byte| *byte == 0);
        names.filter(|_| !self.0.is_empty())
    }

    /// Returns the parent and the last name. The root is `.` in itself.
    fn split(&self) -> (&[u8], &[u8]) {
        match self.0.iter().rposition(|byte| *byte == 0) {
            Some(at) => (&self.0[..at], &self.0[at + 1..]),
            None if self.0.is_empty() => (&[], b"."),
            None => (&[], &self.0),
        }
    }

    /// Returns false if the path could lead out of its tree.
    fn is_valid(&self) -> bool {
        let is_plain = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/');
        self.names().all(is_plain)
    }
}

impl fmt::Display for TreePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = String::from_utf8_lossy(&self.0);
        write!(f, "/{}", text.replace('\0', "/"))
    }
}

impl Kind {
    /// Returns true if an entry of this kind can become one of the other kind without being created again.
    fn can_become(&self, other: &Self) -> bool {
        matches!((self, other), (Self::File { .. }, Self::File { .. })) || self == other
    }
}

impl Block {
    /// Describes data. Returns `None` for zeros.
    pub(crate) fn of(index: u64, data: &[u8]) -> Option<Self> {
        static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
        (ZEROS.get(..data.len()) != Some(data)).then(|| Self {
            index,
            hash: xxhash_rust::xxh3::xxh3_128(data).to_le_bytes(),
        })
    }
}

/// Returns the position of a block.
const fn offset_of(index: u64) -> u64 {
    index.saturating_mul(BLOCK_BYTES as u64)
}

/// Returns the length of a block in a file of this size. It is zero beyond the end.
fn length_of(index: u64, size: u64) -> usize {
    let rest = size.saturating_sub(offset_of(index));
    usize::try_from(rest).map_or(BLOCK_BYTES, |rest| rest.min(BLOCK_BYTES))
}
