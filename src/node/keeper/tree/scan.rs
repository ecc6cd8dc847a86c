//! One pass over a volume, which brings a copy and its manifest up to date.
//!
//! A file is read only if its change time differs from the last pass, or if that time is not [trusted](super::trust).
//!
//! **Invariant**: if a pass finds no change, the copy equals the volume at the start of that pass.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use rustix::fs::{self, AtFlags, FileType, OFlags, SeekFrom, Stat};
use rustix::io::Errno;

use super::directory::{names, open};
use super::manifest::{Digest, Reader, Source, Stamp, Writer};
use super::trust::{Recheck, Trust, complete_writes, stamp};
use super::{
    Attributes, BLOCK_BYTES, Block, Entry, IdMap, Kind, Space, Tree, TreePath, TreeWriter,
    length_of, offset_of,
};
use crate::host::clock;

/// Each level holds a file descriptor.
const MAX_DEPTH: usize = 500;
/// More unreadable files than this show that the whole disk fails.
const MAX_UNREADABLE: usize = 100;
/// A file that comes and goes, such as a journal, is not listed and missing this often in a row.
const LOOKUP_ATTEMPTS: usize = 20;
/// The most entries in a pass whose removal is confirmed. Each costs a listing of its directory.
const MAX_CONFIRMED_VANISHED: usize = 20;
/// The magic number of tmpfs, which never flushes pages, and so misses writes through memory maps.
const TMPFS: fs::FsWord = 0x0102_1994;
/// The space that is accounted for a new entry.
pub(super) const ENTRY_BYTES: u64 = 4096;

/// The entries that cannot be read, with the reasons.
pub(crate) type Unreadable = BTreeMap<TreePath, String>;

/// The input and output of a pass.
pub(crate) struct Pass {
    /// The manifest of the copy so far.
    pub(crate) old: Reader,
    pub(crate) new: Writer,
    pub(crate) copy: TreeWriter,
    pub(crate) space: Space,
    /// The mapping of the volume's owners.
    pub(crate) ids: IdMap,
    /// The file system has reflinks.
    pub(crate) can_clone: bool,
    /// With reflinks, the most bytes of changed files that are compared. The rest are cloned, which is
    /// quick, but makes the next write to each of their blocks slow.
    pub(crate) allowance: u64,
    /// The writers are paused, so there is no time to flush files. The next pass reads those files again.
    pub(crate) is_paused: bool,
    pub(crate) trust: Trust,
    pub(crate) recheck: Recheck,
}

/// The result of a pass.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Findings {
    /// The number of entries that may have changed.
    pub(crate) changes: u64,
    /// The time spent on flushing, which a paused pass saves.
    pub(crate) flushing: Duration,
    /// Some files are listed without their blocks. See [`hash_clones`].
    pub(crate) has_clones: bool,
    pub(crate) digest: Digest,
}

struct Scan<'a> {
    pass: Pass,
    unreadable: &'a mut Unreadable,
    findings: Findings,
    is_in_memory: bool,
    /// The number of entries that were removed after their directory was listed.
    vanished: usize,
    /// The first path of each file with several names, by device and inode.
    links: BTreeMap<(u64, u64), TreePath>,
    buffer: Vec<u8>,
}

impl Pass {
    /// Leaves the `unreadable` entries out. If it finds more, the copy has parts of them, and the pass must be repeated.
    pub(crate) fn run(self, volume: &Tree, unreadable: &mut Unreadable) -> io::Result<Findings> {
        let mut scan = Scan {
            pass: self,
            unreadable,
            findings: Findings::default(),
            is_in_memory: fs::fstatfs(volume.root())?.f_type == TMPFS,
            vanished: 0,
            links: BTreeMap::new(),
            buffer: vec![0; BLOCK_BYTES],
        };
        scan.visit(volume.root(), b".", TreePath::default(), 0)?;
        scan.remove_while(|_| true)?;
        scan.pass.copy.close()?;
        scan.findings.digest = scan.pass.new.finish()?;
        Ok(scan.findings)
    }
}

