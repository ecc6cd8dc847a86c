//! The production disk: log, hard state, snapshots and blobs in one redb file.
//!
//! Every write is a two-phase commit, so corruption of the latest commit never rolls back acknowledged data. Opening
//! verifies the checksums of all pages, the header and the entries, and that the log has no gaps.
//!
//! **Invariant**: a corrupt file is rejected and left unmodified.

mod format1;
#[cfg(test)]
mod tests;

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::ops::{Bound, RangeInclusive};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use redb::{Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition};

use crate::backend::{Backend, RandomAccessFile};
use crate::disk::{Disk, TRANSFER_CHUNK_BYTES};
use crate::file_lock::FileLock;
use crate::log::{
    BlobChange, ClusterId, Entry, HardState, Identity, MemberId, Payload, Piece, Snapshot, Stored,
    Write, take,
};
use crate::machine::{Blob, BlobId};
use crate::membership::Members;

pub use format1::Format1Log;

/// A single row, [`Meta`].
const META: TableDefinition<'_, u8, &[u8]> = TableDefinition::new("meta");
/// Key: index. Value: checksum, term, payload.
const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
/// Key: index of the snapshot, and offset in it. The checksum of the whole snapshot is in the meta row.
const SNAPSHOT: TableDefinition<'_, (u64, u64), &[u8]> = TableDefinition::new("snapshot");
/// Key: id. Value: checksum, bytes.
const BLOBS: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("blobs");
/// Staged blobs of an incoming snapshot. This table replaces [`BLOBS`] when the snapshot is installed.
const RECEIVED: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("received");

/// The file format that this version writes.
const FORMAT: u32 = 3;
/// The oldest format that needs no migration. Its meta row ends before [`Meta::joining`].
const MIN_FORMAT: u32 = 2;
/// Size limit of a row. With the database's overhead, it fills a page whose size is a power of two.
const ROW_BYTES: usize = (64 << 10) - 512;
/// The page cache size. It can be small, because the log is read once and blobs rarely. With a quarter of this, the
/// benchmark `fleet` creates containers about 15% more slowly on three managers.
const CACHE_BYTES: usize = 16 << 20;
const FILE: &str = "log.redb";

/// An error opening or creating a log.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log does not exist.
    #[error("there is no log at `{file}`")]
    Missing {
        /// Path of the log.
        file: String,
    },
    /// The log already exists.
    #[error("the log `{file}` already exists; refusing to overwrite it")]
    Exists {
        /// Path of the log.
        file: String,
    },
    /// Another process has it open.
    #[error("the log `{file}` is in use by another process")]
    InUse {
        /// Path of the log.
        file: String,
    },
    /// The file is corrupt. It was not modified.
    #[error("the log `{file}` is damaged ({what}) and was not modified")]
    Damaged {
        /// Path of the log.
        file: String,
        /// Description of the damage.
        what: String,
    },
    /// A newer version wrote it.
    #[error(
        "the log `{file}` has format {format} and this version supports format {FORMAT}: \
         run the version that wrote it, or a newer one"
    )]
    Newer {
        /// Path of the log.
        file: String,
        /// Its format.
        format: u32,
    },
    /// An older version wrote it. [`Format1Log`] migrates it.
    #[error("the log `{file}` has format {format}, and must be migrated first")]
    Older {
        /// Path of the log.
        file: String,
        /// Its format.
        format: u32,
    },
    /// The log belongs to another cluster.
    #[error(
        "the log `{file}` belongs to cluster {found}, not to {expected}: \
         give this manager the data directory of its own cluster, or an empty one"
    )]
    OtherCluster {
        /// Path of the log.
        file: String,
        /// The cluster that it belongs to.
        found: ClusterId,
        /// The cluster that it should belong to.
        expected: ClusterId,
    },
    /// An I/O error.
    #[error("cannot open the log `{file}`")]
    Io {
        /// Path of the log.
        file: String,
        /// The error.
        source: io::Error,
    },
}

