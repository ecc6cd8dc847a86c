//! Measures the host's disks, which the Docker API does not report.

use std::io::{self, Write as _};

use flotilla_protocol::disk_check::{FileSystem, Report, VOLUMES};

/// Prints a [`Report`]. A container's root directory is on the file system of its image.
pub fn run() -> io::Result<()> {
    let report = Report {
        images: measure("/")?,
        volumes: measure(VOLUMES)?,
    };
    writeln!(io::stdout(), "{}", serde_json::to_string(&report)?)
}

fn measure(path: &str) -> io::Result<FileSystem> {
    let usage = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(usage.f_frsize);
    Ok(FileSystem {
        used_bytes: bytes(usage.f_blocks.saturating_sub(usage.f_bfree)),
        free_bytes: bytes(usage.f_bavail),
        used_inodes: usage.f_files.saturating_sub(usage.f_ffree),
        free_inodes: usage.f_favail,
    })
}
