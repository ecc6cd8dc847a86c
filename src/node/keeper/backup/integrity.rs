//! Notices data that a repository has lost, so that it is uploaded again, and no older snapshot expires meanwhile.
//!
//! **Invariant**: the marker is written before a lost pack leaves the index, and stays while any snapshot is incomplete.

use std::collections::{BTreeMap, BTreeSet};

use rustic_core::repofile::{IndexFile, PackId, SnapshotFile};
use rustic_core::{FileType, Id, IndexedFullStatus, ReadBackend as _, RepairIndexOptions, TreeId};

use super::error::{Error, Result};
use super::prune;
use super::repository::{Access, Repository};
use super::storage::{MARKER, QUARANTINE, path_of};
use crate::host::files::unless_missing;

/// The text of the marker, for whoever finds it.
const EXPLANATION: &[u8] =
    b"This repository has lost data. Flotilla expires no snapshots while this file exists.\n";
/// No pack is shorter: that is the length of its header, and the header's encryption.
const MIN_PACK_BYTES: u32 = 36;

/// Fails unless a repository can be opened and inspected.
pub(super) fn probe(access: &Access<'_>) -> Result<()> {
    access.step(|_| is_marked(access).map(drop))
}

/// Repairs the index before a backup of these paths. Returns the snapshots that lack data, or `None` if none was ever lost.
pub(super) fn inspect(access: &Access<'_>, paths: &[String]) -> Result<Option<Vec<SnapshotFile>>> {
    access.step(|it| drop_lost_packs(&it))?;
    // A backup takes the directories of the last snapshot over, even if they are missing.
    let has_parents = || access.step(|it| has_parents(it, paths));
    if !has_parents()? {
        prune::recover(access)?;
        if !has_parents()? {
            access.storage.write(MARKER, &[EXPLANATION])?;
            access.step(|it| repair_index(&it))?;
        }
    }
    if !is_marked(access)? {
        return Ok(None);
    }
    // Packs that have left the index may be back.
    access.step(|it| repair_index(&it))?;
    access.step(incomplete_snapshots).map(Some)
}

/// Runs a job. If it meets a damaged index file, that is replaced from the packs, and the job runs again.
pub(super) fn with_intact_index<T>(access: &Access<'_>, job: impl Fn() -> Result<T>) -> Result<T> {
    let result = job();
    if matches!(result, Err(Error::Damaged(_))) && access.step(|it| quarantine_index(&it))? {
        access.step(|it| repair_index(&it))?;
        return job();
    }
    result
}

/// Returns the snapshots that still lack data, and removes the marker if there are none.
pub(super) fn review(access: &Access<'_>) -> Result<Vec<SnapshotFile>> {
    let incomplete = access.step(incomplete_snapshots)?;
    match incomplete.is_empty() {
        true => access.storage.remove(MARKER)?,
        // Another node may have removed it before this loss was noticed.
        false => access.storage.write(MARKER, &[EXPLANATION])?,
    }
    Ok(incomplete)
}

/// Returns true while no snapshot may expire, and no data may be pruned.
pub(super) fn is_marked(access: &Access<'_>) -> Result<bool> {
    Ok(!access.storage.list(MARKER)?.is_empty())
}

/// Moves the packs of a snapshot aside that do not match their names. They then count as lost.
pub(super) fn isolate_damage(access: &Access<'_>, snapshot: &SnapshotFile) -> Result<()> {
    access.step(|it| drop_lost_packs(&it))?;
    access.step(|repository| {
        let mut walk = Walk::new(repository)?;
        walk.is_complete(snapshot.tree)?;
        walk.packs
            .iter()
            .try_for_each(|pack| quarantine_if_damaged(&walk.repository, pack))
    })?;
    access.step(|it| drop_lost_packs(&it))
}

fn drop_lost_packs(repository: &Repository) -> Result<()> {
    let failed = |it| repository.backend.explain(it);
    // A pack is written before its index, so the index is read first.
    let mut indexed = BTreeMap::<Id, u32>::new();
    for file in repository
        .inner
        .stream_files::<IndexFile>()
        .map_err(failed)?
    {
        indexed.extend(
            file.map_err(failed)?
                .1
                .packs
                .iter()
                .map(|it| (*it.id, it.pack_size())),
        );
    }
    let listed = BTreeMap::from_iter(
        repository
            .backend
            .list_with_size(FileType::Pack)
            .map_err(failed)?,
    );
    if indexed
        .iter()
        .all(|(id, size)| listed.get(id) == Some(size))
    {
        return Ok(());
    }
    repository.backend.storage.write(MARKER, &[EXPLANATION])?;
    for (id, size) in &listed {
        if *size < MIN_PACK_BYTES || indexed.get(id).is_some_and(|it| it != size) {
            quarantine_if_damaged(repository, id)?;
        }
    }
    repair_index(repository)
}

