//! Finds the volumes of the node, and stores which [directories](flotilla_keeper_decisions::directories) they have.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use std::{fs, io};

use flotilla_keeper_decisions::directories::{Found, Record};

use super::{Host, files, own_file};
use crate::error::{Error, Result};

/// The directory of the records.
const RECORDS: &str = "directories";

type Change<'a> = &'a dyn Fn(&mut Record, &Found);

/// A volume of the node.
pub(crate) struct Volume {
    pub(crate) directory: PathBuf,
    /// Changes if the volume is created again, or if its directory is replaced.
    pub(crate) identity: String,
    /// Its directory was replaced, and no operator has accepted that.
    pub(crate) is_replaced: bool,
}

impl Host {
    pub(crate) fn volume(&self, name: &str) -> Result<Volume> {
        self.update_volume(name, None)
    }

    /// Takes the current directory of a volume for the right one.
    pub(crate) fn accept_volume(&self, name: &str) -> Result<Volume> {
        self.update_volume(name, Some(&Record::accept))
    }

    /// Records that the directory at `next` is about to become that of a volume.
    pub(crate) fn expect_directory(&self, name: &str, next: &Path) -> Result<()> {
        let next = identify(next)?;
        self.update_volume(
            name,
            Some(&|record, found| record.expect(found, next.clone())),
        )
        .map(drop)
    }

    fn update_volume(&self, name: &str, change: Option<Change<'_>>) -> Result<Volume> {
        let missing = || Error::MissingVolume(name.to_owned());
        let directory = files::of_host(self.engine.mount_point(name)?.ok_or_else(missing)?);
        let _lock = self.identifying.lock();
        let found = Found {
            inner: files::unless_missing(identify(&directory))?.ok_or_else(missing)?,
            outer: identify(&directory.join(".."))?,
        };
        let file = own_file(RECORDS).join(name).with_added_extension("json");
        // A change says which directory is right, so it replaces a record that cannot be read.
        let stored = files::load(&file).or_else(|error| change.map(|_| None).ok_or(error))?;
        let mut record = Record::of(stored.clone(), &found);
        if let Some(change) = change {
            change(&mut record, &found);
        }
        if stored.as_ref() != Some(&record) {
            fs::create_dir_all(own_file(RECORDS))?;
            files::sync_parent(&own_file(RECORDS))?;
            files::save(&file, &record)?;
        }
        Ok(Volume {
            directory,
            identity: record.identity(&found),
            is_replaced: record.is_replaced(&found),
        })
    }
}

/// Returns a directory's inode and time of creation. Unlike its device's number, these survive a reboot.
fn identify(directory: &Path) -> io::Result<String> {
    let details = fs::metadata(directory)?;
    let born = details
        .created()
        .ok()
        .and_then(|it| it.duration_since(UNIX_EPOCH).ok());
    Ok(format!(
        "{} {}",
        details.ino(),
        born.unwrap_or_default().as_nanos()
    ))
}
