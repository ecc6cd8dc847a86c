//! Migrates a log in format 1. Its rows are laid out as today's, but its commands and its snapshot are not, so the caller replays
//! them and supplies the resulting state.
//!
//! | step | after a kill |
//! | --- | --- |
//! | copy the old log to a draft, and rename that to the backup's name | the old log is migrated again; an equal backup is reused |
//! | write the new log as a draft | the same; the draft is overwritten |
//! | rename the draft to the log's name | the migration is complete |
//!
//! **Invariant**: the old log is never written to, and is replaced only after its backup and the new log are on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::{DurableDisk, FILE, OpenError, create_private, sync_directory};
use crate::disk::{Disk as _, PART_BYTES};
use crate::log::{HardState, Identity, Payload, Received, Snapshot, Stored, Write};
use crate::machine::{Blob, BlobId};
use crate::membership::Members;

/// A log in format 1, locked and open for reading. It has one member.
#[derive(Debug)]
pub struct Format1Log {
    /// Its writes are held back for good.
    disk: DurableDisk,
    stored: Stored,
    directory: PathBuf,
}

impl Format1Log {
    /// The format, as [`OpenError::Older`] reports it.
    pub const FORMAT: u32 = 1;

    /// Opens the log in `directory` and checks all of it.
    pub fn open(directory: &Path) -> Result<Self, OpenError> {
        let formats = Self::FORMAT..=Self::FORMAT;
        let disk = DurableDisk::open_locked(directory, &formats)?;
        let stored = disk.read_all().map_err(|error| disk.refusal(error))?;
        let stored = stored.map_err(|what| OpenError::Damaged {
            file: disk.name.clone(),
            what,
        })?;
        Ok(Self {
            disk,
            stored,
            directory: directory.to_owned(),
        })
    }

    /// The cluster and member that the log belongs to.
    pub fn identity(&self) -> Identity {
        self.disk.identity()
    }

    /// The machine's state before the first of [`Self::commands`], unless that is the first of all.
    pub fn snapshot(&self) -> Option<&[u8]> {
        Some(&self.stored.snapshot.as_ref()?.data)
    }

    /// The commands after the snapshot, with their indexes. All count as committed, since the only member has them on disk.
    pub fn commands(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let entries = self.stored.entries.iter();
        entries.filter_map(|entry| match &entry.payload {
            Payload::Command { command, .. } => Some((entry.index, &command[..])),
            Payload::Empty | Payload::Members(_) => None,
        })
    }

    /// Replaces the log by one in today's format that has `state` as its snapshot, and those of the old blobs that are in `blobs`.
    /// Returns the path of the old log's backup.
    pub fn migrate(mut self, state: Bytes, blobs: &BTreeSet<BlobId>) -> Result<PathBuf, OpenError> {
        let name = self.disk.name.clone();
        let named = |source| OpenError::Io {
            file: name.clone(),
            source,
        };
        let backup = self.back_up().map_err(named)?;
        let draft = self.directory.join(format!("{FILE}.new"));
        let file = Arc::new(open_draft(&draft).map_err(named)?);
        let mut new = DurableDisk::create_joining_on(file, name.clone(), self.identity())?;
        self.copy_blobs(&mut new, blobs).map_err(named)?;
        new.write(&self.install(state)).map_err(named)?;
        drop(new);
        fs::rename(&draft, self.directory.join(FILE)).map_err(named)?;
        sync_directory(&self.directory).map_err(named)?;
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
            let draft = self.directory.join(format!("{FILE}.new"));
            let mut file = open_draft(&draft)?;
            file.write_all(&content)?;
            file.sync_all()?;
            fs::rename(&draft, &backup)?;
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
            let (mut blobs, mut size) = (Vec::new(), 0);
            while size < PART_BYTES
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

    /// The write that makes `state` the snapshot. It comes after the last entry, so that its index is not 0 for an empty log.
    fn install(&self, state: Bytes) -> Write {
        let (index, term) = (self.disk.meta.last + 1, self.stored.hard.term + 1);
        Write {
            hard: Some(HardState {
                term,
                vote: 0,
                commit: index,
            }),
            install: Some(Snapshot {
                index,
                term,
                members: Members::alone(self.identity().member),
                data: state,
            }),
            ..Write::default()
        }
    }
}

/// Opens an empty draft. What a killed migration left in it is discarded.
fn open_draft(path: &Path) -> io::Result<File> {
    let file = create_private(path)?;
    file.set_len(0)?;
    Ok(file)
}