impl Scan<'_> {
    fn visit(
        &mut self,
        at: BorrowedFd<'_>,
        name: &[u8],
        path: TreePath,
        depth: usize,
    ) -> io::Result<()> {
        self.remove_while(|old| *old < path)?;
        if self.unreadable.contains_key(&path) {
            return Ok(());
        }
        let with_path = |error: io::Error| match error.kind() {
            io::ErrorKind::StorageFull => error,
            kind => io::Error::new(kind, format!("{path}: {error}")),
        };
        let Some(directory) = self.update(at, name, &path).map_err(with_path)? else {
            return Ok(());
        };
        let too_deep =
            || io::Error::other(format!("directories are nested more than {MAX_DEPTH} deep"));
        let listed = match depth < MAX_DEPTH {
            true => names(directory.as_fd()),
            false => Err(too_deep()),
        };
        for name in self
            .readable(&path, listed)
            .map_err(with_path)?
            .unwrap_or_default()
        {
            let name = name.to_bytes();
            self.visit(directory.as_fd(), name, path.join(name), depth + 1)?;
        }
        Ok(())
    }

    fn readable<T>(&mut self, path: &TreePath, result: io::Result<T>) -> io::Result<Option<T>> {
        readable(self.unreadable, path, result)
    }

    fn remove_while(&mut self, is_gone: impl Fn(&TreePath) -> bool) -> io::Result<()> {
        while let Some((old, _)) = self.pass.old.entry_if(|it| is_gone(&it.path))? {
            self.findings.changes += 1;
            self.pass.copy.remove(&old.path)?;
        }
        Ok(())
    }

    /// Updates one entry. Returns it if it is a directory.
    fn update(
        &mut self,
        at: BorrowedFd<'_>,
        name: &[u8],
        path: &TreePath,
    ) -> io::Result<Option<File>> {
        let now = clock::wall();
        let examined = self.examine(at, name, path);
        let Some((stat, kind)) = self.readable(path, examined)?.flatten() else {
            self.findings.changes += 1;
            return Ok(None);
        };
        let old = self.pass.old.entry_if(|it| it.path == *path)?;
        let is_due = matches!(kind, Kind::File { .. }) && self.pass.recheck.selects(path);
        let same = old.as_ref().filter(|(old, source)| {
            source.stamp == Some(stamp(&stat)) && old.kind == kind && !is_due
        });
        let needs_file = match kind {
            Kind::Directory => true,
            Kind::File { .. } => same.is_none(),
            _ => false,
        };
        let ids = self.pass.ids;
        let needs_attributes = same.is_none() && !matches!(kind, Kind::HardLink(_));
        let opened = needs_file
            .then(|| reopen(at, name, &stat))
            .transpose()
            .and_then(|file| {
                let descriptor = file.as_ref().and_then(Option::as_ref).map(File::as_fd);
                let attributes = needs_attributes.then(|| Attributes::read(&stat, descriptor, ids));
                Ok((attributes.transpose()?.unwrap_or_default(), file))
            });
        let (attributes, file) = match self.readable(path, opened)? {
            None | Some((_, Some(None))) => {
                self.findings.changes += 1;
                self.links.retain(|_, first| first != path);
                return self.pass.copy.remove(path).map(|()| None);
            }
            Some((attributes, file)) => (attributes, file.flatten()),
        };
        let is_directory = kind == Kind::Directory;
        if let Some((entry, source)) = same {
            self.findings.has_clones |= source.is_unhashed;
            self.pass.new.entry(entry, *source)?;
            self.pass.new.copy_blocks(&mut self.pass.old, u64::MAX)?;
        } else {
            self.findings.changes += 1;
            let entry = Entry {
                path: path.clone(),
                kind,
                attributes,
            };
            let stamp = self.pass.trust.settled(&stat, now);
            self.copy(&entry, old, file.as_ref(), stamp)?;
        }
        Ok(file.filter(|_| is_directory))
    }

    /// Returns `None` if an entry is gone. A damaged directory lists names that it cannot look up, which is an error.
    fn look_up(&mut self, at: BorrowedFd<'_>, name: &[u8]) -> io::Result<Option<Stat>> {
        let stat = || fs::statat(at, name, AtFlags::SYMLINK_NOFOLLOW);
        for _ in 0..LOOKUP_ATTEMPTS {
            let found = unless_gone(stat())?;
            if found.is_some() || self.vanished >= MAX_CONFIRMED_VANISHED {
                return Ok(found);
            }
            if names(at)?.iter().all(|it| it.to_bytes() != name) {
                self.vanished += 1;
                return Ok(None);
            }
        }
        Ok(Some(stat()?))
    }

    /// Returns `None` if the entry has just been removed or replaced.
    fn examine(
        &mut self,
        at: BorrowedFd<'_>,
        name: &[u8],
        path: &TreePath,
    ) -> io::Result<Option<(Stat, Kind)>> {
        let Some(stat) = self.look_up(at, name)? else {
            return Ok(None);
        };
        let file = Kind::File {
            size: stat.st_size as u64,
        };
        let kind = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => Some(Kind::Directory),
            FileType::RegularFile if stat.st_nlink > 1 => {
                let inode = self.links.entry((stat.st_dev, stat.st_ino));
                match inode.or_insert_with(|| path.clone()) {
                    first if first == path => Some(file),
                    first => Some(Kind::HardLink(first.clone())),
                }
            }
            FileType::RegularFile => Some(file),
            FileType::Symlink => unless_gone(fs::readlinkat(at, name, Vec::new()))?
                .map(|target| Kind::Symlink(target.into_bytes())),
            other => Some(Kind::Special {
                file_type: other.as_raw_mode(),
                device: stat.st_rdev,
            }),
        };
        Ok(kind.map(|kind| (stat, kind)))
    }

    fn copy(
        &mut self,
        entry: &Entry,
        old: Option<(Entry, Source)>,
        file: Option<&File>,
        stamp: Option<Stamp>,
    ) -> io::Result<()> {
        let pass = &mut self.pass;
        let old = old.filter(|(old, _)| old.kind.can_become(&entry.kind));
        pass.space.spend(ENTRY_BYTES)?;
        pass.copy.put(entry, old.is_none())?;
        let is_comparable = old.is_none_or(|(_, source)| !source.is_unhashed);
        let mut source = Source {
            stamp,
            is_unhashed: false,
        };
        let (&Kind::File { size }, Some(file)) = (&entry.kind, file) else {
            return pass.new.entry(entry, source);
        };
        if pass.is_paused || self.is_in_memory {
            source.stamp = None;
        } else if stamp.is_some() {
            let started = clock::monotonic();
            source.stamp = complete_writes(file).ok().and(stamp);
            self.findings.flushing += clock::since(started);
        }
        let rest = pass.allowance.checked_sub(size).filter(|_| is_comparable);
        pass.allowance = rest.unwrap_or(pass.allowance);
        if pass.can_clone && rest.is_none() {
            source.is_unhashed = pass.copy.clone_from(file)?;
            self.findings.has_clones |= source.is_unhashed;
            while pass.old.block_if(|_| true)?.is_some() {}
        }
        pass.new.entry(entry, source)?;
        match source.is_unhashed {
            true => Ok(()),
            false => self.copy_blocks(&entry.path, file, size),
        }
    }

    fn copy_blocks(&mut self, path: &TreePath, file: &File, size: u64) -> io::Result<()> {
        let pass = &mut self.pass;
        let read = read_blocks(file, size, &mut self.buffer, |block, data| {
            while let Some(old) = pass.old.block_if(|index| index < block.index)? {
                pass.copy.punch(old.index)?;
            }
            let old = pass.old.block_if(|index| index == block.index)?;
            if old.is_none() {
                pass.space.spend(data.len() as u64)?;
            }
            if old != Some(block) {
                pass.copy.write(block.index, data)?;
            }
            pass.new.block(block)
        })?;
        while let Some(old) = pass.old.block_if(|_| true)? {
            pass.copy.punch(old.index)?;
        }
        self.readable(path, read).map(drop)
    }
}