/// The content of the meta row. Everything else in the file must agree with it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Meta {
    identity: Identity,
    hard: HardState,
    /// The last log index, or the snapshot's index if the log is empty.
    last: u64,
    /// Index, term, size and checksum of the snapshot; zeros if there is none.
    snapshot: (u64, u64, u64, u32),
    blobs: u64,
    /// Whether the member has yet to join a cluster.
    joining: bool,
    /// The encoded membership at the snapshot. Empty for snapshots in the single-member formats.
    members: Bytes,
}

impl Meta {
    fn new(identity: Identity, joining: bool) -> Self {
        Self {
            identity,
            hard: HardState::default(),
            last: 0,
            snapshot: (0, 0, 0, 0),
            blobs: 0,
            joining,
            members: Bytes::new(),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = FORMAT.to_le_bytes().to_vec();
        bytes.extend_from_slice(&self.identity.cluster.0);
        bytes.extend_from_slice(&self.identity.member.0);
        let (index, term, size, checksum) = self.snapshot;
        let hard = self.hard;
        let numbers = [
            hard.term,
            hard.vote,
            hard.commit,
            self.last,
            self.blobs,
            index,
            term,
            size,
            u64::from(checksum),
        ];
        numbers
            .iter()
            .for_each(|number| bytes.extend_from_slice(&number.to_le_bytes()));
        bytes.push(u8::from(self.joining));
        bytes.extend_from_slice(&self.members);
        with_checksum(&bytes)
    }

    /// Decodes a meta row. The error is a format that is not in `formats`, or `None` if the row is damaged.
    fn decode(row: &[u8], formats: &RangeInclusive<u32>) -> Result<Self, Option<u32>> {
        let mut bytes = Bytes::copy_from_slice(verify_checksum(row).ok_or(None)?);
        let format = u32::from_le_bytes(take(&mut bytes).ok_or(None)?);
        if !formats.contains(&format) {
            return Err(Some(format));
        }
        let identity = Identity {
            cluster: ClusterId(take(&mut bytes).ok_or(None)?),
            member: MemberId(take(&mut bytes).ok_or(None)?),
        };
        let mut number = || take(&mut bytes).map(u64::from_le_bytes).ok_or(None);
        let hard = HardState {
            term: number()?,
            vote: number()?,
            commit: number()?,
        };
        let mut meta = Self {
            hard,
            last: number()?,
            blobs: number()?,
            snapshot: (
                number()?,
                number()?,
                number()?,
                u32::try_from(number()?).map_err(|_| None)?,
            ),
            ..Self::new(identity, false)
        };
        if format > MIN_FORMAT {
            meta.joining = take::<1>(&mut bytes).ok_or(None)?[0] != 0;
            meta.members = bytes;
        }
        Ok(meta)
    }
}

/// Puts a checksum in front of `bytes`.
fn with_checksum(bytes: &[u8]) -> Vec<u8> {
    [&crc32fast::hash(bytes).to_le_bytes(), bytes].concat()
}

/// Verifies and strips the checksum added by [`with_checksum`]. Returns `None` on a mismatch.
fn verify_checksum(row: &[u8]) -> Option<&[u8]> {
    let (checksum, bytes) = row.split_first_chunk::<4>()?;
    (u32::from_le_bytes(*checksum) == crc32fast::hash(bytes)).then_some(bytes)
}

/// The progress of a partially written snapshot.
#[derive(Debug, Clone)]
struct PartialSnapshot {
    index: u64,
    size: u64,
    checksum: crc32fast::Hasher,
}

/// A log in a file, which it locks exclusively.
#[derive(Debug)]
pub struct DurableDisk<F = File> {
    file: Backend<F>,
    /// The file's name in errors.
    name: String,
    /// Closed between a failed write and the next one.
    database: Option<Database>,
    meta: Meta,
    partial: Option<PartialSnapshot>,
    /// The last field, so that it is dropped last: the database writes to the file while it closes.
    lock: Option<FileLock>,
}

impl DurableDisk {
    /// Atomically creates the log of a new single-member cluster in `directory`, which must exist.
    pub fn create(directory: &Path, identity: Identity) -> Result<Self, OpenError> {
        Self::create_in(directory, identity, false)
    }

    /// Like [`Self::create`], but for a member that will join an existing cluster. Its ID must be new.
    pub fn create_joining(directory: &Path, identity: Identity) -> Result<Self, OpenError> {
        Self::create_in(directory, identity, true)
    }

