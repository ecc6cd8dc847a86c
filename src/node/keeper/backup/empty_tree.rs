//! A file whose content is that of an empty directory in restic's format. The two have the same ID, and `rustic_core`
//! takes one for a duplicate of the other, both within a backup and in a prune.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use rustic_core::repofile::{BlobType, IndexFile, Metadata, Node, NodeType, SnapshotFile, Tree};
use rustic_core::{
    BackupOptions, BlobId, ParentOptions, ReadSource, ReadSourceEntry, RusticResult,
};

use super::error::{Error, Result};
use super::repository::{Access, Repository};
use crate::tree::manifest::Reader;
use crate::tree::{Block, Kind};

pub(super) const CONTENT: &[u8] = b"{\"nodes\":[]}\n";

/// Prepares the backup of a stage. If it has such a file, both are stored first.
pub(super) fn before_backup(access: &Access<'_>, mut manifest: Reader) -> Result<()> {
    let size = CONTENT.len() as u64;
    while let Some((entry, _)) = manifest.entry_if(|_| true)? {
        if entry.kind == (Kind::File { size })
            && manifest.block_if(|_| true)? == Block::of(0, CONTENT)
        {
            return store_both(access, false);
        }
    }
    Ok(())
}

/// Prepares a prune. If the repository has both, they are stored again, because a prune keeps new packs whole. Fails if a
/// file has the content of any other directory.
pub(super) fn before_prune(access: &Access<'_>) -> Result<()> {
    let ambiguous = access.step(|it| ambiguous_ids(&it))?;
    let (_, empty) = Tree::default().serialize().map_err(io::Error::other)?;
    match ambiguous.iter().find(|it| ***it != *empty) {
        Some(other) => Err(Error::AmbiguousBlob(other.to_string())),
        None if ambiguous.is_empty() => Ok(()),
        None => store_both(access, true),
    }
}

/// Returns the IDs that the index has both for a directory and for data.
fn ambiguous_ids(repository: &Repository) -> Result<BTreeSet<BlobId>> {
    let failed = |it| repository.backend.explain(it);
    let mut trees = BTreeSet::new();
    let mut data = Vec::new();
    for file in (repository.inner.stream_files::<IndexFile>()).map_err(failed)? {
        let (_, index) = file.map_err(failed)?;
        for blob in index.packs.iter().flat_map(|it| &it.blobs) {
            match blob.tpe {
                BlobType::Tree => drop(trees.insert(blob.id)),
                BlobType::Data => data.push(blob.id),
            }
        }
    }
    Ok(data.into_iter().filter(|it| trees.contains(it)).collect())
}

/// Stores the directory and the file in one run each, without a snapshot.
fn store_both(access: &Access<'_>, ignores_index: bool) -> Result<()> {
    let options = BackupOptions::default()
        .parent_opts(ParentOptions::default().force(true))
        .no_scan(true);
    [NodeType::Dir, NodeType::File]
        .into_iter()
        .try_for_each(|kind| {
            access.step(|repository| {
                if ignores_index {
                    repository.backend.ignore_index();
                }
                let repository = repository.map(|it| it.to_indexed_ids())?;
                let source = One(kind.clone());
                let saved = (repository.inner).archive(
                    &options,
                    &source,
                    SnapshotFile::default(),
                    &["/".into()],
                );
                saved.map_err(|it| repository.backend.explain(it))?;
                Ok(repository.backend.failure().map_or(Ok(()), Err)?)
            })
        })
}

/// A tree with only the directory, or only the file.
struct One(NodeType);

impl ReadSource for One {
    type Open = &'static [u8];
    type Iter = std::iter::Once<RusticResult<ReadSourceEntry<Self::Open>>>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let open = (self.0 == NodeType::File).then_some(CONTENT);
        let size = open.map_or(0, |it| it.len() as u64);
        let path = PathBuf::from("entry");
        let node = Node::new_node(
            path.as_os_str(),
            self.0.clone(),
            Metadata {
                size,
                ..Metadata::default()
            },
        );
        std::iter::once(Ok(ReadSourceEntry { path, node, open }))
    }
}
