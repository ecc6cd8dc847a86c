//! An exclusive lock on a file.
//!
//! `flock` locks belong to the open file, which all copies of a descriptor share. A child process has a copy of every
//! descriptor between `fork` and `exec`, so closing the file does not release the lock while any thread starts a program.
//!
//! **Invariant**: the lock is free as soon as its guard is dropped, even if another process has the descriptor.

use std::fs::{File, TryLockError};

/// Holds an exclusive lock on a file until it is dropped.
#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    /// Locks the file, or fails at once if it is locked.
    pub fn try_acquire(file: &File) -> Result<Self, TryLockError> {
        let file = file.try_clone().map_err(TryLockError::Error)?;
        file.try_lock()?;
        Ok(Self(file))
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // If this fails, the lock is still released when the last descriptor is closed.
        let _ = self.0.unlock();
    }
}