    /// Like [`Self::create_joining`], but calls `fill` before renaming the log into place. If that fails, no log is
    /// created.
    pub fn create_filled(
        directory: &Path,
        identity: Identity,
        fill: impl FnOnce(&mut Self) -> io::Result<()>,
    ) -> Result<Self, OpenError> {
        Self::create_with(directory, identity, true, fill)
    }

    fn create_in(directory: &Path, identity: Identity, joining: bool) -> Result<Self, OpenError> {
        Self::create_with(directory, identity, joining, |_| Ok(()))
    }

    fn create_with(
        directory: &Path,
        identity: Identity,
        joining: bool,
        fill: impl FnOnce(&mut Self) -> io::Result<()>,
    ) -> Result<Self, OpenError> {
        let path = directory.join(FILE);
        let name = path.display().to_string();
        if path.exists() {
            return Err(OpenError::Exists { file: name });
        }
        let with_name = |source| OpenError::Io {
            file: name.clone(),
            source,
        };
        let temporary = directory.join(format!("{FILE}.new"));
        let file = create_private(&temporary).map_err(with_name)?;
        let lock = lock(&file, &name)?;
        file.set_len(0).map_err(with_name)?;
        let mut disk = Self::create_as(Arc::new(file), name.clone(), identity, joining)?;
        disk.lock = Some(lock);
        if let Err(error) = fill(&mut disk) {
            // A leftover temporary file is harmless: the next attempt overwrites it.
            let _ = std::fs::remove_file(&temporary);
            return Err(with_name(error));
        }
        std::fs::rename(&temporary, &path).map_err(with_name)?;
        sync_directory(directory).map_err(with_name)?;
        Ok(disk)
    }

    /// Opens and verifies the log in `directory`.
    pub fn open(directory: &Path) -> Result<Self, OpenError> {
        Self::open_locked(directory, &(MIN_FORMAT..=FORMAT))
    }

    /// Locks and opens the log in `directory`, which must be in one of `formats`.
    fn open_locked(directory: &Path, formats: &RangeInclusive<u32>) -> Result<Self, OpenError> {
        let path = directory.join(FILE);
        let name = path.display().to_string();
        let file = match OpenOptions::new().read(true).write(true).open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(OpenError::Missing { file: name });
            }
            Err(source) => return Err(OpenError::Io { file: name, source }),
        };
        let lock = lock(&file, &name)?;
        let mut disk = Self::open_in_format(Arc::new(file), name, formats)?;
        disk.lock = Some(lock);
        Ok(disk)
    }

    /// Returns true if `directory` contains a log, intact or not.
    pub fn exists(directory: &Path) -> bool {
        directory.join(FILE).exists()
    }

    /// Returns the path of the log in `directory`.
    pub fn path(directory: &Path) -> PathBuf {
        directory.join(FILE)
    }
}

/// Opens a file, or creates it with mode 0600 because commands may contain secrets.
fn create_private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let options = options.read(true).write(true).create(true).truncate(false);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(options, 0o600);
    options.open(path)
}

/// Locks the file. Errors use `name` for it.
fn lock(file: &File, name: &str) -> Result<FileLock, OpenError> {
    let name = name.to_owned();
    match FileLock::try_acquire(file) {
        Ok(lock) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse { file: name }),
        Err(TryLockError::Error(source)) => Err(OpenError::Io { file: name, source }),
    }
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

impl<F: RandomAccessFile> DurableDisk<F> {
    /// Creates the log of a new cluster in an empty file. Errors use `name` for the file.
    pub fn create_on(file: Arc<F>, name: String, identity: Identity) -> Result<Self, OpenError> {
        Self::create_as(file, name, identity, false)
    }

    /// Like [`Self::create_on`], but for a member that will join an existing cluster.
    pub fn create_joining_on(
        file: Arc<F>,
        name: String,
        identity: Identity,
    ) -> Result<Self, OpenError> {
        Self::create_as(file, name, identity, true)
    }

