//! Keeps copies from filling a disk that containers need.

use std::fs::File;
use std::io;
use std::path::Path;

/// Copies leave a twentieth of a file system free, but no more than this.
const MAX_RESERVE_BYTES: u64 = 2 << 30;
/// The number of bytes written between two checks.
const CHECK_INTERVAL_BYTES: u64 = 1 << 20;

/// The free space of a file system.
pub(crate) struct Space {
    directory: File,
    unchecked: u64,
}

impl Space {
    pub(crate) fn of(directory: &Path) -> io::Result<Self> {
        Ok(Self {
            directory: File::open(directory)?,
            unchecked: CHECK_INTERVAL_BYTES,
        })
    }

    /// Accounts for a write. Fails if it would use the reserve.
    pub(crate) fn spend(&mut self, bytes: u64) -> io::Result<()> {
        self.unchecked += bytes;
        if self.unchecked < CHECK_INTERVAL_BYTES {
            return Ok(());
        }
        self.unchecked = 0;
        self.require(bytes)
    }

    /// Fails unless this many bytes are free beyond the reserve.
    pub(crate) fn require(&self, bytes: u64) -> io::Result<()> {
        let usage = rustix::fs::fstatvfs(&self.directory)?;
        let [size, free] = [usage.f_blocks, usage.f_bavail].map(|it| it * usage.f_frsize);
        let reserve = (size / 20).min(MAX_RESERVE_BYTES);
        if free >= reserve.saturating_add(bytes) {
            return Ok(());
        }
        let why = format!(
            "the disk is too full: {} MiB are free, and copies leave {} MiB for containers",
            free >> 20,
            reserve >> 20
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }
}