/// Completes a manifest with the blocks of the files that were cloned into `copy`. If it finds `unreadable` ones, it lists
/// parts of them, and [`omit`] must follow.
pub(crate) fn hash_clones(
    (mut old, mut new): (Reader, Writer),
    mut copy: Tree,
    unreadable: &mut Unreadable,
) -> io::Result<Digest> {
    let mut buffer = vec![0; BLOCK_BYTES];
    while let Some((entry, mut source)) = old.entry_if(|_| true)? {
        let is_unhashed = std::mem::take(&mut source.is_unhashed);
        new.entry(&entry, source)?;
        match entry.kind {
            Kind::File { size } if is_unhashed => {
                let file = copy.read(&entry.path)?;
                let read = read_blocks(&file, size, &mut buffer, |block, _| new.block(block))?;
                readable(unreadable, &entry.path, read).map_err(|error| {
                    io::Error::new(error.kind(), format!("{}: {error}", entry.path))
                })?;
            }
            _ => new.copy_blocks(&mut old, u64::MAX)?,
        }
    }
    new.finish()
}

/// Removes the `unreadable` files from a copy and its manifest. Their other names become unreadable too.
pub(crate) fn omit(
    (mut old, mut new): (Reader, Writer),
    mut copy: TreeWriter,
    unreadable: &mut Unreadable,
) -> io::Result<Digest> {
    while let Some((entry, source)) = old.entry_if(|_| true)? {
        let first = match &entry.kind {
            Kind::HardLink(first) => first,
            _ => &entry.path,
        };
        if let Some(why) = unreadable.get(first).cloned() {
            copy.remove(&entry.path)?;
            unreadable.insert(entry.path, why);
        } else {
            new.entry(&entry, source)?;
            new.copy_blocks(&mut old, u64::MAX)?;
        }
    }
    new.finish()
}

