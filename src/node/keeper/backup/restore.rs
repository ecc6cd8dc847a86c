//! Reads snapshots: into a directory, or only to check them.
//!
//! **Invariant**: a snapshot with a checksum is accepted only if its content matches.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use flotilla_protocol::keeper::Outcome;
use rustic_core::repofile::{BlobType, Node, NodeType, SnapshotFile};
use rustic_core::{DataId, IndexedFullStatus, RusticResult};
use rustix::fs::FileType;

use super::archive::Description;
use super::checksum::Checksum;
use super::error::{Cause, Error, Result, StorageFailure};
use super::integrity;
use super::repository::{Access, Repository, damaged, describe, origin, path_of};
use crate::replica::store::TREE;
use crate::tree::{
    Attributes, BLOCK_BYTES, Block, Entry, IdMap, Kind, Space, TreePath, TreeWriter, remove_all,
};

/// The file beside a tree that has the ID of its snapshot, for as long as another attempt is of any use.
pub(super) const SNAPSHOT: &str = "snapshot";
/// The bits that Go's file modes have for set-user-ID, set-group-ID and sticky, with those of Unix.
const SPECIAL_BITS: [(u32, u32); 3] = [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];
/// The most volumes that an error lists.
const LISTED_ORIGINS: usize = 5;

/// Restores the snapshot whose ID starts with `wanted`, or the latest one, to the tree in a directory. Data that an
/// earlier attempt has left there is checked and kept.
pub(super) fn restore(
    repository: Repository,
    volume: &str,
    wanted: Option<&str>,
    (directory, ids): (&Path, IdMap),
) -> Result<Outcome> {
    let mut all = repository.snapshots(&path_of(volume))?;
    all.retain(|it| it.id.to_hex().starts_with(wanted.unwrap_or_default()));
    if wanted.is_none() || all.is_empty() {
        check_none_damaged(&repository, wanted, &all)?;
    }
    if wanted.is_none() {
        check_one_origin(volume, &all)?;
        check_order(&all)?;
        check_latest_is_whole(&all)?;
    }
    let volume_name = volume.to_owned();
    let id = wanted.map(str::to_owned);
    let snapshot = match (all.pop(), id) {
        (Some(_), Some(id)) if !all.is_empty() => return Err(Error::AmbiguousId(id)),
        (Some(snapshot), _) => snapshot,
        (None, Some(id)) => {
            return Err(Error::NoSuchSnapshot {
                volume: volume_name,
                id,
            });
        }
        (None, None) => return Err(Error::NoSnapshots(volume_name)),
    };
    let tree = directory.join(TREE);
    let marker = directory.join(SNAPSHOT);
    let id = snapshot.id.to_hex();
    if fs::read_to_string(&marker).ok().as_deref() != Some(id.as_str()) {
        remove_all(&marker)?;
        remove_all(&tree)?;
        fs::create_dir(&tree)?;
        fs::write(&marker, id.as_str())?;
    }
    let output = (TreeWriter::open(&tree, ids)?, Space::of(&tree)?);
    let result = read(repository, volume, &snapshot, Some(output));
    if !matches!(
        &result,
        Ok(_)
            | Err(Error::Storage(StorageFailure {
                cause: Cause::Other | Cause::Outdated,
                ..
            }))
    ) {
        remove_all(&marker)?;
    }
    let labels = result?.labels;
    Ok(Outcome::Restored(describe(&snapshot, volume), labels))
}

/// Fails if the wanted snapshot may be a damaged one. `intact` are the other candidates.
fn check_none_damaged(
    repository: &Repository,
    wanted: Option<&str>,
    intact: &[SnapshotFile],
) -> Result<()> {
    let mut ids = repository.damaged_snapshots()?.into_iter();
    match (
        ids.find(|it| it.starts_with(wanted.unwrap_or_default())),
        intact.last(),
    ) {
        (None, _) => Ok(()),
        (Some(id), None) => Err(damaged(&format!("snapshots/{id} cannot be read"))),
        (Some(id), Some(latest)) => Err(Error::LatestUnknown {
            id,
            intact: id_and_time(latest),
        }),
    }
}

/// Fails if several volumes have had this name. The latest snapshot may then be of the empty one that replaced the data.
fn check_one_origin(volume: &str, snapshots: &[SnapshotFile]) -> Result<()> {
    let mut seen = BTreeSet::new();
    let latest = snapshots.iter().rev().filter(|it| seen.insert(origin(it)));
    let latest: Vec<_> = latest.take(LISTED_ORIGINS).map(id_and_time).collect();
    match latest.len() {
        0 | 1 => Ok(()),
        _ => Err(Error::SeveralVolumes {
            volume: volume.to_owned(),
            latest,
        }),
    }
}

