//! Storage for the log.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use crate::log::{BlobChange, Identity, Piece, Snapshot, Stored, Write};
use crate::machine::{Blob, BlobId};

/// Storage for the log. The store calls it from one thread, and calls may block.
pub trait Disk: Send + 'static {
    /// Loads the stored state.
    fn load(&mut self) -> io::Result<Stored>;

    /// Writes atomically and durably.
    ///
    /// After [`io::ErrorKind::StorageFull`] or [`io::ErrorKind::QuotaExceeded`], earlier writes must be intact, and the
    /// store retries the same write later. Any other error stops the store.
    fn write(&mut self, write: &Write) -> io::Result<()>;

    /// Reads a blob; `None` if it is not stored.
    fn blob(&mut self, id: BlobId) -> io::Result<Option<Bytes>>;

    /// Reads a chunk of the stored snapshot at `offset`. It may have any size, but is empty only at the end. The next
    /// chunk starts where this one ends. Returns `None` if the stored snapshot is not the one at `index`.
    fn snapshot(&mut self, index: u64, offset: u64) -> io::Result<Option<Bytes>>;

    /// Reads the next batch of blobs after `after`, ordered by ID. The batch is empty only at the end.
    fn blobs(&mut self, after: Option<BlobId>) -> io::Result<Vec<Blob>>;
}

/// The target size of a chunk in a snapshot transfer.
pub(crate) const TRANSFER_CHUNK_BYTES: usize = 1 << 20;

/// A disk that discards all writes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Volatile;

impl Disk for Volatile {
    fn load(&mut self) -> io::Result<Stored> {
        Ok(Stored::default())
    }

    fn write(&mut self, _: &Write) -> io::Result<()> {
        Ok(())
    }

    fn blob(&mut self, _: BlobId) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    fn snapshot(&mut self, _: u64, _: u64) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    fn blobs(&mut self, _: Option<BlobId>) -> io::Result<Vec<Blob>> {
        Ok(Vec::new())
    }
}

/// An in-memory disk for tests. Clones share their contents, so opening a store on a clone simulates a restart.
#[derive(Debug, Clone, Default)]
pub struct MemoryDisk {
    contents: Arc<Mutex<Contents>>,
}

#[derive(Debug, Default)]
struct Contents {
    stored: Stored,
    pieces: Vec<Piece>,
    blobs: BTreeMap<BlobId, Bytes>,
    /// Blobs of a snapshot that is not installed yet.
    received: BTreeMap<BlobId, Bytes>,
}

impl MemoryDisk {
    /// Creates an empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty disk for a member that will join an existing cluster.
    pub fn joining() -> Self {
        let disk = Self::default();
        disk.with(|contents| contents.stored.joining = true);
        disk
    }

    /// Sets the owner of the disk.
    pub fn owned_by(self, identity: Identity) -> Self {
        self.with(|contents| contents.stored.identity = Some(identity));
        self
    }

    fn with<T>(&self, f: impl FnOnce(&mut Contents) -> T) -> T {
        f(&mut self.contents.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Disk for MemoryDisk {
    fn load(&mut self) -> io::Result<Stored> {
        Ok(self.with(|contents| {
            contents.pieces.clear();
            contents.stored.clone()
        }))
    }

    fn write(&mut self, write: &Write) -> io::Result<()> {
        self.with(|contents| {
            if let Some(hard) = write.hard {
                contents.stored.hard = hard;
            }
            if let Some(snapshot) = &write.install {
                contents.stored.joining = false;
                contents.stored.snapshot = Some(snapshot.clone());
                contents.stored.entries.clear();
                contents.pieces.clear();
                contents.blobs = std::mem::take(&mut contents.received);
            }
            if let Some(first) = write.entries.first() {
                contents
                    .stored
                    .entries
                    .retain(|entry| entry.index < first.index);
                contents
                    .stored
                    .entries
                    .extend(write.entries.iter().cloned());
            }
            if let Some(piece) = &write.piece {
                if piece.offset == 0 {
                    contents.pieces.clear();
                }
                contents.pieces.push(piece.clone());
                if piece.last {
                    let pieces = std::mem::take(&mut contents.pieces);
                    let data: Vec<_> = pieces.iter().map(|piece| &piece.data[..]).collect();
                    contents.stored.snapshot = Some(Snapshot {
                        index: piece.index,
                        term: piece.term,
                        members: piece.members.clone(),
                        data: data.concat().into(),
                    });
                    contents
                        .stored
                        .entries
                        .retain(|entry| entry.index > piece.index);
                }
            }
            if let Some(received) = &write.received {
                if received.first {
                    contents.received.clear();
                }
                let blobs = received.blobs.iter();
                contents
                    .received
                    .extend(blobs.map(|blob| (blob.id, blob.bytes.clone())));
            }
            for change in &write.blobs {
                match change {
                    BlobChange::Put(blob) => {
                        drop(contents.blobs.insert(blob.id, blob.bytes.clone()))
                    }
                    BlobChange::Delete(id) => drop(contents.blobs.remove(id)),
                }
            }
        });
        Ok(())
    }

    fn blob(&mut self, id: BlobId) -> io::Result<Option<Bytes>> {
        Ok(self.with(|contents| contents.blobs.get(&id).cloned()))
    }

    fn snapshot(&mut self, index: u64, offset: u64) -> io::Result<Option<Bytes>> {
        Ok(self.with(|contents| {
            let snapshot = contents.stored.snapshot.as_ref();
            let data = &snapshot.filter(|snapshot| snapshot.index == index)?.data;
            let start = usize::try_from(offset).ok()?;
            let end = data.len().min(start + TRANSFER_CHUNK_BYTES);
            (start <= end).then(|| data.slice(start..end))
        }))
    }

    fn blobs(&mut self, after: Option<BlobId>) -> io::Result<Vec<Blob>> {
        Ok(self.with(|contents| {
            let start = after.map_or(Bound::Unbounded, Bound::Excluded);
            let mut blobs = Vec::new();
            let mut size = 0;
            for (id, bytes) in contents.blobs.range((start, Bound::Unbounded)) {
                size += bytes.len();
                let id = *id;
                let bytes = bytes.clone();
                blobs.push(Blob { id, bytes });
                if size >= TRANSFER_CHUNK_BYTES {
                    break;
                }
            }
            blobs
        }))
    }
}
