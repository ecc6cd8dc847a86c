//! A manager's simulated disk. Every write and sync is a step at which the manager can crash.

use std::io;
use std::sync::Arc;

use raft_store::RandomAccessFile;
use raft_store::sim::SimulatedFile;

use crate::faults::Effect;
use crate::steps::{Incarnation, Steps};

/// A file opened by one incarnation of a manager.
#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) file: Arc<SimulatedFile>,
    pub(super) incarnation: Arc<Incarnation>,
    pub(super) steps: Arc<Steps>,
}

impl OpenFile {
    /// Applies a change unless the manager has crashed. A crash at this step happens after the change.
    fn change(
        &self,
        what: &str,
        change: impl FnOnce(&SimulatedFile) -> io::Result<()>,
    ) -> io::Result<()> {
        self.is_alive()?;
        change(&self.file).inspect_err(|error| {
            if error.kind() == io::ErrorKind::StorageFull {
                self.steps.faults.count(Effect::FullDisk);
            }
        })?;
        self.steps.take(what);
        self.is_alive()
    }

    fn is_alive(&self) -> io::Result<()> {
        if self.incarnation.is_over() {
            return Err(io::Error::other("the manager has died"));
        }
        Ok(())
    }
}

impl RandomAccessFile for OpenFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, into)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let what = format!("disk: write {} at {offset}", bytes.len());
        self.change(&what, |file| file.write(offset, bytes))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let what = format!("disk: length {len}");
        self.change(&what, |file| file.set_len(len))
    }

    fn sync(&self) -> io::Result<()> {
        self.change("disk: sync", SimulatedFile::sync)
    }
}
