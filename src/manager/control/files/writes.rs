//! Finds out whether containers have written to the files that the cluster has put into a volume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use flotilla_engine::Host;
use flotilla_model::NodeId;
use flotilla_model::files::{FileMount, Manifest, Origin, Storage, Totals};
use flotilla_planner::files::on_node;
use flotilla_planner::files::seeding::{self, Seed};
use flotilla_planner::files::stored::{self, Item};
use flotilla_runtime::clock;
use flotilla_state::{Command, uploads};
use futures_util::future::BoxFuture;
use http::StatusCode;

use super::Files;
use super::helper::{BATCH, Helper, TIMEOUT};
use crate::Error;

impl Files {
    /// Returns true if a container has written to a mount's volume, on any node.
    pub(crate) async fn is_written(&self, mount: &FileMount) -> Result<bool, Error> {
        let written = self.written_among(&[mount], clock::instant()).await?;
        Ok(!written.is_empty())
    }

    /// Returns the mounts' volumes that a container has written to. It reuses the checks that have ended after `since`, because
    /// the services of a project often share a directory.
    pub(crate) fn written_among<'a>(
        &'a self,
        mounts: &'a [&FileMount],
        since: Instant,
    ) -> BoxFuture<'a, Result<BTreeSet<String>, Error>> {
        Box::pin(async move {
            let cluster = self.core.cluster();
            let mut written = BTreeSet::new();
            let mut by_node = BTreeMap::<NodeId, BTreeMap<&str, &Origin>>::new();
            for mount in mounts {
                let volume = &mount.volume;
                let nodes = match mount.storage {
                    Storage::Config | Storage::Secret => Vec::new(),
                    Storage::File if self.data_nodes(volume).is_ok() => {
                        written.insert(volume.clone());
                        Vec::new()
                    }
                    Storage::File => self.core.view(|view| stored::nodes_with_copy(view, volume)),
                    Storage::Data => {
                        Vec::from_iter(cluster.volume(volume).and_then(|it| it.location.bound()))
                    }
                };
                for node in nodes {
                    by_node
                        .entry(node)
                        .or_default()
                        .insert(volume, &mount.origin);
                }
            }
            for (node, origins) in by_node {
                // Another create may be testing a shared volume, so this one tests its other volumes meanwhile.
                let (free, busy): (Vec<_>, Vec<_>) = origins.keys().copied().partition(|volume| {
                    self.locks
                        .can_share(&Item::Copy(node, (*volume).to_owned()))
                });
                for batch in free.chunks(BATCH).chain(busy.chunks(BATCH)) {
                    let _locks = self.lock_volumes(node, batch).await;
                    let mut unchecked = Vec::new();
                    for volume in batch {
                        match self.checked.get(node, volume).filter(|(at, _)| *at > since) {
                            Some((_, is_written)) => {
                                written.extend(is_written.then(|| (*volume).to_owned()))
                            }
                            None => unchecked.push((*volume, origins[volume])),
                        }
                    }
                    written.extend(self.written_on(&self.host(node)?, &unchecked).await?);
                }
            }
            Ok(written)
        })
    }

    /// Checks a volume, which must be locked.
    pub(super) fn is_written_on<'a>(
        &'a self,
        host: &'a Arc<Host>,
        volume: &'a str,
        origin: &'a Origin,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move { Ok(!self.written_on(host, &[(volume, origin)]).await?.is_empty()) })
    }

    /// Returns true if a container has written to a volume, which must exist.
    pub(super) async fn has_written_content(
        &self,
        host: &Arc<Host>,
        volume: &str,
    ) -> Result<bool, Error> {
        self.check_and_close(self.open_volume(host, volume).await?)
            .await
    }

    /// Lists the content if it is as `seed` describes it. `None` means that a container has written to it.
    pub(super) async fn unwritten(
        &self,
        helper: &Helper,
        seed: Option<Seed>,
    ) -> Result<Option<Manifest>, Error> {
        let Some(Seed::Complete {
            contents, totals, ..
        }) = seed
        else {
            return Ok(None);
        };
        // Few directories have mount points, and reading their list costs as much as reading a small directory.
        let is_small = !on_node::is_worth_a_container(totals);
        if is_small
            && let Some(present) = self.list_content(helper, totals).await?
            && present.contents() == contents
        {
            return Ok(Some(present));
        }
        let mount_points = helper.mount_points().await?;
        if is_small && mount_points.is_empty() {
            return Ok(None);
        }
        let max = Totals {
            files: totals.files.saturating_add(mount_points.len() as u64),
            ..totals
        };
        let present = self.list_content(helper, max).await?;
        Ok(present.and_then(|present| seeding::if_unwritten(present, contents, mount_points)))
    }

    pub(super) async fn set_written(
        &self,
        node: NodeId,
        volume: &str,
        origin: Option<Origin>,
    ) -> Result<(), Error> {
        let volume = volume.to_owned();
        self.core
            .commit(Command::SetWrittenFile {
                volume,
                node,
                origin,
            })
            .await
            .map(drop)
    }

    /// Checks volumes, which must be locked. A written file is recorded, so that it pins its containers.
    async fn written_on(
        &self,
        host: &Arc<Host>,
        volumes: &[(&str, &Origin)],
    ) -> Result<Vec<String>, Error> {
        let node = host.info.id;
        let mut existing = Vec::new();
        let mut written = Vec::new();
        for (volume, origin) in volumes {
            // A helper would create it, without its labels.
            if host
                .within(TIMEOUT, host.inspect_volume(volume))
                .await?
                .status
                != StatusCode::NOT_FOUND
            {
                existing.push((*volume, *origin));
            }
        }
        let names = Vec::from_iter(existing.iter().map(|(volume, _)| *volume));
        let helpers = self.open_volumes(host, &names).await?;
        for ((volume, origin), helper) in existing.into_iter().zip(helpers) {
            let is_written = self.check_and_close(helper).await?;
            let is_recorded = uploads::is_written(&self.core.cluster(), volume, node);
            if is_written && !is_recorded && Storage::of_volume(volume) == Some(Storage::File) {
                self.set_written(node, volume, Some(origin.clone())).await?;
            }
            self.checked.note(node, volume, is_written);
            written.extend(is_written.then(|| volume.to_owned()));
        }
        Ok(written)
    }

    async fn check_and_close(&self, helper: Helper) -> Result<bool, Error> {
        let seed = helper.seed().await?;
        let is_written =
            !helper.is_unused(seed).await? && self.unwritten(&helper, seed).await?.is_none();
        helper.close().await;
        Ok(is_written)
    }
}