    fn create_as(
        file: Arc<F>,
        name: String,
        identity: Identity,
        joining: bool,
    ) -> Result<Self, OpenError> {
        let mut disk = Self {
            database: None,
            meta: Meta::new(identity, joining),
            partial: None,
            file: Backend::new(file),
            name,
            lock: None,
        };
        let created = builder(false).create_with_backend(disk.file.clone());
        disk.database = Some(created.map_err(|error| disk.open_error(error))?);
        disk.write(&Write::default())
            .map_err(|source| OpenError::Io {
                file: disk.name.clone(),
                source,
            })?;
        Ok(disk)
    }

    /// Opens and verifies the log in this file. Errors use `name` for the file.
    pub fn open_on(file: Arc<F>, name: String) -> Result<Self, OpenError> {
        Self::open_in_format(file, name, &(MIN_FORMAT..=FORMAT))
    }

    fn open_in_format(
        file: Arc<F>,
        name: String,
        formats: &RangeInclusive<u32>,
    ) -> Result<Self, OpenError> {
        let damaged = |what: &str| OpenError::Damaged {
            file: name.clone(),
            what: what.to_owned(),
        };
        let file = Backend::new(file);
        let intact = file.is_intact().map_err(|source| OpenError::Io {
            file: name.clone(),
            source,
        })?;
        if !intact {
            return Err(damaged("header checksum mismatch"));
        }
        // Buffer writes until the whole file is verified.
        file.start_buffering();
        let placeholder = Identity {
            cluster: ClusterId([0; 16]),
            member: MemberId([0; 16]),
        };
        let mut disk = Self {
            file,
            database: None,
            meta: Meta::new(placeholder, false),
            partial: None,
            name: name.clone(),
            lock: None,
        };
        let backend = disk.file.clone();
        let opened = AssertUnwindSafe(|| builder(true).create_with_backend(backend));
        let opened = catch_unwind(opened).map_err(|_| damaged("it cannot be read"))?;
        disk.database = Some(opened.map_err(|error| disk.open_error(error))?);
        let row = disk.meta_row().map_err(|error| disk.open_error(error))?;
        let row = row.ok_or_else(|| damaged("metadata is missing"))?;
        disk.meta = Meta::decode(&row, formats).map_err(|format| match format {
            Some(format) if format < *formats.start() => OpenError::Older {
                file: name.clone(),
                format,
            },
            Some(format) => OpenError::Newer {
                file: name.clone(),
                format,
            },
            None => damaged("metadata is corrupt"),
        })?;
        Ok(disk)
    }

    /// Returns the cluster and member that the log belongs to.
    pub fn identity(&self) -> Identity {
        self.meta.identity
    }

    /// Returns this log if it belongs to `cluster`, else an error.
    pub fn of_cluster(self, cluster: ClusterId) -> Result<Self, OpenError> {
        let found = self.meta.identity.cluster;
        if found == cluster {
            return Ok(self);
        }
        Err(OpenError::OtherCluster {
            file: self.name,
            found,
            expected: cluster,
        })
    }

    fn open_error(&self, error: impl Into<redb::Error>) -> OpenError {
        let file = self.name.clone();
        match error.into() {
            redb::Error::DatabaseAlreadyOpen => OpenError::InUse { file },
            redb::Error::Io(source)
                if !matches!(
                    source.kind(),
                    // The file is too short, or not a database.
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData
                ) =>
            {
                OpenError::Io { file, source }
            }
            error => OpenError::Damaged {
                file,
                what: error.to_string(),
            },
        }
    }

    fn meta_row(&self) -> Result<Option<Vec<u8>>, redb::Error> {
        let Some(database) = &self.database else {
            return Ok(None);
        };
        let table = database.begin_read()?.open_table(META)?;
        Ok(table.get(0)?.map(|row| row.value().to_vec()))
    }

