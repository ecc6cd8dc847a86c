//! A checksum of a volume's names and file contents, which both a manifest and a snapshot yield.
//!
//! It is a sum of hashes, so the order of entries does not matter. Snapshots store it, so it must not change.

use std::io;

use xxhash_rust::xxh3::xxh3_128;

use crate::tree::manifest::Reader;
use crate::tree::{Block, TreePath};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Checksum {
    sum: u128,
    pub(super) entries: u64,
}

impl Checksum {
    pub(crate) fn of(mut manifest: Reader) -> io::Result<Self> {
        let mut checksum = Self::default();
        while let Some((entry, _)) = manifest.entry_if(|_| true)? {
            checksum.add_entry(&entry.path)?;
            while let Some(block) = manifest.block_if(|_| true)? {
                checksum.add_block(&entry.path, block)?;
            }
        }
        Ok(checksum)
    }

    pub(super) fn add_entry(&mut self, path: &TreePath) -> io::Result<()> {
        self.entries += 1;
        self.add(path, None)
    }

    /// Adds a block. That of a file with several names counts once, for the first name.
    pub(super) fn add_block(&mut self, path: &TreePath, block: Block) -> io::Result<()> {
        self.add(path, Some(block))
    }

    /// Returns the text that a snapshot stores.
    pub(crate) fn text(self) -> String {
        format!("{:032x}", self.sum)
    }

    fn add(&mut self, path: &TreePath, block: Option<Block>) -> io::Result<()> {
        let bytes = postcard::to_vec(&(path, block)).map_err(io::Error::other)?;
        self.sum = self.sum.wrapping_add(xxh3_128(&bytes));
        Ok(())
    }
}
