//! Names and applies a client's edits to data that containers have written to. [`edits`] decides.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_engine::Host;
use flotilla_model::admin_api::PushResult;
use flotilla_model::files::{Entry, FileMount, Manifest, Need, Report, Version};
use flotilla_model::{Digest, TeamName};
use flotilla_planner::files::edits::{self, Found, PushMode};
use flotilla_planner::files::seeding::Seed;
use flotilla_planner::files::stored::Item;
use flotilla_state::Command;
use flotilla_state::projects::HistoryStep;
use futures_util::future::BoxFuture;

use super::Files;
use super::helper::Helper;
use crate::Error;

impl Files {
    /// Returns the client's files that were last written into a volume. The list is empty if they are unknown.
    pub fn base<'a>(&'a self, volume: &'a str) -> BoxFuture<'a, Result<Manifest, Error>> {
        Box::pin(async move {
            let helper = self.open_volume(&self.data_host(volume)?, volume).await?;
            let base = self.base_in(&helper).await?;
            helper.close().await;
            Ok(base)
        })
    }

    /// Applies the edits in an upload to the files of a volume that no container has changed.
    pub fn push<'a>(
        &'a self,
        volume: &'a str,
        upload: Digest,
        mode: PushMode,
    ) -> BoxFuture<'a, Result<PushResult, Error>> {
        Box::pin(async move {
            let host = self.data_host(volume)?;
            let _lock = self.lock(Item::Copy(host.info.id, volume.to_owned())).await;
            let helper = self.open_volume(&host, volume).await?;
            let base = self.base_in(&helper).await?;
            let wanted = self.manifest(upload).await?;
            let merge = edits::merge(&base, &wanted, read_edited(&helper, &base, &wanted).await?);
            if mode.writes(&merge.result) && (merge.base.is_some() || !merge.writes.is_empty()) {
                self.check_stays_on(&host, volume)?;
                self.core.term().files.complete.forget(host.info.id, volume);
                // Data that no container has written to must keep following later edits.
                let seed = helper.seed().await?;
                if !self.update(&helper, seed, upload, true).await? {
                    self.remove_files(&helper, &merge.removals).await?;
                    helper
                        .write_merge(&merge, &mut self.read(upload).await?)
                        .await?;
                    if merge.base.is_some() {
                        helper.forget_upload(seed).await?;
                    }
                }
                self.check_stays_on(&host, volume)?;
            }
            helper.close().await;
            Ok(merge.result)
        })
    }

    /// Records a push, which other containers of the volume do not know about. See [`edits::checks`].
    pub async fn note_push(&self, volume: &str, version: Version) -> Result<(), Error> {
        let step = HistoryStep::Push(volume.to_owned(), version);
        self.core.commit(Command::StepHistory { step }).await?;
        Ok(())
    }

    /// Asks the client for its edits to these mounts, unless it has reported them or cannot.
    pub(crate) fn expect_edits<'a>(
        &self,
        mounts: impl Iterator<Item = &'a FileMount>,
        report: &Report,
        team: Option<&TeamName>,
    ) -> Result<(), Error> {
        let Some(known) = &report.edits else {
            return Ok(());
        };
        let unknown = mounts.filter(|mount| !known.contains_key(&mount.origin.source));
        let unknown: BTreeMap<_, _> = unknown
            .map(|mount| (mount.origin.source.clone(), mount.volume.clone()))
            .collect();
        if unknown.is_empty() {
            Ok(())
        } else {
            Err(self.challenge(team, Need::Edits(unknown)))
        }
    }

    async fn base_in(&self, helper: &Helper) -> Result<Manifest, Error> {
        if let Some(base) = helper.base().await? {
            return Ok(base);
        }
        match helper.seed().await? {
            Some(Seed::Complete {
                upload: Some(id), ..
            }) if self.upload(id).is_ok() => self.manifest(id).await,
            _ => Ok(Manifest::default()),
        }
    }

    /// Fails while a volume is being copied to another node, because writes to it would be lost.
    fn check_stays_on(&self, host: &Host, volume: &str) -> Result<(), Error> {
        let cluster = self.core.cluster();
        let is_moving = cluster
            .volume_moves()
            .any(|moved| moved.is_copying() && moved.volumes.contains(volume));
        if is_moving || !self.data_nodes(volume)?.contains(&host.info.id) {
            return Err(Error::Conflict(format!(
                "volume {volume} is moving to another node: try again afterwards"
            )));
        }
        Ok(())
    }

    pub(super) fn data_host(&self, volume: &str) -> Result<Arc<Host>, Error> {
        self.host(self.data_nodes(volume)?[0])
    }
}

/// Reads only the edited paths, because the volume may be large. No link is followed.
async fn read_edited(
    helper: &Helper,
    base: &Manifest,
    wanted: &Manifest,
) -> Result<BTreeMap<String, Found>, Error> {
    let mut found = BTreeMap::<String, Found>::new();
    for path in edits::paths_to_read(base, wanted) {
        if edits::ancestors(path).all(|above| found.get(above).is_some_and(Found::is_directory)) {
            let size = |tree: &Manifest| tree.get(path).map_or(0, Entry::size);
            found.insert(
                path.to_owned(),
                helper.find(path, size(base).max(size(wanted))).await?,
            );
        }
    }
    Ok(found)
}
