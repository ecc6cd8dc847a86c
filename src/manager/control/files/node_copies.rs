//! Puts the files that a container binds on its node.
//!
//! **Invariant**: the cluster creates or starts a container only after its files have been written completely.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::containers::create::Create;
use api_compat::extensions::internal_objects::is_for_files;
use api_compat::extensions::labels;
use api_compat::extensions::local_edits::LocalEdits;
use api_compat::json::view::View;
use flotilla_engine::{EngineReply, Host, ListKind};
use flotilla_model::files::{
    Bind, Content, FileMount, Manifest, Origin, Storage, paths, with_node_paths,
};
use flotilla_model::inventory::RunState;
use flotilla_model::{Digest, NodeId, Placement};
use flotilla_planner::files::edits::{self, PushMode};
use flotilla_planner::files::on_node;
use flotilla_planner::files::seeding::{Seed, Update};
use flotilla_planner::files::stored::{self, Item};
use futures_util::future::BoxFuture;

use super::Files;
use super::helper::{BATCH, Helper, SECRETS_DIRECTORY, TIMEOUT, root_owned};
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

/// What one volume of a node should have.
struct VolumeCopy<'a> {
    origin: &'a Origin,
    upload: Option<Digest>,
    /// The paths in its content over which the container mounts other files.
    mount_points: Vec<String>,
    /// The paths in its content at which data is mounted, and how that is stored. An engine cannot create them in a read-only mount.
    nested: Vec<(String, Storage)>,
}