    /// Reads the stored state. The inner error describes corruption.
    fn read_all(&self) -> Result<Result<Stored, Damage>, redb::Error> {
        let Some(database) = &self.database else {
            return Ok(Err(Damage::Closed));
        };
        let transaction = database.begin_read()?;
        let (index, term, size, checksum) = self.meta.snapshot;
        let mut snapshot = None;
        if index != 0 {
            let mut data = Vec::with_capacity(usize::try_from(size).unwrap_or_default());
            let table = transaction.open_table(SNAPSHOT)?;
            for row in table.range((index, 0)..=(index, u64::MAX))? {
                let (key, bytes) = row?;
                if key.value().1 != data.len() as u64 {
                    return Ok(Err(Damage::SnapshotGap(index)));
                }
                data.extend_from_slice(bytes.value());
            }
            if data.len() as u64 != size || crc32fast::hash(&data) != checksum {
                return Ok(Err(Damage::CorruptSnapshot(index)));
            }
            let members = if self.meta.members.is_empty() {
                Some(Members::single(self.meta.identity.member))
            } else {
                Members::decode(self.meta.members.clone())
            };
            let Some(members) = members else {
                return Ok(Err(Damage::CorruptMembers));
            };
            snapshot = Some(Snapshot {
                index,
                term,
                members,
                data: data.into(),
            });
        }
        let mut entries = Vec::new();
        for row in transaction.open_table(LOG)?.range(0..)? {
            let (key, bytes) = row?;
            let expected = index + 1 + entries.len() as u64;
            if key.value() != expected {
                return Ok(Err(Damage::MissingEntry(expected)));
            }
            let Some(entry) = decode_entry(expected, bytes.value()) else {
                return Ok(Err(Damage::CorruptEntry(expected)));
            };
            entries.push(entry);
        }
        let last = index + entries.len() as u64;
        if last != self.meta.last {
            return Ok(Err(Damage::MissingEntry(last + 1)));
        }
        let blobs = transaction.open_table(BLOBS)?.len()?;
        if blobs != self.meta.blobs {
            return Ok(Err(Damage::BlobCount {
                expected: self.meta.blobs,
                found: blobs,
            }));
        }
        Ok(Ok(Stored {
            identity: Some(self.meta.identity),
            joining: self.meta.joining,
            hard: self.meta.hard,
            snapshot,
            entries,
        }))
    }

    /// Writes to the database. Returns the new meta row and partial snapshot.
    fn commit(&self, write: &Write) -> Result<(Meta, Option<PartialSnapshot>), redb::Error> {
        let Some(database) = &self.database else {
            return Err(redb::Error::DatabaseClosed);
        };
        let mut meta = self.meta.clone();
        let mut partial = self.partial.clone();
        let mut transaction = database.begin_write()?;
        transaction.set_two_phase_commit(true);
        if let Some(snapshot) = &write.install {
            install(&transaction, &mut meta, snapshot)?;
            partial = None;
        }
        if let Some(received) = &write.received {
            if received.first {
                transaction.delete_table(RECEIVED)?;
            }
            let mut table = transaction.open_table(RECEIVED)?;
            for blob in &received.blobs {
                table.insert(&blob.id.0, with_checksum(&blob.bytes).as_slice())?;
            }
        }
        {
            let mut log = transaction.open_table(LOG)?;
            if let Some(first) = write.entries.first() {
                if first.index <= meta.last {
                    log.retain_in(first.index.., |_, _| false)?;
                }
                for entry in &write.entries {
                    log.insert(entry.index, encode_entry(entry).as_slice())?;
                    meta.last = entry.index;
                }
            }
            let mut snapshots = transaction.open_table(SNAPSHOT)?;
            if let Some(piece) = &write.piece {
                if piece.offset == 0 {
                    let current = meta.snapshot.0;
                    snapshots.retain(|(index, _), _| index == current)?;
                    partial = None;
                }
                partial = Some(put_piece(&mut snapshots, partial, piece)?);
                if piece.last {
                    snapshots.retain(|(index, _), _| index == piece.index)?;
                    log.retain_in(..=piece.index, |_, _| false)?;
                    let partial = partial.take();
                    let size = partial.as_ref().map_or(0, |partial| partial.size);
                    let checksum = partial.map_or(0, |partial| partial.checksum.finalize());
                    meta.snapshot = (piece.index, piece.term, size, checksum);
                    meta.members = piece.members.encode();
                }
            }
            let mut blobs = transaction.open_table(BLOBS)?;
            for change in &write.blobs {
                match change {
                    BlobChange::Put(blob) => {
                        blobs.insert(&blob.id.0, with_checksum(&blob.bytes).as_slice())?;
                    }
                    BlobChange::Delete(id) => {
                        blobs.remove(&id.0)?;
                    }
                }
            }
            meta.blobs = blobs.len()?;
            meta.hard = write.hard.unwrap_or(meta.hard);
            let mut table = transaction.open_table(META)?;
            table.insert(0, meta.encode().as_slice())?;
        }
        transaction.commit()?;
        Ok((meta, partial))
    }

