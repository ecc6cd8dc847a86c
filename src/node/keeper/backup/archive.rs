//! Writes snapshots.
//!
//! **Invariant**: a snapshot is written only once it is known to match its stage, and the volumes of a backup get their
//! snapshots together.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use flotilla_protocol::keeper::{Retention, Snapshot, Source};
use rustic_core::jiff::Timestamp;
use rustic_core::jiff::tz::TimeZone;
use rustic_core::repofile::{SnapshotFile, SnapshotId};
use rustic_core::{BackupOptions, IndexedIdsStatus, ParentOptions};
use serde::{Deserialize, Serialize};

use super::checksum::Checksum;
use super::error::{Cause, Error, Result, StorageFailure};
use super::repository::{Access, Repository, describe, path_of};
use super::source::{self, Readings};
use super::{empty_tree, integrity};
use crate::host::clock;
use crate::stage::Stage;
use crate::tree::manifest::Reader;

/// The directory and file of the cluster's state in snapshots.
const STATE_PATH: &str = "/cluster";
const STATE_FILE: &str = "state";
/// The most unreadable files that a message names.
const NAMED_FILES: usize = 5;

/// A captured volume.
#[derive(Serialize, Deserialize)]
pub(super) struct Staged {
    tree: PathBuf,
    manifest: PathBuf,
    /// When the volume had this content, since 1970.
    time: Duration,
    directory: Directory,
    /// See [`Description::omitted`].
    omitted: Option<String>,
}

/// A node, and the identity of a volume's directory on it.
pub(super) type Directory = (String, String);

impl Staged {
    pub(super) fn of(stage: &Stage, time: Duration, directory: Directory) -> Self {
        let named = stage
            .unreadable
            .iter()
            .take(NAMED_FILES)
            .map(|(path, why)| format!("{path} ({why})"));
        let more = stage.unreadable.len().saturating_sub(NAMED_FILES);
        let all = Vec::from_iter(named.chain((more > 0).then(|| format!("{more} more"))));
        Self {
            omitted: (!all.is_empty()).then(|| all.join(", ")),
            tree: stage.tree(),
            manifest: stage.manifest(),
            time,
            directory,
        }
    }
}

/// The description of a volume's snapshot, as JSON.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) checksum: Option<String>,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) created_millis: Option<i64>,
    directory: Option<Directory>,
    /// How often the volume's directory has been replaced. A move to another node does not count.
    pub(super) replacements: u64,
    /// See [`Source::directory_changes`].
    #[serde(default)]
    directory_changes: u64,
    /// The repository was checked for lost data first. Version 0.3.0 did not do that.
    #[serde(default)]
    is_inspected: bool,
    /// Counts the volume's snapshots, whatever the clocks say. Version 0.3.0 did not record it.
    #[serde(default)]
    pub(super) sequence: u64,
    /// Describes the files that are left out, because they could not be read.
    pub(super) omitted: Option<String>,
}

impl Description {
    /// Returns a snapshot's description. It is empty if another program has made the snapshot.
    pub(super) fn of(snapshot: &SnapshotFile) -> Self {
        let text = snapshot.description.as_deref().unwrap_or_default();
        serde_json::from_str(text).unwrap_or_default()
    }

    /// Returns the sequence number of the snapshot that follows these.
    pub(super) fn next_sequence(snapshots: &[SnapshotFile]) -> u64 {
        let last = snapshots.iter().map(|it| Self::of(it).sequence).max();
        last.unwrap_or_default().saturating_add(1)
    }
}

