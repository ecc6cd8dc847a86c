//! Writes data to disk as it arrives. Gigabytes that are flushed at once stall every `fsync` on that disk, and push the
//! containers' data out of the page cache.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;

use rustix::fs::{Advice, fadvise};

/// The most bytes that are handed to the disk at once.
const BATCH_BYTES: u64 = 4 << 20;

/// The progress through one file, whose blocks come in ascending order.
#[derive(Default)]
pub(super) struct Writeback {
    /// The offsets at which the last batch began and ended.
    batch: (u64, u64),
    pending: u64,
}

impl Writeback {
    /// Accounts for `length` bytes at `offset`, which are not needed again soon.
    pub(super) fn advance(&mut self, file: &File, offset: u64, length: usize) -> io::Result<()> {
        self.pending += length as u64;
        if self.pending < BATCH_BYTES {
            return Ok(());
        }
        let (start, middle) = self.batch;
        let end = offset.saturating_add(length as u64);
        self.batch = (middle, end);
        self.pending = 0;
        // This starts writing the new batch, and frees the pages of the one before.
        let length = NonZeroU64::new(end.saturating_sub(start));
        Ok(fadvise(file, start, length, Advice::DontNeed)?)
    }
}
