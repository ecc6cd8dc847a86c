//! Gives the files of a stage to `rustic_core`.
//!
//! **Invariant**: a file that cannot be read fails the job. `rustic_core` only skips it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};

use super::checksum::Checksum;
use super::error::Cause;
use super::storage::Backend;
use super::walk::{Found, Walk};
use crate::tree::manifest::Reader;
use crate::tree::{BLOCK_BYTES, Block, Kind, TreePath};

/// The checksums of the files that a backup has read, by the hash of their path.
#[derive(Clone, Default)]
pub(super) struct Readings(Arc<Mutex<BTreeMap<u64, Checksum>>>);

/// The entries from `root` down. The snapshot calls the root `name`.
pub(super) struct Source {
    pub(super) root: PathBuf,
    pub(super) name: OsString,
    pub(super) backend: Arc<Backend>,
    pub(super) readings: Readings,
}

/// A file whose checksum is recorded at its end.
pub(super) struct SourceFile {
    file: File,
    path: TreePath,
    backend: Arc<Backend>,
    readings: Readings,
    checksum: Checksum,
    /// The index of the current block, and its data so far.
    block: (u64, Vec<u8>),
}

impl Readings {
    /// Returns a file whose content was not what the manifest says.
    pub(super) fn first_mismatch(&self, mut manifest: Reader) -> io::Result<Option<TreePath>> {
        let readings = self.0.lock();
        while let Some((entry, _)) = manifest.entry_if(|_| true)? {
            let Some(found) = readings
                .get(&entry.path.key())
                .filter(|_| matches!(entry.kind, Kind::File { .. }))
            else {
                continue;
            };
            let mut expected = Checksum::default();
            while let Some(block) = manifest.block_if(|_| true)? {
                expected.add_block(&entry.path, block)?;
            }
            if expected != *found {
                return Ok(Some(entry.path));
            }
        }
        Ok(None)
    }
}

impl ReadSource for Source {
    type Open = SourceFile;
    type Iter = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<SourceFile>>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let root = self.root.clone();
        let name = self.name.clone();
        let backend = Arc::clone(&self.backend);
        let readings = self.readings.clone();
        let convert = move |entry: io::Result<Found>| {
            let failed = |why: String| {
                backend.fail_as(Cause::Stage, format!("cannot read the stage: {why}"))
            };
            let Found {
                path,
                short_path,
                mut node,
            } = entry.map_err(|it| failed(it.to_string()))?;
            let Ok(relative) = path.strip_prefix(&root) else {
                return Ok(None);
            };
            if path == root {
                node.name = name.to_string_lossy().into_owned();
            }
            let file = node.is_file().then(|| File::open(&short_path)).transpose();
            let open = file
                .map_err(|it| failed(it.to_string()))?
                .map(|file| SourceFile {
                    file,
                    path: tree_path(relative),
                    backend: Arc::clone(&backend),
                    readings: readings.clone(),
                    checksum: Checksum::default(),
                    block: (0, Vec::new()),
                });
            Ok(Some(ReadSourceEntry { path, node, open }))
        };
        // A walk omits its own directory, whose owner and mode are needed too.
        let parent = self.root.parent().unwrap_or(&self.root);
        Box::new(
            Walk::below(parent)
                .map(convert)
                .filter_map(Result::transpose),
        )
    }
}

fn tree_path(relative: &Path) -> TreePath {
    let names = relative.iter();
    names.fold(TreePath::default(), |path, name| path.join(name.as_bytes()))
}

impl Read for SourceFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.backend
            .failure()
            .map_or(Ok(()), |it| Err(io::Error::other(it)))?;
        let failed = |error: &io::Error| {
            drop(self.backend.fail_as(
                Cause::Stage,
                format!("cannot read the staged {}: {error}", self.path),
            ))
        };
        let length = self.file.read(buffer).inspect_err(failed)?;
        let mut rest = &buffer[..length];
        while !rest.is_empty() {
            let (part, after) = rest.split_at(rest.len().min(BLOCK_BYTES - self.block.1.len()));
            self.block.1.extend_from_slice(part);
            if self.block.1.len() == BLOCK_BYTES {
                self.end_block()?;
            }
            rest = after;
        }
        if length == 0 && !buffer.is_empty() {
            self.end_block()?;
            self.readings
                .0
                .lock()
                .insert(self.path.key(), self.checksum);
        }
        Ok(length)
    }
}

impl SourceFile {
    fn end_block(&mut self) -> io::Result<()> {
        let block = Block::of(self.block.0, &self.block.1);
        self.block.0 += 1;
        self.block.1.clear();
        block.map_or(Ok(()), |it| self.checksum.add_block(&self.path, it))
    }
}
