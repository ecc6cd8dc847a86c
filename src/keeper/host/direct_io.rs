//! Finds the files that containers may be writing to asynchronously with `O_DIRECT`, as MariaDB and MySQL do.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use rustix::fs::OFlags;
use rustix::io::Errno;

use super::engine::Writer;

/// The memory maps of a process that has set up the kernel's asynchronous I/O.
const RINGS: [&str; 2] = ["[aio]", "[io_uring]"];

/// Returns the devices and inodes of the files.
pub(crate) fn asynchronous_files(writers: &[Writer]) -> io::Result<BTreeSet<(u64, u64)>> {
    let mut files = BTreeSet::new();
    let mut cgroups = Vec::from_iter(writers.iter().map(|it| it.cgroup.clone()));
    while let Some(cgroup) = cgroups.pop() {
        let entries =
            unless_ended(fs::read_dir(&cgroup).and_then(Iterator::collect::<io::Result<Vec<_>>>))?;
        let nested = entries
            .iter()
            .filter(|it| it.file_type().is_ok_and(|it| it.is_dir()));
        cgroups.extend(nested.map(fs::DirEntry::path));
        for pid in unless_ended(fs::read_to_string(cgroup.join("cgroup.procs")))?.lines() {
            let process = Path::new("/proc").join(pid);
            let maps = unless_ended(fs::read(process.join("maps")))?;
            let maps = String::from_utf8_lossy(&maps);
            if RINGS.iter().any(|it| maps.contains(it)) {
                files.extend(unless_ended(direct_files(&process))?);
            }
        }
    }
    Ok(files)
}

/// Returns the files that a process has open for direct writes.
fn direct_files(process: &Path) -> io::Result<Vec<(u64, u64)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(process.join("fdinfo"))? {
        let entry = entry?;
        if writes_directly(&unless_ended(fs::read_to_string(entry.path()))?) {
            let file = fs::metadata(process.join("fd").join(entry.file_name()));
            files.extend(unless_ended(file.map(|it| Some((it.dev(), it.ino()))))?);
        }
    }
    Ok(files)
}

fn writes_directly(details: &str) -> bool {
    let flags = details.lines().find_map(|line| line.strip_prefix("flags:"));
    let flags = flags.and_then(|it| u32::from_str_radix(it.trim(), 8).ok());
    let flags = OFlags::from_bits_retain(flags.unwrap_or_default());
    flags.contains(OFlags::DIRECT) && flags.intersects(OFlags::WRONLY | OFlags::RDWR)
}

/// Returns nothing for a cgroup, a process or a file descriptor that is gone. A threaded cgroup lists no processes.
fn unless_ended<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result.as_ref().err().and_then(Errno::from_io_error) {
        Some(Errno::NOENT | Errno::SRCH | Errno::NODEV | Errno::NOTSUP) => Ok(T::default()),
        _ => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_direct_writes_count() {
        let details = |flags: OFlags| format!("pos:\t0\nflags:\t0{:o}\nmnt_id:\t1\n", flags.bits());
        for (flags, expected) in [
            (OFlags::DIRECT | OFlags::RDWR | OFlags::CLOEXEC, true),
            (OFlags::DIRECT | OFlags::WRONLY, true),
            (OFlags::DIRECT | OFlags::RDONLY, false),
            (OFlags::RDWR, false),
        ] {
            assert_eq!(writes_directly(&details(flags)), expected, "{flags:?}");
        }
    }
}