/// Saves all volumes or none, and applies their retention. `staged` is in the order of `sources`.
pub(super) fn save_volumes<'a>(
    access: &Access<'_>,
    sources: &BTreeMap<String, Source>,
    staged: impl IntoIterator<Item = &'a Staged>,
) -> Result<Vec<Snapshot>> {
    let paths = Vec::from_iter(sources.keys().map(|it| path_of(it)));
    let lost = integrity::with_intact_index(access, || integrity::inspect(access, &paths))?;
    let mut ids = Vec::new();
    let mut saved = Vec::new();
    let result = sources
        .iter()
        .zip(staged)
        .try_for_each(|((volume, source), staged)| {
            let lost = lost.as_deref().unwrap_or_default();
            empty_tree::before_backup(access, Reader::open(&staged.manifest)?)?;
            let result = access.step(|it| save_volume(it, (volume, source, staged), lost));
            if let Err(
                Error::DamagedStage(_)
                | Error::Storage(StorageFailure {
                    cause: Cause::Stage,
                    ..
                }),
            ) = &result
            {
                // A stage without a manifest is made again.
                fs::remove_file(&staged.manifest)?;
            }
            let (file, snapshot) = result?;
            ids.push(file);
            saved.push(snapshot);
            Ok(())
        });
    // Another node may have found damage meanwhile.
    let warning = result.and_then(|()| match lost.is_some() || integrity::is_marked(access)? {
        true => warning_after_loss(access, &ids).map(Some),
        false => Ok(None),
    });
    let finish = |repository: Repository| {
        if warning.is_err() {
            // Repeated attempts would push the older snapshots of these volumes out.
            let deleted = repository.inner.delete_snapshots(&ids);
            deleted.map_err(|it| repository.backend.explain(it))?;
        }
        // After a failure this deletes something only if the retention was lowered, which frees a full repository.
        let may_expire = lost.is_none() && !integrity::is_marked(access)?;
        let is_suspect = |volume: &str| {
            saved
                .iter()
                .any(|it| it.volume == volume && !it.warnings.is_empty())
        };
        let mut expiring = sources
            .iter()
            .filter(|(it, _)| may_expire && !is_suspect(it));
        expiring.try_for_each(|(volume, source)| {
            let forget = |it| repository.forget(&path_of(volume), Some(source.created_millis), it);
            source.retention.map_or(Ok(()), forget)
        })?;
        repository.damaged_snapshots()
    };
    let finished = access.step(finish);
    let warning = warning?;
    let problem = finished?.first().map(|id| {
        format!(
            "the file snapshots/{id} in the repository is damaged, so no snapshot expires: put an intact copy back, or \
             delete the file, which gives up that one snapshot"
        )
    });
    for snapshot in &mut saved {
        snapshot.warnings.extend(warning.clone());
        snapshot.repository_problem.clone_from(&problem);
    }
    Ok(saved)
}

/// Describes what remains of a loss of data, once the `new` snapshots have uploaded theirs again.
fn warning_after_loss(access: &Access<'_>, new: &[SnapshotId]) -> Result<String> {
    let incomplete = integrity::review(access)?;
    if incomplete.iter().any(|it| new.contains(&it.id)) {
        return Err(Error::Damaged(
            "a new snapshot lacked data, and was deleted".to_owned(),
        ));
    }
    let ids = Vec::from_iter(
        incomplete
            .iter()
            .map(|it| format!("{:.8}", it.id.to_hex().as_str())),
    );
    Ok(match ids.is_empty() {
        true => {
            "the repository had lost data, which is back or was uploaded again: check its storage"
                .to_owned()
        }
        false => format!(
            "the repository has lost data, so no snapshot expires until it is back, or until those that lack it \
             are removed with `restic forget {}`",
            ids.join(" ")
        ),
    })
}

/// Saves one volume. `lost` are the snapshots that lack data.
fn save_volume(
    repository: Repository,
    (volume, source, staged): (&str, &Source, &Staged),
    lost: &[SnapshotFile],
) -> Result<(SnapshotId, Snapshot)> {
    let checksum = Checksum::of(Reader::open(&staged.manifest)?)?;
    let earlier = repository.own_snapshots(&path_of(volume), Some(source.created_millis))?;
    let last = earlier.last().map(Description::of).unwrap_or_default();
    let is_unknown = (source.identity.as_ref()).is_some_and(|it| *it != staged.directory.1);
    let is_replaced = last.directory.as_ref().is_some_and(|(node, identity)| {
        let has_stayed =
            *node == staged.directory.0 && (source.accepts_new_directory || !source.has_moved);
        let is_another = is_unknown || source.directory_changes != last.directory_changes;
        *identity != staged.directory.1 && (has_stayed || is_another || source.was_lost)
    });
    let is_affected = lost.iter().any(|it| it.paths.contains(&path_of(volume)));
    let all = is_affected
        .then(|| repository.snapshots(&path_of(volume)))
        .transpose()?;
    let parent = all
        .iter()
        .flatten()
        .rfind(|it| it.hostname == repository.host_name);
    // `rustic_core` takes over the directories of the last snapshot without checking that they exist.
    let is_parent_lost = parent.is_some_and(|parent| lost.iter().any(|it| it.id == parent.id));
    let needs_trial = is_parent_lost || !(earlier.is_empty() || last.is_inspected);
    let description = Description {
        is_inspected: true,
        sequence: Description::next_sequence(&earlier),
        omitted: staged.omitted.clone(),
        directory: Some(staged.directory.clone()),
        replacements: last.replacements.saturating_add(is_replaced.into()),
        // The leader is about to count a directory that it does not know yet.
        directory_changes: source.directory_changes.saturating_add(is_unknown.into()),
        checksum: Some(checksum.text()),
        labels: source.labels.clone(),
        created_millis: Some(source.created_millis),
    };
    let snapshot = SnapshotFile {
        description: Some(serde_json::to_string(&description)?),
        ..draft(&repository, staged.time)?
    };
    let repository = repository.map(|it| it.to_indexed_ids())?;
    let path = path_of(volume);
    let (saved, readings) = save(&repository, &staged.tree, &path, snapshot, is_parent_lost)?;
    // The snapshot also has its root and the directory of all volumes.
    let counted = saved
        .summary
        .as_ref()
        .map(|it| it.total_files_processed + it.total_dirs_processed);
    let mismatch = readings.first_mismatch(Reader::open(&staged.manifest)?)?;
    if mismatch.is_some() || counted != Some(checksum.entries + 2) {
        return Err(Error::DamagedStage(
            mismatch.unwrap_or_default().to_string(),
        ));
    }
    repository.publish_snapshot()?;
    let mut snapshot = Snapshot {
        needs_trial,
        ..describe(&saved, volume)
    };
    let later = earlier.last().filter(|it| it.time > saved.time);
    snapshot.warnings.extend(later.map(|it| {
        format!(
            "the earlier snapshot {:.8} has a later time, so a restore needs an ID, and no snapshot expires: check \
             the clocks of the nodes",
            it.id.to_hex().as_str()
        )
    }));
    Ok((saved.id, snapshot))
}