/// Notes a failure to read an entry. Fails if that is the whole volume, if too many have failed, or if another attempt may
/// succeed.
fn readable<T>(
    unreadable: &mut Unreadable,
    path: &TreePath,
    result: io::Result<T>,
) -> io::Result<Option<T>> {
    match result {
        Err(error)
            if *path != TreePath::default()
                && !is_transient(&error)
                && unreadable.len() < MAX_UNREADABLE =>
        {
            unreadable.insert(path.clone(), error.to_string());
            Ok(None)
        }
        other => other.map(Some),
    }
}

/// Calls `each` with the blocks of a file that are not all zeros. Holes are not read. The inner error is that of
/// reading.
fn read_blocks(
    file: &File,
    size: u64,
    buffer: &mut [u8],
    mut each: impl FnMut(Block, &[u8]) -> io::Result<()>,
) -> io::Result<io::Result<()>> {
    let mut index = 0;
    let mut hole = 0;
    while offset_of(index) < size {
        if offset_of(index) >= hole {
            let start = match fs::seek(file, SeekFrom::Data(offset_of(index))) {
                Err(Errno::NXIO) => break,
                Err(error) => return Ok(Err(error.into())),
                Ok(start) => start,
            };
            index = start / BLOCK_BYTES as u64;
            hole = fs::seek(file, SeekFrom::Hole(start)).unwrap_or(size);
        }
        let data = &mut buffer[..length_of(index, size)];
        match file.read_exact_at(data, offset_of(index)) {
            // It has just been truncated, which the next pass sees.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
            Err(error) => return Ok(Err(error)),
            Ok(()) => {}
        }
        if let Some(block) = Block::of(index, data) {
            each(block, data)?;
        }
        index += 1;
    }
    Ok(Ok(()))
}

/// Opens the entry that `stat` describes. Returns `None` if its name now refers to another one.
fn reopen(at: BorrowedFd<'_>, name: &[u8], stat: &Stat) -> io::Result<Option<File>> {
    let identity = |it: &Stat| (it.st_ino, FileType::from_raw_mode(it.st_mode));
    let opened = open(at, name, OFlags::RDONLY);
    let is_unchanged = || {
        let now = fs::statat(at, name, AtFlags::SYMLINK_NOFOLLOW);
        now.is_ok_and(|it| stamp(&it) == stamp(stat) && identity(&it) == identity(stat))
    };
    let file = match opened {
        Err(_) if is_unchanged() => Some(open(at, name, OFlags::RDONLY)?),
        opened => unless_gone(opened)?,
    };
    let Some(file) = file else {
        return Ok(None);
    };
    Ok((identity(&fs::fstat(&file)?) == identity(stat)).then(|| file.into()))
}

fn is_transient(error: &io::Error) -> bool {
    let transient = [
        Errno::AGAIN,
        Errno::INTR,
        Errno::MFILE,
        Errno::NFILE,
        Errno::NOMEM,
    ];
    Errno::from_io_error(error).is_some_and(|it| transient.contains(&it))
}

fn unless_gone<T>(result: Result<T, Errno>) -> io::Result<Option<T>> {
    match result {
        Err(Errno::NOENT | Errno::LOOP | Errno::INVAL | Errno::NXIO) => Ok(None),
        other => Ok(Some(other?)),
    }
}