/// Returns true if the last snapshots of these paths are complete. They are not after the loss of an index file.
fn has_parents(repository: Repository, paths: &[String]) -> Result<bool> {
    let own = repository.matching_snapshots(|it| it.hostname == repository.host_name)?;
    let parent = |path: &String| own.iter().rfind(|it| it.paths.contains(path));
    let mut walk = Walk::new(repository)?;
    for snapshot in paths.iter().filter_map(parent) {
        if !walk.is_complete(snapshot.tree)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Makes the index list the packs that exist.
fn repair_index<S: rustic_core::Open>(repository: &Repository<S>) -> Result<()> {
    // `rustic_core` lists the packs first, and would take those that another node indexes meanwhile for lost.
    let repaired = (repository.backend.hide_new_index_files())
        .and_then(|()| (repository.inner).repair_index(&RepairIndexOptions::default(), false));
    repaired.map_err(|it| repository.backend.explain(it))?;
    // `rustic_core` skips the packs that it cannot read.
    Ok(repository.backend.failure().map_or(Ok(()), Err)?)
}

/// Moves the damaged index files aside. Returns true if there were any.
fn quarantine_index(repository: &Repository) -> Result<bool> {
    let listed = repository.backend.list_with_size(FileType::Index);
    let mut has_moved = false;
    for (id, _) in listed.map_err(|it| repository.backend.explain(it))? {
        has_moved |= quarantine(repository, FileType::Index, &id)?;
    }
    Ok(has_moved)
}

fn quarantine_if_damaged<S>(repository: &Repository<S>, pack: &Id) -> Result<()> {
    quarantine(repository, FileType::Pack, pack).map(drop)
}

/// Moves a file aside, and returns true, if it does not match its name.
fn quarantine<S>(repository: &Repository<S>, kind: FileType, id: &Id) -> Result<bool> {
    let storage = &repository.backend.storage;
    let path = path_of(kind, id);
    let Some(bytes) = unless_missing(storage.read(&path, None))? else {
        return Ok(false);
    };
    if id.blob_matches_reader(bytes.len() as u64, &mut &bytes[..]) {
        return Ok(false);
    }
    let aside = format!("{QUARANTINE}/{}", id.to_hex().as_str());
    storage.write(MARKER, &[EXPLANATION])?;
    storage.write(&aside, &[&bytes])?;
    // The damage may have happened on the way, and the rest of a pack may be the only copy of some data.
    if storage.read(&aside, None)? != storage.read(&path, None)? {
        return Err(Error::Damaged(format!(
            "{path} has another content each time that it is read"
        )));
    }
    storage.remove(&path)?;
    Ok(true)
}

fn incomplete_snapshots(repository: Repository) -> Result<Vec<SnapshotFile>> {
    // A snapshot is written after its index, so the snapshots are read first.
    let all = repository.matching_snapshots(|_| true)?;
    let mut walk = Walk::new(repository)?;
    let mut incomplete = Vec::new();
    for snapshot in all {
        if !walk.is_complete(snapshot.tree)? {
            incomplete.push(snapshot);
        }
    }
    // A backup would take such a directory for one that needs no upload.
    walk.suspects
        .iter()
        .try_for_each(|pack| quarantine_if_damaged(&walk.repository, pack))?;
    Ok(incomplete)
}

/// Looks up everything below some trees in the index.
struct Walk {
    repository: Repository<IndexedFullStatus>,
    verdicts: BTreeMap<TreeId, bool>,
    /// The packs that have been needed.
    packs: BTreeSet<PackId>,
    /// Those with a tree that cannot be read.
    suspects: BTreeSet<PackId>,
}

impl Walk {
    fn new(repository: Repository) -> Result<Self> {
        Ok(Self {
            repository: repository.map(|it| it.to_indexed())?,
            verdicts: BTreeMap::new(),
            packs: BTreeSet::new(),
            suspects: BTreeSet::new(),
        })
    }

    fn is_complete(&mut self, id: TreeId) -> Result<bool> {
        if let Some(known) = self.verdicts.get(&id) {
            return Ok(*known);
        }
        let pack = self
            .repository
            .inner
            .get_index_entry(&id)
            .ok()
            .map(|it| it.pack);
        let tree = self.repository.inner.get_tree(&id).ok();
        self.packs.extend(pack);
        self.suspects.extend(pack.filter(|_| tree.is_none()));
        self.repository.backend.failure().map_or(Ok(()), Err)?;
        let mut is_complete = tree.is_some();
        for node in tree.iter().flat_map(|it| &it.nodes) {
            for blob in node.content.iter().flatten() {
                let entry = self.repository.inner.get_index_entry(blob).ok();
                is_complete &= entry.is_some();
                self.packs.extend(entry.map(|it| it.pack));
            }
            is_complete &= node.subtree.map_or(Ok(true), |it| self.is_complete(it))?;
        }
        self.verdicts.insert(id, is_complete);
        Ok(is_complete)
    }
}
