//! Compares a copy on disk with its manifest: names, kinds, attributes, sizes and content.
//!
//! **Invariant**: the difference from a [corrected](correct) manifest repairs every fault.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{self, Advice, AtFlags, FileType, OFlags, SeekFrom, Stat};
use rustix::io::Errno;

use super::directory::{names, open};
use super::manifest::{Digest, Reader, Source, Writer};
use super::writeback::Writeback;
use super::{
    Attributes, BLOCK_BYTES, Block, Entry, IdMap, Kind, Tree, TreePath, length_of, offset_of,
};

/// The entries that differ from the manifest.
pub(crate) type Faults = BTreeMap<TreePath, Fault>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fault {
    /// It is missing, unexpected, unreadable or of another kind.
    Entry,
    /// These blocks of the file differ, or cannot be read. With none, only the entry's attributes differ.
    Blocks(BTreeSet<u64>),
}

struct Audit<'a> {
    manifest: Reader,
    /// Finds the first names of hard links.
    tree: Tree,
    ids: IdMap,
    /// The inodes of the files with several names.
    linked: BTreeSet<u64>,
    suspects: Option<&'a Faults>,
    is_wanted: &'a dyn Fn() -> bool,
    faults: Faults,
}

/// Returns the faults of a tree. With `suspects`, only their content is read. Fails once `is_wanted` returns false.
pub(crate) fn audit(
    manifest: Reader,
    (root, ids): (&Path, IdMap),
    suspects: Option<&Faults>,
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<Faults> {
    let mut audit = Audit {
        manifest,
        tree: Tree::open(root)?,
        ids,
        linked: BTreeSet::new(),
        suspects,
        is_wanted,
        faults: Faults::new(),
    };
    let root = File::open(root)?;
    let path = TreePath::default();
    if let Some((entry, _)) = audit.manifest.entry_if(|it| it.path == path)? {
        audit.check_attributes(&entry, &fs::fstat(&root)?, Some(root.as_fd()));
    }
    for name in names(root.as_fd())? {
        audit.visit(root.as_fd(), name.to_bytes(), path.join(name.to_bytes()))?;
    }
    audit.miss_while(|_| true)?;
    Ok(audit.faults)
}

/// Writes a manifest in which the faulty parts match nothing that a volume can have. Returns its digest.
pub(crate) fn correct(mut old: Reader, mut new: Writer, faults: &Faults) -> io::Result<Digest> {
    let mut rest = faults.iter().peekable();
    let source = Source::default();
    loop {
        let next = old.entry_if(|_| true)?.map(|(entry, _)| entry);
        let is_before = |path: &TreePath| next.as_ref().is_none_or(|it| *path < it.path);
        while let Some((path, _)) = rest.next_if(|(path, _)| is_before(path)) {
            new.entry(&placeholder(path), source)?;
        }
        let Some(mut entry) = next else {
            return new.finish();
        };
        // An update that was cut short leaves wrong times too, so all attributes are sent again.
        entry.attributes.modified = (i64::MIN, 0);
        let own = rest
            .next_if(|(path, _)| **path == entry.path)
            .map(|(_, it)| it);
        let fault = match &entry.kind {
            // It would keep the inode that its first name is about to give up.
            Kind::HardLink(first) if faults.get(first) == Some(&Fault::Entry) => {
                Some(&Fault::Entry)
            }
            _ => own,
        };
        if fault == Some(&Fault::Entry) {
            new.entry(&placeholder(&entry.path), source)?;
            continue;
        }
        new.entry(&entry, source)?;
        if let Some(Fault::Blocks(blocks)) = fault {
            for &index in blocks {
                new.copy_blocks(&mut old, index)?;
                old.block_if(|it| it == index)?;
                new.block(Block {
                    index,
                    hash: [0; 16],
                })?;
            }
        }
        new.copy_blocks(&mut old, u64::MAX)?;
    }
}

fn placeholder(path: &TreePath) -> Entry {
    Entry {
        path: path.clone(),
        kind: Kind::Special {
            file_type: 0,
            device: 0,
        },
        attributes: Attributes::default(),
    }
}

impl Audit<'_> {
    fn visit(&mut self, at: BorrowedFd<'_>, name: &[u8], path: TreePath) -> io::Result<()> {
        self.check_wanted()?;
        self.miss_while(|it| *it < path)?;
        let expected = self.manifest.entry_if(|it| it.path == path)?;
        let stat = fs::statat(at, name, AtFlags::SYMLINK_NOFOLLOW).ok();
        let is_sound = match expected.zip(stat) {
            Some(((entry, _), stat)) => self.examine(at, name, &entry, &stat)?,
            None => false,
        };
        if !is_sound {
            self.faults.insert(path, Fault::Entry);
        }
        Ok(())
    }

    /// Returns false if the entry must be created again.
    fn examine(
        &mut self,
        at: BorrowedFd<'_>,
        name: &[u8],
        entry: &Entry,
        stat: &Stat,
    ) -> io::Result<bool> {
        Ok(match (&entry.kind, FileType::from_raw_mode(stat.st_mode)) {
            (Kind::Directory, FileType::Directory) => {
                let directory = open(at, name, OFlags::DIRECTORY).ok();
                let Some((names, directory)) =
                    directory.and_then(|it| Some((names(it.as_fd()).ok()?, it)))
                else {
                    return Ok(false);
                };
                self.check_attributes(entry, stat, Some(directory.as_fd()));
                for name in names.iter().map(|it| it.to_bytes()) {
                    self.visit(directory.as_fd(), name, entry.path.join(name))?;
                }
                true
            }
            (&Kind::File { size }, FileType::RegularFile) => {
                let Ok(file) = open(at, name, OFlags::RDONLY) else {
                    return Ok(false);
                };
                if stat.st_nlink > 1 && !self.linked.insert(stat.st_ino) {
                    return Ok(false);
                }
                self.check_attributes(entry, stat, Some(file.as_fd()));
                let mut blocks = self.faulty_blocks(&file.into(), &entry.path, size)?;
                if stat.st_size as u64 != size {
                    blocks.insert(size.saturating_sub(1) / BLOCK_BYTES as u64);
                }
                if !blocks.is_empty() {
                    self.faults
                        .insert(entry.path.clone(), Fault::Blocks(blocks));
                }
                true
            }
            (Kind::HardLink(first), FileType::RegularFile) => {
                let first = self.tree.locate(first).ok();
                let first = first
                    .and_then(|(at, name)| fs::statat(at, name, AtFlags::SYMLINK_NOFOLLOW).ok());
                first.is_some_and(|it| it.st_ino == stat.st_ino)
            }
            (Kind::Symlink(target), FileType::Symlink) => {
                self.check_attributes(entry, stat, None);
                fs::readlinkat(at, name, Vec::new()).is_ok_and(|it| it.as_bytes() == target)
            }
            (&Kind::Special { file_type, device }, found) => {
                self.check_attributes(entry, stat, None);
                (file_type, device) == (found.as_raw_mode(), stat.st_rdev)
            }
            _ => false,
        })
    }

    fn check_attributes(&mut self, entry: &Entry, stat: &Stat, file: Option<BorrowedFd<'_>>) {
        if !entry.attributes.are_applied(stat, file, self.ids) {
            self.faults
                .insert(entry.path.clone(), Fault::Blocks(BTreeSet::new()));
        }
    }

    fn faulty_blocks(
        &mut self,
        file: &File,
        path: &TreePath,
        size: u64,
    ) -> io::Result<BTreeSet<u64>> {
        let mut faulty = BTreeSet::new();
        let only = match self.suspects.map(|it| it.get(path)) {
            Some(None) => return Ok(faulty),
            Some(Some(Fault::Blocks(blocks))) => Some(blocks),
            Some(Some(Fault::Entry)) | None => None,
        };
        // The page cache would hide damage on the disk.
        fs::fadvise(file, 0, None, Advice::DontNeed)?;
        let mut buffer = vec![0; BLOCK_BYTES];
        let mut cache = Writeback::default();
        let mut from = 0;
        loop {
            self.check_wanted()?;
            let next = match only {
                Some(blocks) => blocks.range(from..).next().copied(),
                None => next_data(file, from)
                    .into_iter()
                    .chain(self.manifest.next_block())
                    .min(),
            };
            let Some(index) = next.filter(|it| offset_of(*it) < size) else {
                return Ok(faulty);
            };
            while self.manifest.block_if(|it| it < index)?.is_some() {}
            let expected = self.manifest.block_if(|it| it == index)?;
            let data = &mut buffer[..length_of(index, size)];
            if file.read_exact_at(data, offset_of(index)).is_err()
                || Block::of(index, data) != expected
            {
                faulty.insert(index);
            }
            cache.advance(file, offset_of(index), data.len())?;
            from = index + 1;
        }
    }

    fn miss_while(&mut self, is_missing: impl Fn(&TreePath) -> bool) -> io::Result<()> {
        while let Some((entry, _)) = self.manifest.entry_if(|it| is_missing(&it.path))? {
            self.faults.insert(entry.path, Fault::Entry);
        }
        Ok(())
    }

    fn check_wanted(&self) -> io::Result<()> {
        match (self.is_wanted)() {
            true => Ok(()),
            false => Err(io::ErrorKind::Interrupted.into()),
        }
    }
}

/// Returns the first block from `index` on that is not a hole.
fn next_data(file: &File, index: u64) -> Option<u64> {
    match fs::seek(file, SeekFrom::Data(offset_of(index))) {
        Ok(offset) => Some(offset / BLOCK_BYTES as u64),
        Err(Errno::NXIO) => None,
        Err(_) => Some(index),
    }
}