    /// Reopens the database after a failed write. Earlier data is intact.
    fn reopen(&mut self) -> io::Result<()> {
        if self.database.is_none() {
            let opened = builder(false).create_with_backend(self.file.clone());
            self.database = Some(opened.map_err(io_error)?);
        }
        Ok(())
    }
}

fn builder(check: bool) -> redb::Builder {
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_BYTES);
    builder.set_check_integrity_on_open(check);
    builder
}

/// Replaces the stored state with a received snapshot and its blobs.
fn install(
    transaction: &redb::WriteTransaction,
    meta: &mut Meta,
    snapshot: &Snapshot,
) -> Result<(), redb::Error> {
    transaction.delete_table(LOG)?;
    transaction.delete_table(BLOBS)?;
    // A rename needs a table, even if there are no blobs.
    drop(transaction.open_table(RECEIVED)?);
    transaction.rename_table(RECEIVED, BLOBS)?;
    transaction.delete_table(SNAPSHOT)?;
    let mut rows = transaction.open_table(SNAPSHOT)?;
    let mut offset = 0;
    for row in snapshot.data.chunks(ROW_BYTES) {
        rows.insert((snapshot.index, offset), row)?;
        offset += row.len() as u64;
    }
    let checksum = crc32fast::hash(&snapshot.data);
    meta.snapshot = (snapshot.index, snapshot.term, offset, checksum);
    meta.members = snapshot.members.encode();
    meta.last = snapshot.index;
    meta.joining = false;
    Ok(())
}

fn put_piece(
    snapshots: &mut redb::Table<'_, (u64, u64), &'static [u8]>,
    partial: Option<PartialSnapshot>,
    piece: &Piece,
) -> Result<PartialSnapshot, redb::Error> {
    let mut partial = partial.unwrap_or_else(|| PartialSnapshot {
        index: piece.index,
        size: 0,
        checksum: crc32fast::Hasher::new(),
    });
    assert_eq!(
        (partial.index, partial.size),
        (piece.index, piece.offset),
        "snapshot chunks must be contiguous"
    );
    for row in piece.data.chunks(ROW_BYTES) {
        snapshots.insert((piece.index, partial.size), row)?;
        partial.size += row.len() as u64;
        partial.checksum.update(row);
    }
    Ok(partial)
}

fn encode_entry(entry: &Entry) -> Vec<u8> {
    let payload = entry.payload.encode();
    let mut row = vec![0; 4];
    row.extend_from_slice(&entry.term.to_le_bytes());
    row.extend_from_slice(&payload);
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(&entry.index.to_le_bytes());
    checksum.update(&row[4..]);
    row[..4].copy_from_slice(&checksum.finalize().to_le_bytes());
    row
}

fn decode_entry(index: u64, row: &[u8]) -> Option<Entry> {
    let (checksum, bytes) = row.split_first_chunk::<4>()?;
    let mut expected = crc32fast::Hasher::new();
    expected.update(&index.to_le_bytes());
    expected.update(bytes);
    if u32::from_le_bytes(*checksum) != expected.finalize() {
        return None;
    }
    let (term, payload) = bytes.split_first_chunk::<8>()?;
    Some(Entry {
        index,
        term: u64::from_le_bytes(*term),
        payload: Payload::decode(Bytes::copy_from_slice(payload))?,
    })
}

fn io_error(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(error) => error,
        error => io::Error::other(error),
    }
}

/// Why a readable database does not contain a valid state.
#[derive(Debug, thiserror::Error)]
enum Damage {
    #[error("it is closed")]
    Closed,
    #[error("the snapshot at entry {0} has a gap")]
    SnapshotGap(u64),
    #[error("the snapshot at entry {0} is corrupt")]
    CorruptSnapshot(u64),
    #[error("its members cannot be decoded")]
    CorruptMembers,
    #[error("entry {0} is missing")]
    MissingEntry(u64),
    #[error("entry {0} is corrupt")]
    CorruptEntry(u64),
    #[error("expected {expected} blobs, found {found}")]
    BlobCount { expected: u64, found: u64 },
}