/// By the name of the volume.
type Copies<'a> = BTreeMap<&'a str, VolumeCopy<'a>>;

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
            let mut copies = VolumeCopy::of_mounts(&mounts);
            let directories = self.create_volumes(host, &copies).await?;
            let root = |mount: &FileMount| match mount.storage {
                Storage::Secret => format!("{SECRETS_DIRECTORY}/{}/content", mount.volume),
                Storage::Config | Storage::File | Storage::Data => {
                    format!("{}/content", directories[&*mount.volume])
                }
            };
            let roots = Vec::from_iter(mounts.iter().map(root));
            let body = with_node_paths(body, &mounts, &roots).map_err(Error::Rejected)?;
            let binds = Bind::all(View::parse(&body).map_err(failed)?);
            for mount in mounts
                .iter()
                .filter(|it| it.storage == Storage::Data && !it.is_written)
            {
                let inner = binds.iter().filter_map(|it| {
                    paths::below(&it.target, &mount.target).filter(|rest| !rest.is_empty())
                });
                if let Some(copy) = copies.get_mut(&*mount.volume) {
                    copy.mount_points
                        .extend(inner.map(|rest| paths::join(mount.subpath(), rest)));
                }
            }
            for outer in mounts.iter().filter(|it| it.is_read_only) {
                let inner = mounts.iter().filter_map(|it| {
                    let rest = paths::below(&it.target, &outer.target)?;
                    (!rest.is_empty() && it.storage.is_writable())
                        .then(|| (paths::join(outer.subpath(), rest), it.storage))
                });
                if let Some(copy) = copies.get_mut(&*outer.volume) {
                    copy.nested.extend(inner);
                }
            }
            self.ensure(host, copies, Refresh::UnlessRunning).await?;
            Ok(body)
        })
    }

    /// Restores a container's secrets, and applies the client's edits before its first start. If one of them conflicts, the container
    /// starts without any, because no client could decide about that.
    pub async fn before_start(&self, host: &Arc<Host>, placement: &Placement) -> Result<(), Error> {
        match placement.if_lost.has_files {
            true => self.refresh(host, placement, PushMode::Restore).await,
            false => Ok(()),
        }
    }

    /// Like [`Self::before_start`], for a container with files that a client starts. A conflict fails it.
    pub fn before_requested_start<'a>(
        &'a self,
        host: &'a Arc<Host>,
        placement: &'a Placement,
    ) -> BoxFuture<'a, Result<(), Error>> {
        self.refresh(host, placement, PushMode::Whole)
    }

    fn refresh<'a>(
        &'a self,
        host: &'a Arc<Host>,
        placement: &'a Placement,
        mode: PushMode,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let seen = placement
                .container
                .and_then(|id| self.core.fleet.inventory.get(&id));
            let label = seen.as_ref().and_then(|it| it.label(labels::LOCAL_EDITS));
            let is_created = seen
                .as_ref()
                .is_some_and(|it| it.state == RunState::Created);
            let follows_create = mode == PushMode::Whole && is_created;
            let mode = match edits::handling(label.as_deref()) {
                LocalEdits::Push => PushMode::Partial,
                LocalEdits::Apply | LocalEdits::Ignore => mode,
            };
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
            let mounts = self.mounts_of(placement).await?;
            let term = self.core.term();
            let mut copies = VolumeCopy::of_mounts(&mounts);
            copies.retain(|volume, copy| {
                let complete = term.files.complete.get(host.info.id, volume);
                let is_current =
                    complete.is_some_and(|(_, has)| copy.upload.is_none() || has == copy.upload);
                !is_current && Storage::of_volume(volume) != Some(Storage::Config)
            });
            self.create_volumes(host, &copies).await?;
            self.ensure(host, copies, refresh).await?;
            // A container that has moved would undo the pushes since its deploy.
            let is_deployed = refresh == Refresh::Always
                && (!placement.is_rescheduled() || placement.deploy.is_some());
            let edited = Vec::from_iter(mounts.iter().filter_map(|mount| {
                let version = mount
                    .version
                    .filter(|_| mount.pushes_edits && is_deployed)?;
                let complete = term.files.complete.get(host.info.id, &mount.volume);
                let is_in_place = mode != PushMode::Partial
                    && !mount.is_written
                    && complete.is_some_and(|(_, has)| has == Some(version.id));
                let has_no_edits = follows_create && mount.unedited.is_some();
                (!is_in_place && !has_no_edits).then_some((mount, version))
            }));
            self.apply(&edited, mode).await
        })
    }

    /// Writes a new large upload to its first node. `base` is the upload that the client has sent the differences from.
    pub(super) async fn store_on(
        &self,
        node: NodeId,
        (id, base): (Digest, Option<Digest>),
        manifest: &Manifest,
        mut source: Source,
    ) -> Result<(), Error> {
        let host = self.host(node)?;
        let volume = Storage::Config.volume(id);
        let _lock = self.lock(Item::Copy(node, volume.clone())).await;
        self.create_volume(&host, &volume, &Origin::default())
            .await?;
        list_hidden_volumes(&host, [&*volume]).await;
        let helper = self.open_volume(&host, &volume).await?;
        // A container may be using an earlier copy.
        match helper.seed().await? {
            Some(Seed::Complete { .. }) => source.discard_request().await?,
            seed => {
                let mut update = Update::initial(manifest, Some(id));
                if let Some(base) = base.filter(|_| seed.is_none()) {
                    update.kept = self
                        .copy_unchanged(&helper, base, manifest, &source.manifest)
                        .await;
                }
                helper.write(manifest, &mut source, &update).await?;
            }
        }
        helper.close().await;
        Ok(())
    }

    /// Copies a stored upload to a node.
    pub(super) async fn ensure_stored_on(&self, node: NodeId, id: Digest) -> Result<(), Error> {
        let host = self.host(node)?;
        let volume = Storage::Config.volume(id);
        let copy = VolumeCopy {
            origin: &Origin::default(),
            upload: Some(id),
            mount_points: Vec::new(),
            nested: Vec::new(),
        };
        let copies = Copies::from([(&*volume, copy)]);
        self.create_volumes(&host, &copies).await?;
        self.ensure(&host, copies, Refresh::Never).await
    }

    pub(super) fn host(&self, node: NodeId) -> Result<Arc<Host>, Error> {
        self.core
            .fleet
            .host(&node)
            .ok_or_else(|| failed("the node has left the cluster"))
    }

    /// Fills volumes, which must exist.
    fn ensure<'a>(
        &'a self,
        host: &'a Arc<Host>,
        copies: Copies<'a>,
        refresh: Refresh,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let term = self.core.term();
            let node = host.info.id;
            for batch in Vec::from_iter(copies.keys().copied()).chunks(BATCH) {
                let _locks = self.lock_volumes(node, batch).await;
                for (volume, helper) in batch.iter().zip(self.open_volumes(host, batch).await?) {
                    let copy = &copies[volume];
                    term.files.complete.forget(node, volume);
                    let is_complete = self
                        .ensure_content(host, volume, &helper, copy.upload, refresh)
                        .await?;
                    if is_complete && helper.is_writable() {
                        term.files.complete.note(node, volume, copy.upload);
                    }
                    if !copy.mount_points.is_empty() {
                        helper.add_mount_points(&copy.mount_points).await?;
                    }
                    for (path, storage) in &copy.nested {
                        helper.create_mount_point(path, *storage).await?;
                    }
                    helper.close().await;
                }
            }
            Ok(())
        })
    }

    /// Returns true if the volume is complete, and has the upload if there is one.
    async fn ensure_content(
        &self,
        host: &Host,
        volume: &str,
        helper: &Helper,
        upload: Option<Digest>,
        refresh: Refresh,
    ) -> Result<bool, Error> {
        let seed = helper.seed().await?;
        let is_writable = helper.is_writable();
        match (seed, upload) {
            (Some(Seed::Complete { upload: has, .. }), Some(id)) if has != upload => {
                if refresh == Refresh::Never {
                    return Ok(false);
                }
                let is_running = has_running_user(host, volume).await?;
                if refresh == Refresh::UnlessRunning && is_running {
                    return Ok(false);
                }
                // Running containers keep the files that the upload has removed.
                Ok(self.update(helper, seed, id, is_running).await? && !is_running)
            }
            (Some(Seed::Complete { .. }), _) => Ok(true),
            (Some(Seed::Incomplete), _)
                if is_writable && was_started_meanwhile(host, volume, helper).await? =>
            {
                Ok(false)
            }
            _ if !is_writable || helper.is_unused(seed).await? => self
                .fill(helper, upload, seed.is_none())
                .await
                .map(|()| true),
            _ => Ok(false),
        }
    }

    /// Writes an upload, or else an empty directory.
    async fn fill(
        &self,
        helper: &Helper,
        upload: Option<Digest>,
        is_new: bool,
    ) -> Result<(), Error> {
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
        let mut update = Update::initial(&manifest, upload);
        if let Some((id, (host, volume))) = upload.zip(helper.volume_on_disk())
            && is_new
            && on_node::is_worth_a_container(manifest.totals())
            && let Some(base) = self
                .core
                .view(|view| stored::similar_on(view, host.info.id, id, volume))
        {
            update.kept = self
                .copy_unchanged(helper, base, &manifest, &manifest)
                .await;
        }
        helper.write(&manifest, &mut source, &update).await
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
        let Some(present) = self.unwritten(helper, seed).await? else {
            return Ok(false);
        };
        let update = Update::of_unwritten(present, &wanted, id, is_running);
        self.remove_files(helper, &update.removals).await?;
        helper.write(&wanted, &mut source, &update).await?;
        Ok(true)
    }

    /// Creates the volumes that do not exist, and returns the directory of each on the node.
    async fn create_volumes<'a>(
        &self,
        host: &Host,
        copies: &Copies<'a>,
    ) -> Result<BTreeMap<&'a str, String>, Error> {
        let mut directories = BTreeMap::new();
        for (volume, copy) in copies {
            let _lock = self
                .lock(Item::Copy(host.info.id, (*volume).to_owned()))
                .await;
            directories.insert(
                *volume,
                self.create_volume(host, volume, copy.origin).await?,
            );
        }
        list_hidden_volumes(host, directories.keys().copied()).await;
        Ok(directories)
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
        mount_point(host, reply)
    }
}

