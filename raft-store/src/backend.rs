//! The database's storage backend, which adds a checksum to its header.
//!
//! redb verifies everything except the first bytes of its header, where one flipped bit silently rolls back the last
//! commit. So each header write includes a checksum in the same sector, and a file with a bad checksum never reaches
//! redb.
//!
//! Opening a database writes to the file even if it then proves corrupt. So writes are buffered until verification is
//! complete, and discarded if the file is rejected.
//!
//! **Invariant**: the header and its checksum are written together, as one sector.

use std::fmt;
use std::fs::File;
use std::io;
#[cfg(unix)]
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, PoisonError};

use redb::BackendError;

/// A real or simulated file with positional reads and writes.
pub trait RandomAccessFile: fmt::Debug + Send + Sync + 'static {
    /// Returns the length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Returns true if the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Fills all of `into`, or fails.
    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;

    /// Writes all of `bytes`, or fails.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Truncates the file, or appends zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Blocks until all written data is durable.
    fn sync(&self) -> io::Result<()>;
}

impl RandomAccessFile for File {
    fn len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    #[cfg(unix)]
    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(into, offset)
    }

    #[cfg(unix)]
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    // Programs for other systems use this crate's types, but store no log.
    #[cfg(not(unix))]
    fn read(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    #[cfg(not(unix))]
    fn write(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        Self::set_len(self, len)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

/// The size of the header and its checksum.
const SECTOR: usize = 512;
/// The offset of the checksum.
const CHECKSUM_OFFSET: usize = SECTOR - 8;

/// A file with a checksummed header. Clones refer to the same file.
#[derive(Debug)]
pub(crate) struct Backend<F> {
    file: Arc<F>,
    /// The buffered changes, or `None` in write-through mode.
    buffered: Arc<Mutex<Option<Vec<Change>>>>,
}

#[derive(Debug)]
enum Change {
    Write(u64, Vec<u8>),
    SetLen(u64),
    Sync,
}

impl<F> Clone for Backend<F> {
    fn clone(&self) -> Self {
        Self {
            file: Arc::clone(&self.file),
            buffered: Arc::clone(&self.buffered),
        }
    }
}

impl<F: RandomAccessFile> Backend<F> {
    pub(crate) fn new(file: Arc<F>) -> Self {
        Self {
            file,
            buffered: Arc::default(),
        }
    }

    #[cfg(test)]
    pub(crate) fn file(&self) -> &Arc<F> {
        &self.file
    }

    /// Returns true if the header matches its checksum.
    pub(crate) fn is_intact(&self) -> io::Result<bool> {
        let mut sector = [0; SECTOR];
        if self.file.len()? < SECTOR as u64 {
            return Ok(false);
        }
        self.file.read(0, &mut sector)?;
        let (header, checksum) = sector.split_at(CHECKSUM_OFFSET);
        Ok(header.iter().any(|byte| *byte != 0) && checksum == checksum_of(header))
    }

    /// Starts buffering all writes.
    pub(crate) fn start_buffering(&self) {
        *self.buffered.lock().unwrap_or_else(PoisonError::into_inner) = Some(Vec::new());
    }

    /// Flushes the buffer and switches to write-through mode.
    pub(crate) fn stop_buffering(&self) -> io::Result<()> {
        let mut buffered = self.buffered.lock().unwrap_or_else(PoisonError::into_inner);
        for change in buffered.take().into_iter().flatten() {
            match change {
                Change::Write(offset, bytes) => self.file.write(offset, &bytes)?,
                Change::SetLen(len) => self.file.set_len(len)?,
                Change::Sync => self.file.sync()?,
            }
        }
        Ok(())
    }

    /// Applies or buffers a change.
    fn change(&self, change: Change) -> io::Result<()> {
        let mut buffered = self.buffered.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(buffered) = &mut *buffered {
            buffered.push(change);
            return Ok(());
        }
        drop(buffered);
        match change {
            Change::Write(offset, bytes) => self.file.write(offset, &bytes),
            Change::SetLen(len) => self.file.set_len(len),
            Change::Sync => self.file.sync(),
        }
    }

    /// Returns true while writes are buffered.
    pub(crate) fn is_buffering(&self) -> bool {
        let buffered = self.buffered.lock().unwrap_or_else(PoisonError::into_inner);
        buffered.is_some()
    }

    fn buffered_len(&self, buffered: &[Change]) -> io::Result<u64> {
        buffered.iter().try_fold(self.file.len()?, |len, change| {
            Ok(match change {
                Change::Write(offset, bytes) => len.max(offset + bytes.len() as u64),
                Change::SetLen(len) => *len,
                Change::Sync => len,
            })
        })
    }

    /// Reads the file with the buffered changes overlaid.
    fn read_buffered(&self, buffered: &[Change], offset: u64, out: &mut [u8]) -> io::Result<()> {
        let end = offset + out.len() as u64;
        if end > self.buffered_len(buffered)? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // Converts an offset in the file to an offset in `out`.
        let size = out.len();
        let relative = move |position: u64| {
            let part = position.saturating_sub(offset);
            usize::try_from(part).unwrap_or(usize::MAX).min(size)
        };
        let (old, new) = out.split_at_mut(relative(self.file.len()?));
        if !old.is_empty() {
            self.file.read(offset, old)?;
        }
        new.fill(0);
        for change in buffered {
            match change {
                Change::Write(at, bytes) => {
                    let from = relative(*at);
                    let to = relative(at + bytes.len() as u64);
                    let skipped = usize::try_from(offset.saturating_sub(*at)).unwrap_or(usize::MAX);
                    if from < to {
                        out[from..to].copy_from_slice(&bytes[skipped..skipped + (to - from)]);
                    }
                }
                Change::SetLen(len) => out[relative(*len)..].fill(0),
                Change::Sync => {}
            }
        }
        Ok(())
    }
}

/// Returns the tagged checksum of a zero-padded header.
fn checksum_of(header: &[u8]) -> [u8; 8] {
    let mut checksum = *b"seal\0\0\0\0";
    checksum[4..].copy_from_slice(&crc32fast::hash(header).to_le_bytes());
    checksum
}

impl<F: RandomAccessFile> redb::StorageBackend for Backend<F> {
    fn len(&self) -> Result<u64, BackendError> {
        match &*self.buffered.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(buffered) => Ok(self.buffered_len(buffered)?),
            None => Ok(self.file.len()?),
        }
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if let Some(buffered) = &*self.buffered.lock().unwrap_or_else(PoisonError::into_inner) {
            return Ok(self.read_buffered(buffered, offset, out)?);
        }
        Ok(self.file.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.change(Change::SetLen(len))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.change(Change::Sync)?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if offset >= SECTOR as u64 {
            // The usual case needs no copy.
            return if self.is_buffering() {
                Ok(self.change(Change::Write(offset, data.to_vec()))?)
            } else {
                Ok(self.file.write(offset, data)?)
            };
        }
        if offset != 0 || data.len() > CHECKSUM_OFFSET {
            return Err(io::Error::other("unsupported write to the database header").into());
        }
        let mut sector = vec![0; SECTOR];
        sector[..data.len()].copy_from_slice(data);
        let checksum = checksum_of(&sector[..CHECKSUM_OFFSET]);
        sector[CHECKSUM_OFFSET..].copy_from_slice(&checksum);
        Ok(self.change(Change::Write(0, sector))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SimulatedFile;
    use redb::StorageBackend as _;

    #[test]
    fn buffered_writes_are_readable_before_they_are_flushed() {
        let file = Arc::new(SimulatedFile::holding(b"x".repeat(1000)));
        let backend = Backend::new(Arc::clone(&file));
        backend.start_buffering();
        backend.write(600, b"abc").expect("buffered");
        backend.set_len(602).expect("buffered");
        backend.set_len(2000).expect("buffered");
        backend.write(1500, b"def").expect("buffered");
        backend.sync_data().expect("buffered");
        let read = |offset, len| {
            let mut bytes = vec![b'?'; len];
            backend
                .read(offset, &mut bytes)
                .map(|()| String::from_utf8(bytes).expect("UTF-8"))
        };
        let check = || {
            assert_eq!(backend.len().expect("known"), 2000);
            assert_eq!(read(598, 5).expect("present"), "xxab\0");
            assert_eq!(read(601, 2).expect("present"), "b\0");
            assert_eq!(read(999, 2).expect("present"), "\0\0");
            assert_eq!(read(1501, 4).expect("present"), "ef\0\0");
            assert_eq!(read(1499, 2).expect("present"), "\0d");
            assert!(read(1999, 2).is_err());
        };
        check();
        assert_eq!(file.bytes(), b"x".repeat(1000));
        backend.stop_buffering().expect("written");
        check();
        assert_eq!(file.bytes().len(), 2000);
        assert_eq!(file.syncs(), 1);
    }

    #[test]
    fn checksum_covers_every_header_bit() {
        let file = Arc::new(SimulatedFile::new());
        let backend = Backend::new(Arc::clone(&file));
        assert!(!backend.is_intact().expect("reads"), "an empty file");
        backend.write(0, b"header").expect("written");
        assert!(backend.is_intact().expect("reads"));
        let bytes = file.bytes();
        assert_eq!(bytes.len(), SECTOR);
        for bit in 0..SECTOR * 8 {
            let mut bytes = bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let flipped = Backend::new(Arc::new(SimulatedFile::holding(bytes)));
            assert!(!flipped.is_intact().expect("reads"), "bit {bit}");
        }
    }
}