/// Fails if the snapshot with the latest time was not saved last. Either a clock was wrong, or an upload was overtaken.
fn check_order(snapshots: &[SnapshotFile]) -> Result<()> {
    match snapshots.last().zip(last_saved(snapshots)) {
        Some((latest, last)) if latest.id != last.id => Err(Error::UnclearOrder {
            latest: id_and_time(latest),
            last: id_and_time(last),
        }),
        _ => Ok(()),
    }
}

/// Returns the snapshot that was saved last, among those of the same volume as the one with the latest time.
fn last_saved(snapshots: &[SnapshotFile]) -> Option<&SnapshotFile> {
    let latest = origin(snapshots.last()?);
    let same = snapshots.iter().filter(|it| origin(it) == latest);
    same.max_by_key(|it| Description::of(it).sequence)
}

/// Fails if the latest snapshot lacks files. The operator must choose between it and an older one.
fn check_latest_is_whole(snapshots: &[SnapshotFile]) -> Result<()> {
    let Some((latest, omitted)) = snapshots
        .last()
        .and_then(|it| Some((it, Description::of(it).omitted?)))
    else {
        return Ok(());
    };
    let whole = snapshots
        .iter()
        .rfind(|it| Description::of(it).omitted.is_none());
    Err(Error::Partial {
        latest: id_and_time(latest),
        omitted,
        whole: whole.map_or_else(|| "none".to_owned(), id_and_time),
    })
}

fn id_and_time(snapshot: &SnapshotFile) -> String {
    let id = snapshot.id.to_hex();
    let time = snapshot.time.timestamp();
    format!("{:.8} ({time:.0})", id.as_str())
}

/// Reads this cluster's latest snapshot of a volume. If it is damaged, the next backup uploads the data again.
pub(super) fn verify(access: &Access<'_>, volume: &str) -> Result<()> {
    let latest = |repository: &Repository| {
        let mut all = repository.snapshots(&path_of(volume))?;
        all.retain(|it| it.hostname == repository.host_name);
        let latest = last_saved(&all).cloned();
        latest.ok_or_else(|| damaged("the volume's snapshots are gone"))
    };
    let result =
        access.step(|it| latest(&it).and_then(|snapshot| read(it, volume, &snapshot, None)));
    if let Err(
        Error::Damaged(_)
        | Error::Storage(StorageFailure {
            cause: Cause::LostData,
            ..
        }),
    ) = &result
    {
        integrity::isolate_damage(access, &access.step(|it| latest(&it))?)?;
    }
    result.map(drop)
}

fn read(
    repository: Repository,
    volume: &str,
    snapshot: &SnapshotFile,
    output: Option<(TreeWriter, Space)>,
) -> Result<Description> {
    let mut reader = SnapshotReader {
        repository: repository.map(|it| it.to_indexed())?,
        output,
        checksum: Checksum::default(),
        links: BTreeMap::new(),
    };
    let root = reader
        .repository
        .inner
        .node_from_snapshot_and_path(snapshot, &path_of(volume));
    reader.visit(&reader.checked(root)?, &TreePath::default())?;
    reader
        .output
        .as_mut()
        .map_or(Ok(()), |(tree, _)| tree.close())?;
    let description = Description::of(snapshot);
    match &description.checksum {
        Some(expected) if *expected != reader.checksum.text() => {
            Err(damaged("a snapshot does not match its checksum"))
        }
        _ => Ok(description),
    }
}

struct SnapshotReader {
    repository: Repository<IndexedFullStatus>,
    output: Option<(TreeWriter, Space)>,
    checksum: Checksum,
    /// The first path of each file with several names, by device and inode.
    links: BTreeMap<(u64, u64), TreePath>,
}

impl SnapshotReader {
    fn visit(&mut self, node: &Node, path: &TreePath) -> Result<()> {
        let entry = Entry {
            path: path.clone(),
            kind: self.kind(node, path),
            attributes: attributes(node),
        };
        self.checksum.add_entry(path)?;
        let earlier = self
            .output
            .as_mut()
            .map(|(tree, _)| tree.resume(&entry))
            .transpose()?;
        if matches!(entry.kind, Kind::File { .. }) {
            return self.read_file(node, path, earlier.flatten().as_ref());
        }
        let Some(subtree) = &node.subtree else {
            return Ok(());
        };
        let mut children = self.checked(self.repository.inner.get_tree(subtree))?.nodes;
        // The order of a manifest decides which name of a file is the first.
        children.sort_by_cached_key(|it| it.name().into_owned());
        let mut children = children.iter();
        children.try_for_each(|child| self.visit(child, &path.join(child.name().as_bytes())))
    }

