//! The difference between two manifests, as a stream of changes with their data. A journal is such a stream in a file.
//!
//! **Invariant**: [`receive`] succeeds only if the changes turn the receiver's tree into exactly the sender's.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt as _;

use serde::{Deserialize, Serialize};

use super::frame::{self, invalid};
use super::manifest::{Digest, Reader, Source, Writer};
use super::payload::{Encoder, Encoding, Payload};
use super::scan::ENTRY_BYTES;
use super::writeback::Writeback;
use super::{BLOCK_BYTES, Block, Entry, Kind, Tree, TreePath, TreeWriter, length_of};

/// A change. Standby nodes store these, so their layout must not change.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Remove(TreePath),
    Put {
        entry: Entry,
        is_new: bool,
    },
    /// A block of the last file. Its data follows.
    Write(Block, Encoding),
    /// A block of the last file that is now zeros.
    Punch(u64),
    /// The digest of the resulting manifest.
    End(Digest),
}

impl Change {
    pub(crate) fn write(&self, data: &[u8], to: &mut impl Write) -> io::Result<()> {
        frame::write(to, self)?;
        to.write_all(data)
    }

    /// Returns the most disk space that it may take.
    pub(crate) fn space(&self) -> u64 {
        match self {
            Self::Put { .. } => ENTRY_BYTES,
            Self::Write(_, encoding) => u64::from(encoding.length),
            Self::Remove(_) | Self::Punch(_) | Self::End(_) => 0,
        }
    }

    pub(crate) fn apply(&self, data: &[u8], to: &mut TreeWriter) -> io::Result<()> {
        match self {
            Self::Remove(path) => to.remove(path),
            Self::Put { entry, is_new } => to.put(entry, *is_new),
            Self::Write(block, _) => to.write_behind(block.index, data),
            Self::Punch(index) => to.punch(*index),
            Self::End(_) => to.close(),
        }
    }

    /// Reads a change, and its data into `payload`.
    fn read(from: &mut impl Read, payload: &mut Payload) -> io::Result<Self> {
        let change = frame::read(from)?;
        match change {
            Self::Write(block, encoding) => payload.read(from, block, encoding)?,
            _ => payload.clear(),
        }
        Ok(change)
    }
}

/// Writes the changes from `base` to `current`, which describes `tree` and has this digest. Fails with
/// `InvalidData` if the tree is damaged.
pub(crate) fn send(
    (mut base, mut current): (Reader, Reader),
    (mut tree, digest): (Tree, Digest),
    to: &mut impl Write,
) -> io::Result<()> {
    let mut buffer = vec![0; BLOCK_BYTES];
    let mut encoder = Encoder::new();
    loop {
        let next = current.entry_if(|_| true)?.map(|(entry, _)| entry);
        let is_gone = |old: &Entry| next.as_ref().is_none_or(|next| old.path < next.path);
        while let Some((old, _)) = base.entry_if(is_gone)? {
            Change::Remove(old.path).write(&[], to)?;
        }
        let Some(entry) = next else {
            return Change::End(digest).write(&[], to);
        };
        let old = base.entry_if(|old| old.path == entry.path)?;
        let old = old.filter(|(old, _)| old.kind.can_become(&entry.kind));
        let mut put = Some(Change::Put {
            entry: entry.clone(),
            is_new: old.is_none(),
        });
        // An entry is sent only if it differs, or before its first changed block.
        let mut emit = |change: Option<Change>, data: &[u8]| {
            put.take().map_or(Ok(()), |put| put.write(&[], to))?;
            change.map_or(Ok(()), |change| change.write(data, to))
        };
        if old.is_none_or(|(old, _)| old != entry) {
            emit(None, &[])?;
        }
        let Kind::File { size } = entry.kind else {
            continue;
        };
        let mut file = None::<File>;
        let mut writeback = Writeback::default();
        while let Some(block) = current.block_if(|_| true)? {
            while let Some(old) = base.block_if(|index| index < block.index)? {
                emit(Some(Change::Punch(old.index)), &[])?;
            }
            if base.block_if(|index| index == block.index)? != Some(block) {
                let unreadable =
                    |error| invalid(format!("cannot read the staged {}: {error}", entry.path));
                let open = file
                    .take()
                    .map_or_else(|| tree.read(&entry.path), Ok)
                    .map_err(unreadable)?;
                let data = &mut buffer[..length_of(block.index, size)];
                let offset = super::offset_of(block.index);
                open.read_exact_at(data, offset).map_err(unreadable)?;
                writeback.advance(file.insert(open), offset, data.len())?;
                if Block::of(block.index, data) != Some(block) {
                    return Err(invalid(format!("the staged {} is damaged", entry.path)));
                }
                let (encoding, bytes) = encoder.encode(data);
                emit(Some(Change::Write(block, encoding)), bytes)?;
            }
        }
        while let Some(old) = base.block_if(|_| true)? {
            emit(Some(Change::Punch(old.index)), &[])?;
        }
    }
}

/// Reads the changes to `base`, passes each to `each`, and writes the resulting manifest. Returns its digest.
pub(crate) fn receive(
    mut base: Reader,
    mut new: Writer,
    from: &mut impl Read,
    mut each: impl FnMut(&Change, &Payload) -> io::Result<()>,
) -> io::Result<Digest> {
    let mut payload = Payload::default();
    // True while the next blocks of `base` belong to the last entry of `new`.
    let mut has_blocks = false;
    loop {
        let change = Change::read(from, &mut payload)?;
        let path = match &change {
            Change::Write(Block { index, .. }, _) | Change::Punch(index) => {
                if has_blocks {
                    new.copy_blocks(&mut base, *index)?;
                    base.block_if(|old| old == *index)?;
                }
                if let Change::Write(block, _) = change {
                    new.block(block)?;
                }
                each(&change, &payload)?;
                continue;
            }
            Change::Remove(path)
            | Change::Put {
                entry: Entry { path, .. },
                ..
            } => Some(path),
            Change::End(_) => None,
        };
        if std::mem::take(&mut has_blocks) {
            new.copy_blocks(&mut base, u64::MAX)?;
        }
        while let Some((old, _)) = base.entry_if(|old| path.is_none_or(|it| old.path < *it))? {
            new.entry(&old, Source::default())?;
            new.copy_blocks(&mut base, u64::MAX)?;
        }
        let old = base.entry_if(|old| Some(&old.path) == path)?;
        match &change {
            Change::Put { entry, is_new } => {
                let fits = old.is_some_and(|(old, _)| old.kind.can_become(&entry.kind));
                if !entry.path.is_valid() || !(*is_new || fits) {
                    return Err(invalid(format!("invalid change of {}", entry.path)));
                }
                has_blocks = !is_new;
                new.entry(entry, Source::default())?;
            }
            Change::End(expected) => {
                return match new.finish()? == *expected {
                    true => each(&change, &payload).map(|()| *expected),
                    false => Err(invalid("the changes do not fit the standby copy")),
                };
            }
            Change::Remove(_) | Change::Write(..) | Change::Punch(_) => {}
        }
        each(&change, &payload)?;
    }
}

/// Applies a journal.
pub(crate) fn replay(journal: &mut impl Read, tree: &mut TreeWriter) -> io::Result<()> {
    let mut payload = Payload::default();
    loop {
        let change = Change::read(journal, &mut payload)?;
        change.apply(payload.data(), tree)?;
        if matches!(change, Change::End(_)) {
            return Ok(());
        }
    }
}
