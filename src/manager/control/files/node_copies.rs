//! Puts the files that a container binds on its node.
//!
//! **Invariant**: the cluster creates or starts a container only after its files have been written completely.

use std::sync::Arc;

use api_compat::containers::create::Create;
use api_compat::extensions::labels;
use api_compat::json::view::View;
use flotilla_engine::{Host, ListKind};
use flotilla_model::files::{
    Bind, Content, FileMount, Manifest, Origin, Storage, paths, with_node_paths,
};
use flotilla_model::inventory::RunState;
use flotilla_model::{Digest, NodeId, Placement};
use flotilla_planner::files::seeding::{Seed, Update};
use flotilla_planner::files::stored::Item;
use futures_util::future::BoxFuture;

use super::Files;
use super::helper::{Helper, SECRETS_DIRECTORY, TIMEOUT, root_owned};
use super::store::Source;
use super::stream::failed;
use crate::Error;

/// When a writable volume that has an older version is brought up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Refresh {
    Never,
    /// At a create, the predecessor usually still runs, and may write when it stops.
    UnlessRunning,
    Always,
}

impl Files {
    /// Copies the files of a new container to its node, and returns its create body with their paths there.
    pub(crate) fn copy_to_node<'a>(
        &'a self,
        host: &'a Arc<Host>,
        wanted: &Create<'_>,
        body: &'a [u8],
    ) -> BoxFuture<'a, Result<Vec<u8>, Error>> {
        let mounts = FileMount::all(wanted);
        Box::pin(async move {
            let mut roots = Vec::new();
            for mount in &mounts {
                roots.push(
                    self.ensure_mount(host, mount, Refresh::UnlessRunning)
                        .await?,
                );
            }
            let body = with_node_paths(body, &mounts, &roots).map_err(Error::Rejected)?;
            let binds = Bind::all(View::parse(&body).map_err(failed)?);
            for mount in mounts
                .iter()
                .filter(|it| it.storage == Storage::Data && !it.is_written)
            {
                let inner = binds.iter().filter_map(|it| {
                    paths::below(&it.target, &mount.target).filter(|rest| !rest.is_empty())
                });
                let inner: Vec<_> = inner
                    .map(|rest| paths::join(mount.subpath(), rest))
                    .collect();
                if !inner.is_empty() {
                    let _lock = self
                        .lock(Item::Copy(host.info.id, mount.volume.clone()))
                        .await;
                    let helper = self.open_volume(host, &mount.volume).await?;
                    helper.add_mount_points(inner).await?;
                    helper.close().await;
                }
            }
            Ok(body)
        })
    }

    /// Restores a container's secrets, and applies the client's edits before its first start.
    pub async fn before_start(&self, host: &Arc<Host>, placement: &Placement) -> Result<(), Error> {
        match placement.if_lost.has_files {
            true => self.refresh(host, placement).await,
            false => Ok(()),
        }
    }

    fn refresh<'a>(
        &'a self,
        host: &'a Arc<Host>,
        placement: &'a Placement,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let seen = placement
                .container
                .and_then(|id| self.core.fleet.inventory.get(&id));
            let refresh = match seen.map(|container| container.state) {
                None | Some(RunState::Created) => Refresh::Always,
                Some(state) if state.is_up() => return Ok(()),
                // Its failed successor has put its own files into the volumes that they share.
                Some(_)
                    if placement
                        .deploy
                        .as_ref()
                        .is_some_and(|member| member.is_rolling_back()) =>
                {
                    Refresh::Always
                }
                Some(_) => Refresh::Never,
            };
            for mount in self.mounts_of(placement).await? {
                if mount.storage != Storage::Config {
                    self.ensure_mount(host, &mount, refresh).await?;
                }
                // A container that has moved would undo the pushes since its deploy.
                let is_deployed = refresh == Refresh::Always
                    && (!placement.is_rescheduled() || placement.deploy.is_some());
                if let Some(version) = mount.version.filter(|_| mount.pushes_edits && is_deployed) {
                    self.push(&mount.volume, version.id, false).await?;
                }
            }
            Ok(())
        })
    }

    /// Writes a new large upload to its first node.
    pub(super) async fn store_on(
        &self,
        node: NodeId,
        id: Digest,
        manifest: &Manifest,
        mut source: Source,
    ) -> Result<(), Error> {
        let (host, volume) = (self.host(node)?, Storage::Config.volume(id));
        let _lock = self.lock(Item::Copy(node, volume.clone())).await;
        self.create_volume(&host, &volume, &Origin::default())
            .await?;
        let helper = self.open_volume(&host, &volume).await?;
        // A container may be using an earlier copy.
        match helper.seed().await? {
            Some(Seed::Complete { .. }) => source.discard_request().await?,
            _ => {
                helper
                    .write(manifest, &mut source, &Update::initial(manifest, Some(id)))
                    .await?
            }
        }
        helper.close().await;
        Ok(())
    }

    /// Copies a stored upload to a node.
    pub(super) async fn ensure_stored_on(&self, node: NodeId, id: Digest) -> Result<(), Error> {
        let (host, volume) = (self.host(node)?, Storage::Config.volume(id));
        self.ensure(&host, &volume, &Origin::default(), Some(id), Refresh::Never)
            .await
            .map(drop)
    }

    pub(super) fn host(&self, node: NodeId) -> Result<Arc<Host>, Error> {
        self.core
            .fleet
            .host(&node)
            .ok_or_else(|| failed("the node has left the cluster"))
    }

    async fn ensure_mount(
        &self,
        host: &Arc<Host>,
        mount: &FileMount,
        refresh: Refresh,
    ) -> Result<String, Error> {
        let upload = mount.version.map(|version| version.id);
        let directory = self
            .ensure(host, &mount.volume, &mount.origin, upload, refresh)
            .await?;
        Ok(match mount.storage {
            Storage::Secret => format!("{SECRETS_DIRECTORY}/{}/content", mount.volume),
            Storage::Config | Storage::File | Storage::Data => format!("{directory}/content"),
        })
    }

    /// Creates and fills a volume, and returns its directory on the node.
    fn ensure<'a>(
        &'a self,
        host: &'a Arc<Host>,
        volume: &'a str,
        origin: &'a Origin,
        upload: Option<Digest>,
        refresh: Refresh,
    ) -> BoxFuture<'a, Result<String, Error>> {
        Box::pin(async move {
            let _lock = self.lock(Item::Copy(host.info.id, volume.to_owned())).await;
            let directory = self.create_volume(host, volume, origin).await?;
            let helper = self.open_volume(host, volume).await?;
            let seed = helper.seed().await?;
            let is_writable = Storage::of_volume(volume).is_some_and(Storage::is_writable);
            match (seed, upload) {
                (Some(Seed::Complete { upload: has, .. }), Some(id))
                    if has != upload && refresh != Refresh::Never =>
                {
                    let is_running = has_running_user(host, volume).await?;
                    if refresh == Refresh::Always || !is_running {
                        self.update(&helper, seed, id, is_running).await?;
                    }
                }
                (Some(Seed::Complete { .. }), _) => {}
                (Some(Seed::Incomplete), _)
                    if is_writable && was_started_meanwhile(host, volume, &helper).await? => {}
                _ if !is_writable || helper.is_unused(seed).await? => {
                    self.fill(&helper, upload).await?
                }
                _ => {}
            }
            helper.close().await;
            Ok(directory)
        })
    }

    /// Writes an upload, or else an empty directory.
    async fn fill(&self, helper: &Helper, upload: Option<Digest>) -> Result<(), Error> {
        let mut source = Source::default();
        match upload {
            Some(id) => source = self.read(id).await?,
            None => {
                source.manifest = Arc::new(
                    vec![root_owned(0o755, Content::Directory)]
                        .try_into()
                        .map_err(failed)?,
                )
            }
        }
        let manifest = Arc::clone(&source.manifest);
        helper
            .write(&manifest, &mut source, &Update::initial(&manifest, upload))
            .await
    }

    /// Brings content to another version. Returns false, and changes nothing, if a container has written to it.
    pub(super) async fn update(
        &self,
        helper: &Helper,
        seed: Option<Seed>,
        id: Digest,
        is_running: bool,
    ) -> Result<bool, Error> {
        let mut source = self.read(id).await?;
        let wanted = Arc::clone(&source.manifest);
        let Some(present) = helper.unwritten(seed).await? else {
            return Ok(false);
        };
        let in_use = "a file has replaced a directory that running containers use: stop them first";
        let update = Update::of_unwritten(present, &wanted, id, is_running);
        let update = update.ok_or_else(|| Error::Conflict(in_use.to_owned()))?;
        helper.write(&wanted, &mut source, &update).await?;
        Ok(true)
    }

    /// Creates a volume unless it exists, and returns its directory on the node.
    async fn create_volume(
        &self,
        host: &Host,
        volume: &str,
        origin: &Origin,
    ) -> Result<String, Error> {
        let mut reply = host.within(TIMEOUT, host.inspect_volume(&volume)).await?;
        let is_hidden = Storage::of_volume(volume) != Some(Storage::Data);
        if !reply.status.is_success() {
            let mut all = origin.labels();
            all.extend(is_hidden.then(|| {
                (
                    labels::CLUSTER.to_owned(),
                    self.core.cluster_id().to_string(),
                )
            }));
            let body = serde_json::json!({"Name": volume, "Labels": all});
            reply = host
                .within(TIMEOUT, host.create_volume(body.to_string().into()))
                .await?;
        }
        let reply = reply.error_for_status(&host.info.name)?;
        if is_hidden && !host.volumes().copies.contains_key(volume) {
            host.reread(ListKind::Volumes).await;
        }
        let directory = View::parse(&reply.body)
            .ok()
            .map(|it| it.text_of("Mountpoint").into_owned());
        let directory = directory.filter(|directory| directory.starts_with('/'));
        Ok(directory.ok_or_else(|| host.client.invalid_response("a volume has no mount point"))?)
    }
}

/// Returns true if an engine has started a container by itself on incomplete content, which then counts as written.
async fn was_started_meanwhile(host: &Host, volume: &str, helper: &Helper) -> Result<bool, Error> {
    let is_running = has_running_user(host, volume).await?;
    if is_running {
        helper.forget_seed().await?;
    }
    Ok(is_running)
}

/// Asks the engine, because the inventory may not show a start yet.
pub(super) async fn has_running_user(host: &Host, volume: &str) -> Result<bool, Error> {
    let listed = host
        .within(TIMEOUT, host.list_running_with_volume(volume))
        .await?;
    let listed = View::parse(&listed).map_err(|why| host.client.invalid_response(why))?;
    Ok(listed.elements().next().is_some())
}