    fn kind(&mut self, node: &Node, path: &TreePath) -> Kind {
        let special = |file_type: FileType, device| Kind::Special {
            file_type: file_type.as_raw_mode(),
            device,
        };
        let meta = &node.meta;
        let file = Kind::File {
            size: node.meta.size,
        };
        match node.node_type {
            NodeType::Dir => Kind::Directory,
            NodeType::File if meta.links > 1 => {
                let inode = self.links.entry((meta.device_id, meta.inode));
                match inode.or_insert_with(|| path.clone()) {
                    first if first == path => file,
                    first => Kind::HardLink(first.clone()),
                }
            }
            NodeType::File => file,
            NodeType::Symlink { .. } => {
                Kind::Symlink(node.node_type.to_link().as_os_str().as_bytes().to_vec())
            }
            NodeType::Dev { device } => special(FileType::BlockDevice, device),
            NodeType::Chardev { device } => special(FileType::CharacterDevice, device),
            NodeType::Fifo => special(FileType::Fifo, 0),
            NodeType::Socket => special(FileType::Socket, 0),
        }
    }

    /// `earlier` is what an interrupted attempt has written.
    fn read_file(&mut self, node: &Node, path: &TreePath, earlier: Option<&File>) -> Result<()> {
        // The flag says that the pending data is in the file already.
        let mut index = 0;
        let mut pending = Vec::new();
        let mut is_written = true;
        for id in node.content.iter().flatten() {
            let offset = index * BLOCK_BYTES as u64 + pending.len() as u64;
            let kept = earlier.and_then(|file| self.kept_blob(file, offset, id));
            is_written = kept.is_some() && (is_written || pending.is_empty());
            let is_kept = kept.is_some();
            match kept {
                Some(blob) => pending.extend_from_slice(&blob),
                None => pending.extend_from_slice(
                    &self.checked(self.repository.inner.cat_blob(BlobType::Data, &id.to_hex()))?,
                ),
            }
            let whole = pending.len() - pending.len() % BLOCK_BYTES;
            for data in pending[..whole].chunks(BLOCK_BYTES) {
                self.write(path, (index, data), earlier.map(|_| is_written))?;
                index += 1;
                is_written = is_kept;
            }
            pending.drain(..whole);
        }
        self.write(path, (index, &pending), earlier.map(|_| is_written))
    }

    /// Returns a blob if a file has it at this offset.
    fn kept_blob(&self, file: &File, offset: u64, id: &DataId) -> Option<Vec<u8>> {
        let mut blob = vec![
            0;
            self.repository
                .inner
                .get_index_entry(id)
                .ok()?
                .data_length() as usize
        ];
        file.read_exact_at(&mut blob, offset).ok()?;
        id.blob_matches_reader(blob.len() as u64, &mut &blob[..])
            .then_some(blob)
    }

    /// `is_written` is `None` for a new file.
    fn write(
        &mut self,
        path: &TreePath,
        (index, data): (u64, &[u8]),
        is_written: Option<bool>,
    ) -> Result<()> {
        let block = Block::of(index, data);
        match (&mut self.output, block, is_written) {
            (None, ..) | (_, _, Some(true)) | (_, None, None) => {}
            (Some((tree, _)), None, Some(false)) => tree.punch(index)?,
            (Some((tree, space)), Some(_), _) => {
                space.spend(data.len() as u64)?;
                tree.write_behind(index, data)?;
            }
        }
        Ok(block.map_or(Ok(()), |it| self.checksum.add_block(path, it))?)
    }

    fn checked<T>(&self, result: RusticResult<T>) -> Result<T> {
        result.map_err(|it| self.repository.backend.explain(it))
    }
}

fn attributes(node: &Node) -> Attributes {
    let meta = &node.meta;
    let mode = node.meta.mode.unwrap_or(0o700);
    let special = SPECIAL_BITS.iter().filter(|(go, _)| mode & go != 0);
    let nanos = meta.mtime.unwrap_or_default().as_nanosecond();
    let extended = meta
        .extended_attributes
        .iter()
        .filter(|it| it.name != "security.selinux");
    let extended =
        extended.map(|it| (it.name.clone().into(), it.value.clone().unwrap_or_default()));
    Attributes {
        permissions: special.fold(mode & 0o777, |all, (_, unix)| all | unix),
        user: meta.uid.unwrap_or_default(),
        group: meta.gid.unwrap_or_default(),
        modified: (
            nanos.div_euclid(1_000_000_000) as i64,
            nanos.rem_euclid(1_000_000_000) as u32,
        ),
        extended: extended.collect(),
    }
}
