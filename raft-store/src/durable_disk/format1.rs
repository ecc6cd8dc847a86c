//! Migrates a log from format 1. Its rows have the current layout, but its commands and snapshot do not, so the caller
//! replays them and supplies the resulting state.
//!
//! | step | after a crash |
//! | --- | --- |
//! | copy the old log to a temporary file and rename it to the backup | the migration reruns; an identical backup is reused |
//! | write the new log to a temporary file | the same; the temporary file is overwritten |
//! | rename it over the old log | the migration is complete |
//!
//! **Invariant**: the old log is never modified, and is replaced only after its backup and the new log are durable.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::{DurableDisk, FILE, OpenError, create_private, sync_directory};
use crate::disk::{Disk as _, TRANSFER_CHUNK_BYTES};
use crate::log::{HardState, Identity, Payload, Received, Snapshot, Stored, Write};
use crate::machine::{Blob, BlobId};
use crate::membership::Members;

/// A log in format 1, locked and open for reading. It has one member.
#[derive(Debug)]
pub struct Format1Log {
    /// Its writes are buffered and never flushed.
    disk: DurableDisk,
    stored: Stored,
    directory: PathBuf,
}

impl Format1Log {
    /// The format, as [`OpenError::Older`] reports it.
    pub const FORMAT: u32 = 1;

    /// Opens and verifies the log in `directory`.
    pub fn open(directory: &Path) -> Result<Self, OpenError> {
        let formats = Self::FORMAT..=Self::FORMAT;
        let disk = DurableDisk::open_locked(directory, &formats)?;
        let stored = disk.read_all().map_err(|error| disk.open_error(error))?;
        let stored = stored.map_err(|damage| OpenError::Damaged {
            file: disk.name.clone(),
            what: damage.to_string(),
        })?;
        Ok(Self {
            disk,
            stored,
            directory: directory.to_owned(),
        })
    }

    /// Returns the cluster and member that the log belongs to.
    pub fn identity(&self) -> Identity {
        self.disk.identity()
    }

    /// Returns the snapshot that precedes [`Self::commands`], if any.
    pub fn snapshot(&self) -> Option<&[u8]> {
        Some(&self.stored.snapshot.as_ref()?.data)
    }

    /// Returns the commands after the snapshot, with their indexes. All are committed, since the only member persisted
    /// them.
    pub fn commands(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let entries = self.stored.entries.iter();
        entries.filter_map(|entry| match &entry.payload {
            Payload::Command { command, .. } => Some((entry.index, &command[..])),
            Payload::Empty | Payload::Members(_) => None,
        })
    }

    /// Replaces the log with one in the current format, with `state` as its snapshot and only the blobs listed in
    /// `blobs`. Returns the path of the old log's backup.
    pub fn migrate(mut self, state: Bytes, blobs: &BTreeSet<BlobId>) -> Result<PathBuf, OpenError> {
        let name = self.disk.name.clone();
        let with_name = |source| OpenError::Io {
            file: name.clone(),
            source,
        };
        let backup = self.back_up().map_err(with_name)?;
        let temporary = self.directory.join(format!("{FILE}.new"));
        let file = Arc::new(open_temporary(&temporary).map_err(with_name)?);
        let mut new = DurableDisk::create_joining_on(file, name.clone(), self.identity())?;
        self.copy_blobs(&mut new, blobs).map_err(with_name)?;
        new.write(&self.install(state)).map_err(with_name)?;
        drop(new);
        fs::rename(&temporary, self.directory.join(FILE)).map_err(with_name)?;
        sync_directory(&self.directory).map_err(with_name)?;
        Ok(backup)
    }

    /// Copies the log to the first backup name that is free or has the same content. A backup with other content remains from an
    /// earlier migration, after which the old version ran again.
    fn back_up(&self) -> io::Result<PathBuf> {
        let content = fs::read(self.directory.join(FILE))?;
        let mut backup = self.directory.join(format!("{FILE}.format1"));
        let mut number = 1;
        while backup.try_exists()? && fs::read(&backup)? != content {
            number += 1;
            backup.set_file_name(format!("{FILE}.format1.{number}"));
        }
        if !backup.try_exists()? {
            let temporary = self.directory.join(format!("{FILE}.new"));
            let mut file = open_temporary(&temporary)?;
            file.write_all(&content)?;
            file.sync_all()?;
            fs::rename(&temporary, &backup)?;
        }
        sync_directory(&self.directory)?;
        Ok(backup)
    }

    fn copy_blobs(&mut self, new: &mut DurableDisk, ids: &BTreeSet<BlobId>) -> io::Result<()> {
        // The blobs of the last entries may not have reached their table.
        let mut logged = BTreeMap::new();
        for entry in &self.stored.entries {
            if let Payload::Command { blobs, .. } = &entry.payload {
                logged.extend(blobs.iter().map(|blob| (blob.id, &blob.bytes)));
            }
        }
        let mut ids = ids.iter().copied().peekable();
        while ids.peek().is_some() {
            let mut blobs = Vec::new();
            let mut size = 0;
            while size < TRANSFER_CHUNK_BYTES
                && let Some(id) = ids.next()
            {
                let bytes = match logged.get(&id) {
                    Some(bytes) => Some(Bytes::clone(bytes)),
                    None => self.disk.blob(id)?,
                };
                size += bytes.as_ref().map_or(0, Bytes::len);
                blobs.extend(bytes.map(|bytes| Blob { id, bytes }));
            }
            new.write(&Write {
                received: Some(Received {
                    first: false,
                    blobs,
                }),
                ..Write::default()
            })?;
        }
        Ok(())
    }

    /// Returns the write that installs `state` as the snapshot. Its index follows the last entry, so it is never 0.
    fn install(&self, state: Bytes) -> Write {
        let index = self.disk.meta.last + 1;
        let term = self.stored.hard.term + 1;
        Write {
            hard: Some(HardState {
                term,
                vote: 0,
                commit: index,
            }),
            install: Some(Snapshot {
                index,
                term,
                members: Members::single(self.identity().member),
                data: state,
            }),
            ..Write::default()
        }
    }
}

/// Opens and truncates a temporary file, which an interrupted migration may have left behind.
fn open_temporary(path: &Path) -> io::Result<File> {
    let file = create_private(path)?;
    file.set_len(0)?;
    Ok(file)
}