impl<'a> VolumeCopy<'a> {
    /// Several mounts may share a volume.
    fn of_mounts(mounts: &'a [FileMount]) -> Copies<'a> {
        let mut copies = Copies::new();
        for mount in mounts {
            let copy = copies.entry(&mount.volume).or_insert(Self {
                origin: &mount.origin,
                upload: None,
                mount_points: Vec::new(),
                nested: Vec::new(),
            });
            // Only a push changes written data.
            let version = mount.version.filter(|_| !mount.is_written);
            copy.upload = copy.upload.or(version.map(|version| version.id));
        }
        copies
    }
}

/// Returns a volume's directory on its node, given the response to an inspect or a create.
pub(super) fn mount_point(host: &Host, reply: EngineReply) -> Result<String, Error> {
    let reply = reply.error_for_status(&host.info.name)?;
    let directory = View::parse(&reply.body)
        .ok()
        .map(|it| it.text_of("Mountpoint").into_owned());
    let directory = directory.filter(|directory| directory.starts_with('/'));
    Ok(directory.ok_or_else(|| host.client.invalid_response("a volume has no mount point"))?)
}

/// Waits until the inventory has those of the volumes that are hidden.
async fn list_hidden_volumes<'a>(host: &Host, volumes: impl IntoIterator<Item = &'a str>) {
    let is_unlisted = |volume: &str| {
        Storage::of_volume(volume) != Some(Storage::Data)
            && !host.volumes().copies.contains_key(volume)
    };
    if volumes.into_iter().any(is_unlisted) {
        host.reread(ListKind::Volumes).await;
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
    Ok(listed.elements().any(|item| !is_for_files(item)))
}
