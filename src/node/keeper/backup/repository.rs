//! Opens a repository, and lists and deletes its snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use flotilla_protocol::agent::Secret;
use flotilla_protocol::keeper::{Outcome, Retention, Snapshot};
use rustic_core::jiff::Zoned;
use rustic_core::repofile::{SnapshotFile, SnapshotId};
use rustic_core::{
    ConfigOptions, Credentials, KeepOptions, KeyOptions, OpenStatus, RepositoryBackends,
    RepositoryOptions, RusticError,
};

use super::archive::Description;
use super::error::{Cause, Error, Result};
use super::storage::{Backend, CONFIG, Storage};

/// The directory of the volumes in snapshots.
const VOLUMES: &str = "/volumes/";
/// The size of a new repository's packs. A worker holds several in memory.
const PACK_SIZE: &str = "8MiB";

/// The attempts at a step whose files another job deletes meanwhile.
const ATTEMPTS: u32 = 10;

/// What opens a repository.
pub(super) struct Access<'a> {
    pub(super) storage: Arc<dyn Storage>,
    pub(super) key: &'a Secret,
    pub(super) host_name: &'a str,
}

impl Access<'_> {
    /// Opens the repository for one step. That starts again if a snapshot or an index disappears while it is read.
    pub(super) fn step<T>(&self, step: impl Fn(Repository) -> Result<T>) -> Result<T> {
        let once = || {
            step(Repository::open(
                Arc::clone(&self.storage),
                self.key,
                self.host_name,
            )?)
        };
        for _ in 1..ATTEMPTS {
            match once() {
                Err(Error::Storage(failure)) if failure.cause == Cause::Outdated => {}
                result => return result,
            }
        }
        once()
    }
}

/// An open repository.
pub(super) struct Repository<S = OpenStatus> {
    pub(super) inner: rustic_core::Repository<S>,
    pub(super) backend: Arc<Backend>,
    pub(super) host_name: String,
}

/// Returns the path of a volume in its snapshots.
pub(super) fn path_of(volume: &str) -> String {
    format!("{VOLUMES}{volume}")
}

/// Opens a repository with its password. With `may_create`, creates it if there is none. Returns its master key, and
/// whether it is new.
pub(super) fn connect(
    storage: Arc<dyn Storage>,
    password: &Secret,
    may_create: bool,
) -> Result<(Secret, bool)> {
    let (unopened, backend) = unopened(storage)?;
    let credentials = Credentials::password(&password.0);
    let failed = |it| backend.explain(it);
    let is_new = unopened.config_id().map_err(failed)?.is_none();
    let opened = match is_new {
        true => {
            check_vacant(&*backend.storage)?;
            may_create.then_some(()).ok_or(Error::NotCreated)?;
            let mut options = ConfigOptions::default();
            options.set_datapack_size = PACK_SIZE.parse().ok();
            options.set_datapack_size_limit = options.set_datapack_size;
            unopened.init(&credentials, &KeyOptions::default(), &options)
        }
        false => unopened.open(&credentials),
    };
    if let (Some(Cause::Exists), Some(key)) =
        (backend.failure().map(|it| it.cause), backend.new_key.get())
    {
        // The same password might open this key instead of that of the other repository.
        backend.storage.remove(key)?;
    }
    let key = serde_json::to_string(&opened.map_err(failed)?.key())?;
    Ok((Secret(key), is_new))
}

/// Fails unless a location has no part of a repository.
fn check_vacant(storage: &dyn Storage) -> Result<()> {
    match storage.read(CONFIG, None) {
        Ok(_) => return Err(Error::Unlisted),
        // Amazon hides a missing key from a user who may list only a prefix.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied
            ) => {}
        Err(error) => return Err(error.into()),
    }
    for directory in ["snapshots", "index", "data", "keys"] {
        if !storage.list(directory)?.is_empty() {
            return Err(Error::Occupied(directory));
        }
    }
    Ok(())
}

