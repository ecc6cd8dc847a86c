//! Opens and removes entries relative to directories, without following links.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{self, AtFlags, Dir, Mode, OFlags};
use rustix::io::Errno;

use super::{TreePath, frame};

/// An open tree.
pub(crate) struct Tree {
    root: OwnedFd,
    /// The directory that was opened last. Consecutive entries mostly share it.
    parent: Option<(Vec<u8>, OwnedFd)>,
}

impl Tree {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            root: File::open(path)?.into(),
            parent: None,
        })
    }

    pub(crate) fn root(&self) -> BorrowedFd<'_> {
        self.root.as_fd()
    }

    /// Returns an entry's directory and name.
    pub(super) fn locate<'a>(
        &mut self,
        path: &'a TreePath,
    ) -> io::Result<(BorrowedFd<'_>, &'a [u8])> {
        if !path.is_valid() {
            return Err(frame::invalid(format!("invalid path: {path}")));
        }
        let (parent, name) = path.split();
        let known = self.parent.take().filter(|(known, _)| known == parent);
        let found = match known {
            Some(known) => known,
            None => {
                let mut directory = self.root.try_clone()?;
                for name in TreePath(parent.to_vec()).names() {
                    directory = open(directory.as_fd(), name, OFlags::DIRECTORY)?;
                }
                (parent.to_vec(), directory)
            }
        };
        Ok((self.parent.insert(found).1.as_fd(), name))
    }

    pub(super) fn read(&mut self, path: &TreePath) -> io::Result<File> {
        let (directory, name) = self.locate(path)?;
        Ok(open(directory, name, OFlags::RDONLY)?.into())
    }
}

/// Opens an entry. It does not block if a container has just replaced the entry with a named pipe.
pub(super) fn open(at: BorrowedFd<'_>, name: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    fs::openat(at, name, flags | OFlags::NOATIME, Mode::RUSR | Mode::WUSR)
}

/// Returns the sorted names in a directory.
pub(super) fn names(directory: BorrowedFd<'_>) -> io::Result<Vec<CString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
            names.push(entry.file_name().to_owned());
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// Removes an entry with everything in it, if it exists.
pub(super) fn remove(at: BorrowedFd<'_>, name: &[u8]) -> io::Result<()> {
    match fs::unlinkat(at, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::ISDIR) => {}
        Err(error) => return Err(error.into()),
    }
    let directory = open(at, name, OFlags::DIRECTORY)?;
    for child in names(directory.as_fd())? {
        remove(directory.as_fd(), child.to_bytes())?;
    }
    Ok(fs::unlinkat(at, name, AtFlags::REMOVEDIR)?)
}

/// Removes a file or directory of the keeper's own, if it exists.
pub(crate) fn remove_all(path: &Path) -> io::Result<()> {
    let removed = match path.is_dir() {
        true => std::fs::remove_dir_all(path),
        false => std::fs::remove_file(path),
    };
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
