//! Changes a tree that only the keeper writes to.
//!
//! **Invariant**: a sequence of changes has the same result if it is interrupted and then repeated from its start.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{self, AtFlags, FallocateFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::attributes::{modified, times};
use super::directory::{open, remove};
use super::writeback::Writeback;
use super::{Attributes, Entry, IdMap, Kind, Tree, TreePath, frame, length_of, offset_of};

/// Writes entries, parents first.
pub(crate) struct TreeWriter {
    tree: Tree,
    ids: IdMap,
    /// The current file, with the size and attributes that it is to have.
    file: Option<(File, u64, Attributes)>,
    writeback: Writeback,
}

impl TreeWriter {
    pub(crate) fn open(path: &Path, ids: IdMap) -> io::Result<Self> {
        Ok(Self {
            tree: Tree::open(path)?,
            ids,
            file: None,
            writeback: Writeback::default(),
        })
    }

    /// Removes an entry. It may be gone with its directory.
    pub(crate) fn remove(&mut self, path: &TreePath) -> io::Result<()> {
        self.close()?;
        match self.tree.locate(path) {
            Ok((at, name)) => keeping_time(at, || remove(at, name)),
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(()),
                _ => Err(error),
            },
        }
    }

    /// Updates an entry, or replaces whatever has its path if `is_new`. A file becomes the current one.
    pub(crate) fn put(&mut self, entry: &Entry, is_new: bool) -> io::Result<()> {
        self.close()?;
        if is_new && entry.path != TreePath::default() {
            self.create(entry)?;
        }
        let (at, name) = self.tree.locate(&entry.path)?;
        let attributes = &entry.attributes;
        match entry.kind {
            Kind::Directory => {
                attributes.apply(open(at, name, OFlags::DIRECTORY)?.as_fd(), self.ids)
            }
            Kind::File { size } => {
                let file = File::from(open(at, name, OFlags::WRONLY)?);
                file.set_len(size)?;
                self.file = Some((file, size, attributes.clone()));
                self.writeback = Writeback::default();
                Ok(())
            }
            Kind::HardLink(_) => Ok(()),
            Kind::Symlink(_) => attributes.apply_at(at, name, self.ids),
            Kind::Special { .. } => {
                attributes.apply_at(at, name, self.ids)?;
                let mode = Mode::from_raw_mode(attributes.permissions);
                Ok(fs::chmodat(at, name, mode, AtFlags::empty())?)
            }
        }
    }

    /// Writes an entry, but keeps a file or a directory that exists. Returns such a file for reading.
    pub(crate) fn resume(&mut self, entry: &Entry) -> io::Result<Option<File>> {
        let (at, name) = self.tree.locate(&entry.path)?;
        let found = fs::statat(at, name, AtFlags::SYMLINK_NOFOLLOW)
            .map(|it| FileType::from_raw_mode(it.st_mode));
        let (exists, file) = match (&entry.kind, found) {
            (Kind::File { .. }, Ok(FileType::RegularFile)) => {
                (true, Some(open(at, name, OFlags::RDONLY)?.into()))
            }
            (Kind::Directory, Ok(FileType::Directory)) => (true, None),
            _ => (false, None),
        };
        self.put(entry, !exists).map(|()| file)
    }

    /// Writes a block of the current file.
    pub(crate) fn write(&self, index: u64, data: &[u8]) -> io::Result<()> {
        self.current()?.0.write_all_at(data, offset_of(index))
    }

    /// The same for a block that is not read again soon.
    pub(crate) fn write_behind(&mut self, index: u64, data: &[u8]) -> io::Result<()> {
        self.write(index, data)?;
        self.file
            .iter()
            .try_for_each(|(file, ..)| self.writeback.advance(file, offset_of(index), data.len()))
    }

    /// Turns a block of the current file into zeros.
    pub(crate) fn punch(&self, index: u64) -> io::Result<()> {
        let (file, size) = self.current()?;
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        match length_of(index, size) {
            0 => Ok(()),
            length => match fs::fallocate(file, flags, offset_of(index), length as u64) {
                Err(Errno::NOTSUP) => self.write(index, &vec![0; length]),
                other => Ok(other?),
            },
        }
    }

    /// Makes the current file share the data of `source`. If the file system cannot do that, the file is left all
    /// zeros and the result is false.
    pub(super) fn clone_from(&self, source: &File) -> io::Result<bool> {
        let (file, size) = self.current()?;
        file.set_len(0)?;
        let is_cloned = fs::ioctl_ficlone(file, source).is_ok();
        if !is_cloned {
            file.set_len(0)?;
        }
        file.set_len(size)?;
        Ok(is_cloned)
    }

    /// Completes the current file. Writes would change its time, and clear its capabilities.
    pub(crate) fn close(&mut self) -> io::Result<()> {
        match self.file.take() {
            Some((file, _, attributes)) => attributes.apply(file.as_fd(), self.ids),
            None => Ok(()),
        }
    }

    fn current(&self) -> io::Result<(&File, u64)> {
        let current = self.file.as_ref().map(|(file, size, _)| (file, *size));
        current.ok_or_else(|| frame::invalid("a block belongs to no file"))
    }

    fn create(&mut self, entry: &Entry) -> io::Result<()> {
        let original = match &entry.kind {
            Kind::HardLink(path) => {
                let (at, name) = self.tree.locate(path)?;
                Some((at.try_clone_to_owned()?, name))
            }
            _ => None,
        };
        let (at, name) = self.tree.locate(&entry.path)?;
        keeping_time(at, || {
            remove(at, name)?;
            Ok(match (&entry.kind, &original) {
                (_, Some((from, old))) => fs::linkat(from, *old, at, name, AtFlags::empty()),
                (Kind::Directory, _) => fs::mkdirat(at, name, Mode::RWXU),
                (Kind::Symlink(target), _) => fs::symlinkat(&**target, at, name),
                (&Kind::Special { file_type, device }, _) => {
                    let file_type = FileType::from_raw_mode(file_type);
                    fs::mknodat(at, name, file_type, Mode::empty(), device)
                }
                _ => open(at, name, OFlags::CREATE | OFlags::EXCL).map(drop),
            }?)
        })
    }
}

/// Changes the entries of a directory, but not its time.
fn keeping_time(at: BorrowedFd<'_>, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let before = modified(&fs::fstat(at)?);
    change()?;
    Ok(fs::futimens(at, &times(before))?)
}