impl Repository {
    pub(super) fn open(storage: Arc<dyn Storage>, key: &Secret, host_name: &str) -> Result<Self> {
        let (unopened, backend) = unopened(storage)?;
        if unopened
            .config_id()
            .map_err(|it| backend.explain(it))?
            .is_none()
        {
            return Err(Error::MissingRepository);
        }
        let credentials = Credentials::Masterkey(serde_json::from_str(&key.0)?);
        Ok(Self {
            inner: unopened
                .open(&credentials)
                .map_err(|it| backend.explain(it))?,
            backend,
            host_name: host_name.to_owned(),
        })
    }

    pub(super) fn list(&self, volume: &str) -> Result<Vec<Snapshot>> {
        let snapshots = self.snapshots(&path_of(volume))?;
        Ok(snapshots.iter().map(|it| describe(it, volume)).collect())
    }

    /// Returns the latest snapshot of each volume.
    pub(super) fn volumes(&self) -> Result<Outcome> {
        let all = self.matching_snapshots(|_| true)?;
        let mut latest = BTreeMap::new();
        for snapshot in &all {
            let names = snapshot
                .paths
                .iter()
                .filter_map(|it| it.strip_prefix(VOLUMES));
            latest.extend(names.map(|name| (name, snapshot)));
        }
        let entry = |(name, it)| (describe(it, name), Description::of(it).labels);
        Ok(Outcome::Volumes(latest.into_iter().map(entry).collect()))
    }
}

impl<S: rustic_core::Open> Repository<S> {
    /// Returns the snapshots of a path from all clusters, oldest first.
    pub(super) fn snapshots(&self, path: &str) -> Result<Vec<SnapshotFile>> {
        self.matching_snapshots(|it| it.paths.contains(path))
    }

    /// Returns snapshots, oldest first. Damaged ones are left out.
    pub(super) fn matching_snapshots(
        &self,
        is_wanted: impl FnMut(&SnapshotFile) -> bool,
    ) -> Result<Vec<SnapshotFile>> {
        Ok(self.read_snapshots(is_wanted)?.0)
    }

    /// Returns the IDs of the snapshots whose files are damaged. Each may be of any volume, and may need any data.
    pub(super) fn damaged_snapshots(&self) -> Result<Vec<String>> {
        Ok(self.read_snapshots(|_| false)?.1)
    }

    fn read_snapshots(
        &self,
        mut is_wanted: impl FnMut(&SnapshotFile) -> bool,
    ) -> Result<(Vec<SnapshotFile>, Vec<String>)> {
        let failed = |it| self.backend.explain(it);
        let mut unread: BTreeSet<_> = self.inner.list::<SnapshotId>().map_err(failed)?.collect();
        let listed = Vec::from_iter(unread.iter().copied());
        let files = self.inner.stream_files_list::<SnapshotFile>(listed);
        let mut found = Vec::new();
        for (id, mut snapshot) in files.map_err(failed)?.flatten() {
            unread.remove(&id);
            snapshot.id = id;
            if is_wanted(&snapshot) {
                found.push(snapshot);
            }
        }
        // A file that the storage has not delivered may be intact.
        self.backend.failure().map_or(Ok(()), Err)?;
        found.sort_by_key(|it| (it.time.timestamp(), it.id));
        let damaged = unread.iter().map(|it| it.to_hex().to_string());
        Ok((found, damaged.collect()))
    }

    /// Returns this cluster's snapshots of the volume that was created at this time, since its directory was last replaced.
    pub(super) fn own_snapshots(
        &self,
        path: &str,
        created_millis: Option<i64>,
    ) -> Result<Vec<SnapshotFile>> {
        let mut all = self.snapshots(path)?;
        let host_name = &*self.host_name;
        let origins = all.iter().map(origin);
        let own = origins.filter(|it| (it.0, it.1) == (host_name, created_millis));
        let replacements = own.map(|it| it.2).max().unwrap_or_default();
        all.retain(|it| origin(it) == (host_name, created_millis, replacements));
        Ok(all)
    }

