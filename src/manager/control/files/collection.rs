//! Removes unused uploads, copies and helpers, and notices files that containers have written to.
//!
//! **Invariant**: nothing that a container has written is removed here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api_compat::swarm::task_archive::STAT;
use flotilla_engine::{Host, ListKind};
use flotilla_model::files::{FileMount, Storage};
use flotilla_model::inventory::RunState;
use flotilla_model::{Placement, RequestId};
use flotilla_planner::files::stored::{self, Item};
use flotilla_runtime::clock;
use flotilla_state::Command;
use flotilla_state::uploads::{self, UploadStep};
use http::HeaderValue;

use super::Files;
use super::helper::TIMEOUT;
use super::node_copies::has_running_user;
use super::shared_container::{self, LABEL_PREFIX};
use crate::Error;
use crate::background::Periodic;
use crate::helper_container::HelperContainer;

const INTERVAL: Duration = Duration::from_secs(15);
/// How long an unused item is kept. It covers the time between an upload and its create, and a `down` followed by an `up`.
const GRACE: Duration = Duration::from_secs(60);

/// What one pass leaves for the next.
#[derive(Default)]
struct Cache {
    mounts: BTreeMap<RequestId, Vec<FileMount>>,
    /// The metadata that each writable file had when it was last found unwritten, or the run that had ended.
    stats: BTreeMap<(RequestId, Item), Option<HeaderValue>>,
    /// The helpers that this manager was not using. A follower's lives only briefly.
    helpers: BTreeSet<String>,
}

/// The background task that removes what is unused.
pub(super) struct Collection<'a> {
    files: &'a Files,
    cache: Cache,
}

impl<'a> Collection<'a> {
    pub(super) fn new(files: &'a Files) -> Self {
        Self {
            files,
            cache: Cache::default(),
        }
    }
}

impl Periodic for Collection<'_> {
    const NAME: &'static str = "upload-collection";
    type Error = Error;

    fn pause(&self) -> Duration {
        INTERVAL
    }

    async fn run(&mut self) -> Result<(), Error> {
        let before = std::mem::take(&mut self.cache);
        self.files.collect(before, &mut self.cache).await
    }
}

impl Files {
    async fn collect(&self, mut before: Cache, cache: &mut Cache) -> Result<(), Error> {
        let mut outcome = Ok(());
        let cluster = self.core.cluster();
        let mut used = Vec::new();
        let mut unreadable = Vec::new();
        for placement in cluster.placements().filter(|it| it.if_lost.has_files) {
            let mounts = match before.mounts.remove(&placement.request) {
                Some(mounts) => mounts,
                None => match self.mounts_of(placement).await {
                    Err(_) if self.core.cluster().placement(placement.request).is_none() => {
                        continue;
                    }
                    Err(error) => {
                        tracing::warn!(container = placement.name, %error, "failed to read which uploaded files a container uses");
                        unreadable.push(placement);
                        outcome = Err(error);
                        continue;
                    }
                    Ok(mounts) => mounts,
                },
            };
            outcome = log(self.watch_files(placement, &mounts, &before, cache).await).and(outcome);
            used.extend(mounts.iter().map(|mount| (placement.node, mount.clone())));
            cache.mounts.insert(placement.request, mounts);
        }
        let with_data: BTreeSet<_> = uploads::data_volumes(&cluster)
            .filter_map(|it| it.location.bound())
            .collect();
        for host in self.core.fleet.hosts().values().filter(|host| host.is_up()) {
            if with_data.contains(&host.info.id) || !host.volumes().copies.is_empty() {
                outcome = log(self.remove_helpers(host, &before, cache).await).and(outcome);
            }
        }
        let unused = self.core.view_of(&cluster, |view| {
            let mut unused = stored::unused(view, used.iter().map(|(node, mount)| (*node, mount)));
            unused.retain(|item| !unreadable.iter().any(|it| stored::may_need(view, it, item)));
            unused
        });
        let is_receiving = self.receiving.contains(&());
        self.expiry.lock().retain(|item, _| {
            unused.contains(item) && !(is_receiving && matches!(item, Item::Upload(_)))
        });
        for item in unused {
            let due = *self
                .expiry
                .lock()
                .entry(item.clone())
                .or_insert_with(|| clock::deadline(GRACE));
            // A locked item is in use.
            if due <= clock::instant() && self.locks.can_share(&item) {
                let _lock = self.lock(item.clone()).await;
                outcome = log(self.remove(&item).await).and(outcome);
            }
        }
        outcome
    }

