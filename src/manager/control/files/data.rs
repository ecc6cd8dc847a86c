//! Inspects what nodes have: data that containers may have written, and the nodes' own paths.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::extensions::labels;
use api_compat::extensions::local_edits::LocalEdits;
use api_compat::protocol::error::ApiError;
use flotilla_engine::{Host, ListKind};
use flotilla_model::files::{FileMount, MANAGER_MAX_BYTES, Need, Report, Totals};
use flotilla_model::inventory::Container;
use flotilla_model::{ContainerId, Digest, NodeId, TeamName};
use flotilla_planner::files::edits;
use flotilla_planner::files::stored::{self, Data, Item};
use flotilla_state::uploads;
use flotilla_transport::Body;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};

use super::Files;
use super::archive::Archive;
use super::helper::TIMEOUT;
use super::stream::Reader;
use crate::Error;

impl Files {
    /// Returns the containers that would get other files if they were created now, or whose create would report a conflict.
    pub fn outdated<'a>(
        &'a self,
        containers: &'a [Arc<Container>],
        report: &'a Report,
        team: Option<&'a TeamName>,
    ) -> BoxFuture<'a, Result<BTreeSet<ContainerId>, Error>> {
        Box::pin(async move {
            let cluster = self.core.cluster();
            let mut mounts = Vec::new();
            let mut stale = BTreeSet::new();
            for container in containers {
                let placement = container
                    .request
                    .and_then(|request| cluster.placement(request));
                // Its node has just returned, and it has yet to be adopted.
                if container.has_files && container.request.is_some() && placement.is_none() {
                    stale.insert(container.id);
                }
                // The container may just have been removed.
                if let Some(placement) =
                    placement.filter(|it| it.if_lost.has_files || container.has_files)
                    && let Ok(own) = self.mounts_of(placement).await
                {
                    // The uploads of an adopted container are unknown, so only a new one is sure to have the client's files.
                    if own.is_empty()
                        || self
                            .check_current(container, placement, &own, |_| true)
                            .is_err()
                    {
                        stale.insert(container.id);
                    }
                    mounts.extend(
                        own.into_iter()
                            .filter(edits::follows)
                            .map(|mount| (container, mount)),
                    );
                }
            }
            let checks_of = |(container, mount): &(&Arc<Container>, FileMount)| {
                edits::checks(&cluster, container, mount)
            };
            let Some(changed) = &report.changed else {
                let mut checks: Vec<_> = mounts.iter().flat_map(checks_of).collect();
                checks.sort_by(|one, other| one.source.cmp(&other.source));
                checks.dedup();
                return match checks.is_empty() {
                    true => Ok(stale),
                    false => Err(self.challenge(team, Need::Changes(checks))),
                };
            };
            mounts.retain(|mount| checks_of(mount).iter().any(|check| changed.contains(check)));
            stale.extend(self.outdated_by(mounts, report, team).await?);
            Ok(stale)
        })
    }

    /// Decides about the mounts whose sources have changed.
    async fn outdated_by(
        &self,
        changed: Vec<(&Arc<Container>, FileMount)>,
        report: &Report,
        team: Option<&TeamName>,
    ) -> Result<BTreeSet<ContainerId>, Error> {
        let mut outdated = BTreeSet::new();
        let mut written = Vec::new();
        for (container, mount) in changed {
            let handling = edits::handling(container.label(labels::LOCAL_EDITS).as_deref());
            // The bind of a file keeps the one that a push has replaced.
            let is_part = handling == LocalEdits::Apply && !mount.subpath().is_empty();
            // If the node does not respond, the create reports that.
            if handling == LocalEdits::Push
                || is_part
                || !(mount.is_written || self.is_written(&mount).await.unwrap_or(false))
            {
                outdated.insert(container.id);
            } else if handling == LocalEdits::Apply {
                written.push((container.id, mount));
            }
        }
        self.expect_edits(written.iter().map(|(_, mount)| mount), report, team)?;
        for (container, mount) in written {
            let found = report
                .edits
                .as_ref()
                .and_then(|all| all.get(&mount.origin.source));
            if found.is_some_and(|it| edits::are_pending(&mount, it).unwrap_or(true)) {
                outdated.insert(container);
            }
        }
        Ok(outdated)
    }

    /// Returns a tar archive of data. Its top entry is named `content`.
    pub fn download<'a>(&'a self, volume: &'a str) -> BoxFuture<'a, Result<Body, Error>> {
        Box::pin(async move {
            let host = self.data_host(volume)?;
            let helper = self.open_volume(&host, volume).await?;
            let body = helper.content().await?;
            // The response ends only once the volume is no longer in use.
            let end = stream::once(helper.close()).filter_map(|()| std::future::ready(None));
            Ok(StreamBody::new(BodyStream::new(body).chain(end)).boxed_unsync())
        })
    }

    /// Removes a file that containers have written to. Its engine refuses while a container mounts it.
    pub fn remove_written_file<'a>(&'a self, volume: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            for node in self.data(volume)?.nodes.into_keys() {
                let _lock = self.lock(Item::Copy(node, volume.to_owned())).await;
                let host = self.host(node)?;
                host.within(TIMEOUT, host.remove_volume(&volume)).await?;
                host.reread(ListKind::Volumes).await;
                self.set_written(node, volume, None).await?;
            }
            let cluster = self.core.cluster();
            let lost = uploads::written_files(&cluster).filter(|(name, ..)| *name == volume);
            for node in Vec::from_iter(lost.map(|(_, node, _)| node)) {
                self.set_written(node, volume, None).await?;
            }
            Ok(())
        })
    }

    /// Returns the data in a volume, even if it is lost.
    pub fn data(&self, volume: &str) -> Result<Data, Error> {
        let mut all = self.core.view(stored::all_data).into_iter();
        let missing = || Error::Rejected(ApiError::not_found(format!("No such data: {volume}")));
        all.find(|it| it.volume == volume).ok_or_else(missing)
    }

    /// Returns the nodes that have the data in a volume: at least one.
    pub fn data_nodes(&self, volume: &str) -> Result<Vec<NodeId>, Error> {
        let data = self.data(volume)?;
        data.check_present().map_err(Error::Rejected)?;
        Ok(data.nodes.into_keys().collect())
    }

    /// Returns true if stored data lacks the part that a container binds.
    pub(crate) async fn lacks_subpath(&self, mount: &FileMount) -> Result<bool, Error> {
        let host = self.data_host(&mount.volume)?;
        let helper = self.open_volume(&host, &mount.volume).await?;
        let has_it = helper.has(mount.subpath()).await?;
        helper.close().await;
        Ok(!has_it)
    }

    /// Returns true if a node's own path has other [contents](flotilla_model::files::Manifest::contents).
    pub(crate) async fn differs_on(
        &self,
        host: &Arc<Host>,
        path: &str,
        contents: Digest,
    ) -> Result<bool, Error> {
        let max = Totals {
            files: self.core.cluster().policy().upload_limits.files,
            bytes: MANAGER_MAX_BYTES,
        };
        let helper = self.open_path(host, path).await?;
        let present = Archive::new(Reader::new(helper.content().await?))
            .manifest(max)
            .await?;
        helper.close().await;
        Ok(present.is_none_or(|present| present.contents() != contents))
    }

    /// Creates a directory on a node now. Its engine would do so only at the start, too late for placing other
    /// containers that bind it.
    pub(crate) async fn create_directory(&self, host: &Arc<Host>, path: &str) -> Result<(), Error> {
        let helper = self.open_path(host, path).await?;
        helper.has("").await?;
        helper.close().await;
        Ok(())
    }
}
