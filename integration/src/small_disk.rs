//! A small disk for a manager's data, which a test can fill.
//!
//! **Invariant**: it is gone once it is dropped, even if a manager still has a file on it.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::process;

const SIZE: &str = "size=2m";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// A mounted file system in memory.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts it on this directory.
    pub fn at(dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir).context("no directory for a disk")?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", SIZE, "flotilla-test"]);
        process::succeed(mount.arg(dir), COMMAND_TIMEOUT)?;
        Ok(Self(dir.to_owned()))
    }

    /// Fills it.
    pub fn fill(&self) -> Result<()> {
        let mut file = File::create(self.ballast())?;
        for size in [64 << 10, 4096] {
            while file.write_all(&vec![7; size]).is_ok() {}
        }
        Ok(())
    }

    /// Frees the space used by [`Self::fill`].
    pub fn free_space(&self) -> Result<()> {
        fs::remove_file(self.ballast()).context("the disk was not filled")
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily, because a manager may hold a file for another moment.
        let mut unmount = Command::new("umount");
        if let Err(error) = process::succeed(unmount.arg("-l").arg(&self.0), COMMAND_TIMEOUT) {
            eprintln!("{error:#}");
        }
    }
}