    async fn remove(&self, item: &Item) -> Result<(), Error> {
        let (node, volume) = match item {
            Item::Upload(id) => return self.commit(*id, UploadStep::Remove, None).await,
            Item::Copy(node, volume) => (*node, volume),
        };
        self.core.confirm_leadership().await?;
        let host = self.host(node)?;
        let Some((_, origin)) = host.volumes().copies.get(volume).cloned() else {
            return Ok(());
        };
        match Storage::of_volume(volume) {
            // It may be unmanaged, or have the files through `--volumes-from`.
            _ if has_running_user(&host, volume).await? => return Ok(()),
            Some(Storage::File) if self.is_written_on(&host, volume, &origin).await? => {
                return Ok(());
            }
            Some(Storage::Secret) => self.erase_secret(&host, volume).await?,
            _ => {}
        }
        match host.within(TIMEOUT, host.remove_volume(&volume)).await {
            // A replaced container is kept for a while.
            Err(error) if error.has_status(http::StatusCode::CONFLICT) => {}
            removed => removed?,
        }
        host.reread(ListKind::Volumes).await;
        Ok(())
    }

    /// Removes one of Flotilla's volumes from a node that has left. Returns false if it stays, because a container has
    /// written to it.
    pub(crate) async fn remove_unless_written(
        &self,
        host: &Arc<Host>,
        volume: &str,
    ) -> Result<bool, Error> {
        match Storage::of_volume(volume) {
            Some(Storage::File) if self.has_written_content(host, volume).await? => {
                return Ok(false);
            }
            Some(Storage::Secret) => self.erase_secret(host, volume).await?,
            _ => {}
        }
        host.within(TIMEOUT, host.remove_volume(&volume)).await?;
        Ok(true)
    }

    async fn erase_secret(&self, host: &Arc<Host>, volume: &str) -> Result<(), Error> {
        let helper = self.open_volume(host, volume).await?;
        helper.erase().await?;
        helper.close().await;
        Ok(())
    }

    /// Checks a container's writable files, and records the first check of each run. Until then, they count as written.
    async fn watch_files(
        &self,
        placement: &Placement,
        mounts: &[FileMount],
        before: &Cache,
        cache: &mut Cache,
    ) -> Result<(), Error> {
        let mut results = Vec::new();
        for mount in mounts {
            if mount.storage == Storage::File && !mount.is_read_only {
                results.push(self.watch_file(placement, mount, before, cache).await);
            }
        }
        let checked = results.into_iter().collect::<Result<Vec<bool>, Error>>()?;
        let Placement { request, run, .. } = *placement;
        let command = Command::CheckFiles { request, run };
        if checked.is_empty()
            || checked.contains(&false)
            || placement.if_lost.checked_run == Some(run)
            || command.feature_level() > self.core.cluster().feature_level()
        {
            return Ok(());
        }
        Box::pin(self.core.commit(command)).await.map(drop)
    }

    /// Compares a container's writable file with its upload, whenever its size or time has changed, and after an exit.
    /// Returns false if there was nothing to compare.
    async fn watch_file(
        &self,
        placement: &Placement,
        mount: &FileMount,
        before: &Cache,
        cache: &mut Cache,
    ) -> Result<bool, Error> {
        let item = Item::Copy(placement.node, mount.volume.clone());
        let host = self.host(placement.node)?;
        let seen = placement
            .container
            .and_then(|id| self.core.fleet.inventory.get(&id));
        let is_known = uploads::is_written(&self.core.cluster(), &mount.volume, placement.node);
        let Some(container) =
            seen.filter(|it| it.state != RunState::Created && host.is_up() && !is_known)
        else {
            return Ok(false);
        };
        let stat = match container.state.is_up() {
            true => {
                let stat =
                    host.stat_path(&container.id, &format!("{}/content", mount.volume_target()));
                host.within(TIMEOUT, stat).await?.headers.get(STAT).cloned()
            }
            false => Some(placement.run.into()),
        };
        let key = (placement.request, item.clone());
        if stat.is_none() || before.stats.get(&key) != Some(&stat) {
            let _lock = self.lock(item.clone()).await;
            self.is_written_on(&host, &mount.volume, &mount.origin)
                .await?;
        }
        cache.stats.insert(key, stat);
        Ok(true)
    }

    async fn remove_helpers(
        &self,
        host: &Host,
        before: &Cache,
        cache: &mut Cache,
    ) -> Result<(), Error> {
        for listed in host
            .within(TIMEOUT, HelperContainer::list(host, None))
            .await?
        {
            if listed.label.starts_with(LABEL_PREFIX) && !self.helpers.contains(&listed.label) {
                if before.helpers.contains(&listed.label) {
                    shared_container::remove(host, &listed.id, &listed.image).await;
                }
                cache.helpers.insert(listed.label);
            }
        }
        Ok(())
    }
}

/// The next pass tries again.
fn log(outcome: Result<(), Error>) -> Result<(), Error> {
    outcome.inspect_err(|error| tracing::warn!(%error, "failed to check or remove uploaded files"))
}