impl<F: RandomAccessFile> Disk for DurableDisk<F> {
    fn load(&mut self) -> io::Result<Stored> {
        let damaged = |what| {
            io::Error::other(OpenError::Damaged {
                file: self.name.clone(),
                what,
            })
        };
        match self.read_all() {
            Ok(Ok(stored)) => {
                self.file.stop_buffering()?;
                Ok(stored)
            }
            Ok(Err(damage)) => Err(damaged(damage.to_string())),
            Err(error) => Err(io::Error::other(self.open_error(error))),
        }
    }

    /// # Panics
    ///
    /// If called before [`load`](Self::load), which completes the checks.
    fn write(&mut self, write: &Write) -> io::Result<()> {
        assert!(
            !self.file.is_buffering(),
            "the log must be loaded before it is written"
        );
        self.reopen()?;
        match self.commit(write) {
            Ok((meta, partial)) => {
                self.meta = meta;
                self.partial = partial;
                Ok(())
            }
            Err(error) => {
                // After a failure the database rejects writes until it is reopened.
                self.database = None;
                Err(io_error(error))
            }
        }
    }

    fn blob(&mut self, id: BlobId) -> io::Result<Option<Bytes>> {
        self.reopen()?;
        let read = |database: &Database| -> Result<_, redb::Error> {
            let table = database.begin_read()?.open_table(BLOBS)?;
            Ok(table.get(&id.0)?.map(|row| row.value().to_vec()))
        };
        let Some(database) = &self.database else {
            return Ok(None);
        };
        let Some(row) = read(database).map_err(io_error)? else {
            return Ok(None);
        };
        let bytes = verify_checksum(&row).map(Bytes::copy_from_slice);
        bytes.map(Some).ok_or_else(|| corrupt_blob(id))
    }

    fn snapshot(&mut self, index: u64, offset: u64) -> io::Result<Option<Bytes>> {
        self.reopen()?;
        let read = |database: &Database| -> Result<_, redb::Error> {
            let table = database.begin_read()?.open_table(SNAPSHOT)?;
            let mut data = Vec::new();
            for row in table.range((index, offset)..=(index, u64::MAX))? {
                data.extend_from_slice(row?.1.value());
                if data.len() >= TRANSFER_CHUNK_BYTES {
                    break;
                }
            }
            Ok(data.into())
        };
        match &self.database {
            Some(database) if self.meta.snapshot.0 == index => {
                read(database).map(Some).map_err(io_error)
            }
            _ => Ok(None),
        }
    }

    fn blobs(&mut self, after: Option<BlobId>) -> io::Result<Vec<Blob>> {
        self.reopen()?;
        let Some(database) = &self.database else {
            return Ok(Vec::new());
        };
        let read = || -> Result<Vec<(BlobId, Vec<u8>)>, redb::Error> {
            let table = database.begin_read()?.open_table(BLOBS)?;
            let start = after
                .as_ref()
                .map_or(Bound::Unbounded, |id| Bound::Excluded(&id.0));
            let mut rows = Vec::new();
            let mut size = 0;
            for row in table.range((start, Bound::Unbounded))? {
                let (id, bytes) = row?;
                size += bytes.value().len();
                rows.push((BlobId(*id.value()), bytes.value().to_vec()));
                if size >= TRANSFER_CHUNK_BYTES {
                    break;
                }
            }
            Ok(rows)
        };
        let intact = |(id, row): (BlobId, Vec<u8>)| {
            let bytes = verify_checksum(&row).map(Bytes::copy_from_slice);
            let bytes = bytes.ok_or_else(|| corrupt_blob(id))?;
            Ok(Blob { id, bytes })
        };
        read().map_err(io_error)?.into_iter().map(intact).collect()
    }
}

fn corrupt_blob(id: BlobId) -> io::Error {
    let text = format!("blob {id:?} is corrupt");
    io::Error::new(io::ErrorKind::InvalidData, text)
}
