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
    find(Path::new("/proc"), writers)
}

fn find(processes: &Path, writers: &[Writer]) -> io::Result<BTreeSet<(u64, u64)>> {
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
            let process = processes.join(pid);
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
    use std::os::unix::fs::symlink;

    use rustix::pipe::{PipeFlags, pipe_with};

    use super::*;
    use crate::host::testing;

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

    #[test]
    fn the_files_of_processes_with_a_ring_are_found_in_nested_cgroups() {
        // Not every file system has direct I/O, but a pipe takes the same flag.
        let [direct, buffered] = [PipeFlags::DIRECT, PipeFlags::empty()]
            .map(|it| pipe_with(it | PipeFlags::CLOEXEC).unwrap());
        let [direct_id, buffered_id] = [&direct.1, &buffered.1].map(|it| {
            let stat = rustix::fs::fstat(it).unwrap();
            (stat.st_dev, stat.st_ino)
        });
        let directory = tempfile::tempdir().unwrap();
        let process = directory.path().join("7");
        let writers = [testing::writer(directory.path(), "db")];
        let nested = writers[0].cgroup.join("nested");
        [&process, &nested]
            .iter()
            .for_each(|it| fs::create_dir(it).unwrap());
        // Process 6 has ended, and process 7 has the descriptors of this one.
        fs::write(nested.join("cgroup.procs"), "6\n7\n").unwrap();
        for name in ["fd", "fdinfo"] {
            symlink(Path::new("/proc/self").join(name), process.join(name)).unwrap();
        }
        for (mapping, expected) in [
            ("/[aio] (deleted)", true),
            ("anon_inode:[io_uring]", true),
            ("[heap]", false),
        ] {
            fs::write(
                process.join("maps"),
                format!("7f00-7f10 rw-s 00000000 00:12 345 {mapping}\n"),
            )
            .unwrap();
            let found = find(directory.path(), &writers).unwrap();
            assert_eq!(
                [direct_id, buffered_id].map(|it| found.contains(&it)),
                [expected, false],
                "{mapping}"
            );
        }
        fs::remove_file(process.join("maps")).unwrap();
        fs::create_dir(process.join("maps")).unwrap();
        find(directory.path(), &writers).unwrap_err();
    }
}