/// Saves the cluster's state, which consists of `parts`. They are joined in the directory `scratch`.
pub(super) fn save_state(
    access: &Access<'_>,
    parts: &[PathBuf],
    scratch: &Path,
    retention: Retention,
) -> Result<()> {
    if parts.is_empty() {
        return Err(Error::NoState);
    }
    fs::create_dir_all(scratch)?;
    let mut options = File::options();
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut whole = options
        .write(true)
        .create(true)
        .truncate(true)
        .open(scratch.join(STATE_FILE))?;
    for part in parts {
        io::copy(&mut File::open(part)?, &mut whole)?;
    }
    integrity::inspect(access, &[])?;
    let time = access.step(|repository| {
        // `restic restore latest` must find it, even if an earlier node's clock was ahead.
        let last = repository.own_snapshots(STATE_PATH, None)?.pop();
        let last = last.and_then(|it| Duration::try_from(it.time.timestamp().as_duration()).ok());
        let time = clock::wall().max(last.unwrap_or_default() + Duration::from_millis(1));
        let snapshot = draft(&repository, time)?;
        let repository = repository.map(|it| it.to_indexed_ids())?;
        save(&repository, scratch, STATE_PATH, snapshot, true)?;
        repository.publish_snapshot().map(|()| time)
    })?;
    // Snapshots that are dated ahead all fall into the same hour, of which the retention would keep only a few.
    let is_ahead = time > clock::wall() + Duration::from_hours(1);
    match is_ahead || integrity::is_marked(access)? {
        false => access.step(|it| it.forget(STATE_PATH, None, retention)),
        true => Ok(()),
    }
}

impl Repository<IndexedIdsStatus> {
    fn publish_snapshot(&self) -> Result<()> {
        let backend = &self.backend;
        backend.publish_snapshot().map_err(|it| backend.explain(it))
    }
}

fn draft(repository: &Repository, time: Duration) -> Result<SnapshotFile> {
    let time = Timestamp::UNIX_EPOCH
        .checked_add(time)
        .map_err(io::Error::other)?;
    Ok(SnapshotFile {
        time: time.to_zoned(TimeZone::UTC),
        hostname: repository.host_name.clone(),
        ..SnapshotFile::default()
    })
}

/// Saves a tree, but not yet its snapshot. With `reads_all`, nothing is taken over from the last snapshot.
fn save(
    repository: &Repository<IndexedIdsStatus>,
    tree: &Path,
    path: &str,
    snapshot: SnapshotFile,
    reads_all: bool,
) -> Result<(SnapshotFile, Readings)> {
    let backend = &repository.backend;
    let readings = Readings::default();
    let options = BackupOptions::default()
        .as_path(PathBuf::from(path))
        .parent_opts(ParentOptions::default().force(reads_all))
        .no_scan(true);
    let source = source::Source {
        root: tree.to_owned(),
        name: Path::new(path).file_name().unwrap_or_default().to_owned(),
        backend: Arc::clone(backend),
        readings: readings.clone(),
    };
    let saved = (repository.inner).archive(&options, &source, snapshot, &[tree.to_owned()]);
    Ok((saved.map_err(|it| backend.explain(it))?, readings))
}
