//! A fake wall clock for a manager, to test clock jumps. The monotonic clock is unaffected, as when a machine's time is
//! set.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::flotilla::Flotilla;
use crate::{install, wait};

const FOLLOW_TIMEOUT: Duration = Duration::from_mins(2);

/// A fake clock. Clones share its offset.
#[derive(Debug, Clone)]
pub struct Clock {
    library: PathBuf,
    dir: Arc<TempDir>,
}

impl Clock {
    /// Creates a clock with no offset. Installs libfaketime if needed.
    pub fn new() -> Result<Self> {
        let clock = Self {
            library: install::faketime()?,
            dir: Arc::new(tempfile::tempdir().context("no directory for temporary files")?),
        };
        clock.set(0)?;
        Ok(clock)
    }

    /// Sets the offset from the system clock, in seconds.
    pub fn set(&self, ahead: i64) -> Result<()> {
        let new = self.dir.path().join("new");
        fs::write(&new, format!("{ahead:+}\n"))?;
        fs::rename(&new, self.file()).context("cannot set a clock")
    }

    /// Sets the offset, and waits until a manager with this clock has stopped ignoring the jump.
    pub fn set_for_good(&self, ahead: i64, manager: &Flotilla) -> Result<()> {
        self.set(ahead)?;
        wait::until_true("the manager to follow its clock", FOLLOW_TIMEOUT, || {
            Ok(manager.log().contains("followed the jump"))
        })
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("ahead")
    }

    /// Configures `command` to use this clock.
    pub(crate) fn apply_to(&self, command: &mut Command) {
        command
            .env("LD_PRELOAD", &self.library)
            .env("FAKETIME_TIMESTAMP_FILE", self.file())
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env("NO_FAKE_STAT", "1");
    }
}