    /// Deletes those of [`Self::own_snapshots`] that the retention does not keep.
    pub(super) fn forget(
        &self,
        path: &str,
        created_millis: Option<i64>,
        retention: Retention,
    ) -> Result<()> {
        if !self.damaged_snapshots()?.is_empty() {
            return Ok(());
        }
        let own = self.own_snapshots(path, created_millis)?;
        let last = own.last().map(Description::of);
        let sequence = Description::next_sequence(&own);
        // The older snapshots may be the only ones with some files. After a wrong clock, the latest one may not be last.
        if last.is_some_and(|it| it.omitted.is_some() || it.sequence.saturating_add(1) < sequence) {
            return Ok(());
        }
        let mut keep = KeepOptions::default();
        keep.keep_last = Some(retention.last.max(1).into());
        keep.keep_hourly = Some(retention.hourly.into());
        keep.keep_daily = Some(retention.daily.into());
        keep.keep_weekly = Some(retention.weekly.into());
        keep.keep_monthly = Some(retention.monthly.into());
        keep.keep_yearly = Some(retention.yearly.into());
        let expired = |snapshots: Vec<SnapshotFile>| {
            let verdicts = keep.apply(snapshots, &Zoned::now());
            let verdicts = verdicts.map_err(|it| self.backend.explain(it))?.into_iter();
            Result::<Vec<_>>::Ok(
                verdicts
                    .filter(|it| !it.keep)
                    .map(|it| it.snapshot)
                    .collect(),
            )
        };
        // A snapshot that lacks files displaces no whole one.
        let is_whole = |it: &SnapshotFile| Description::of(it).omitted.is_none();
        let whole = expired(own.iter().filter(|it| is_whole(it)).cloned().collect())?;
        let partial = expired(own)?.into_iter().filter(|it| !is_whole(it));
        let ids = Vec::from_iter(whole.into_iter().chain(partial).map(|it| it.id));
        let deleted = self.inner.delete_snapshots(&ids);
        deleted.map_err(|it| self.backend.explain(it))
    }

    /// Changes the state of the repository, for example by reading its index.
    pub(super) fn map<T>(
        self,
        change: impl FnOnce(
            rustic_core::Repository<S>,
        ) -> Result<rustic_core::Repository<T>, Box<RusticError>>,
    ) -> Result<Repository<T>> {
        Ok(Repository {
            inner: change(self.inner).map_err(|it| self.backend.explain(it))?,
            backend: self.backend,
            host_name: self.host_name,
        })
    }
}

impl Backend {
    /// Converts an error. If the storage has failed, that is the cause.
    #[expect(clippy::boxed_local, reason = "rustic_core boxes its errors")]
    pub(super) fn explain(&self, error: Box<RusticError>) -> Error {
        if let Some(failure) = self.failure() {
            return failure.into();
        }
        if error.is_incorrect_password() {
            return Error::WrongPassword;
        }
        let text = error.display_log();
        damaged(
            text.trim_start_matches("Error: ")
                .lines()
                .next()
                .unwrap_or_default(),
        )
    }
}

/// Returns what tells the snapshots of different volumes with the same name apart.
pub(super) fn origin(snapshot: &SnapshotFile) -> (&str, Option<i64>, u64) {
    let description = Description::of(snapshot);
    (
        &snapshot.hostname,
        description.created_millis,
        description.replacements,
    )
}

pub(super) fn damaged(why: &str) -> Error {
    Error::Damaged(why.to_owned())
}

pub(super) fn describe(snapshot: &SnapshotFile, volume: &str) -> Snapshot {
    let summary = snapshot.summary.as_ref();
    let omitted = Description::of(snapshot).omitted;
    Snapshot {
        id: snapshot.id.to_hex().to_string(),
        volume: volume.to_owned(),
        time_millis: snapshot.time.timestamp().as_millisecond(),
        bytes: summary.map_or(0, |it| it.total_bytes_processed),
        added_bytes: summary.map_or(0, |it| it.data_added_packed),
        warnings: Vec::from_iter(
            omitted.map(|it| format!("its snapshot lacks files that could not be read: {it}")),
        ),
        needs_trial: false,
        repository_problem: None,
    }
}

fn unopened(storage: Arc<dyn Storage>) -> Result<(rustic_core::Repository<()>, Arc<Backend>)> {
    let backend = Arc::new(Backend::new(storage));
    let backends = RepositoryBackends::new(Arc::clone(&backend) as _, None);
    let options = RepositoryOptions::default().no_cache(true);
    let repository = rustic_core::Repository::new(&options, &backends);
    Ok((repository.map_err(|it| backend.explain(it))?, backend))
}
