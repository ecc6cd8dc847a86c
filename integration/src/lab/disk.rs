//! A disk that loses unsynced writes in a power cut: an ext4 in a file.
//!
//! It is mounted only in the mount namespace of its user, so its loop device is detached when that user ends.
//!
//! **Invariant**: no other file system is ever shut down.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::fs::{major, minor};

use crate::{install, process, wait};

/// A power cut spares this machine's page cache, so barriers would only wait for its disk. The journal is committed
/// rarely, so that a cut also drops unsynced renames.
pub(super) const MOUNT_OPTIONS: &str = "loop,nobarrier,noinit_itable,commit=300";
const TIMEOUT: Duration = Duration::from_secs(120);

/// The image file of a disk.
#[derive(Debug)]
pub struct Disk(PathBuf);

impl Disk {
    /// Creates a sparse image. No blocks are reserved for root.
    pub fn create(image: PathBuf, mebibytes: u64) -> Result<Self> {
        install::xfs_io()?;
        File::create(&image)?.set_len(mebibytes << 20)?;
        let mut mkfs = Command::new("mkfs.ext4");
        mkfs.args(["-q", "-m0", "-b4096", "-Elazy_journal_init"]);
        process::succeed(mkfs.arg(&image), TIMEOUT)?;
        Ok(Self(image))
    }

    /// Returns a command prefix that mounts it for one program. The prefix preserves the process ID.
    #[must_use]
    pub fn wrapper(&self, mount_point: &Path) -> Vec<String> {
        let script = format!(
            "mkdir -p \"$1\" && mount -o {MOUNT_OPTIONS} \"$0\" \"$1\" && chmod 700 \"$1\" && rm -df \"$1/lost+found\" && \
             shift && exec \"$@\""
        );
        let paths = [&self.0, mount_point].map(|it| it.display().to_string());
        let shell = ["unshare", "--mount", "sh", "-c", &script].map(str::to_owned);
        shell.into_iter().chain(paths).collect()
    }

    /// Drops everything that is not synced, and fails all further I/O. Refuses a path that is not on this disk.
    pub fn shut_down(&self, mount_point: &Path) -> Result<()> {
        // The check and the ioctl use one open directory, whatever happens to the path in between.
        let directory = File::open(mount_point).context("the disk is not mounted")?;
        let device = directory.metadata()?.dev();
        let device = format!("{}:{}", major(device), minor(device));
        ensure!(
            self.devices()?.contains(&device),
            "{} is not on {}",
            mount_point.display(),
            self.0.display()
        );
        let path = format!("/proc/{}/fd/{}", std::process::id(), directory.as_raw_fd());
        // Without `-f`, this is EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH.
        let mut shutdown = Command::new(install::xfs_io()?);
        process::succeed(shutdown.args(["-x", "-c", "shutdown", &path]), TIMEOUT).map(drop)
    }

    /// Waits until its last mount is gone. An earlier mount would reuse the file system that was shut down.
    pub fn wait_until_detached(&self) -> Result<()> {
        wait::until_true("the end of a loop device", TIMEOUT, || {
            Ok(self.devices()?.is_empty())
        })
    }

    /// Returns the numbers of its loop devices, such as `7:0`.
    fn devices(&self) -> Result<Vec<String>> {
        let mut list = Command::new("losetup");
        list.args(["--noheadings", "--output", "MAJ:MIN", "--associated"]);
        let listed = process::succeed(list.arg(&self.0), TIMEOUT)?;
        Ok(listed.split_whitespace().map(str::to_owned).collect())
    }
}
