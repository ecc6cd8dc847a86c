//! Ensures that a node has the right image before a container is created from it.
//!
//! The image of a reference follows from the tags in the state and from the images on ready nodes. Before a container
//! is created, the manager transfers the image to its node if needed (`transfer`). It also moves the tag if it points
//! at another image there.
//!
//! | step | after a crash |
//! | --- | --- |
//! | commit the reservation | it is abandoned at the next start, since it has no container |
//! | commit the tag's image | the next create continues from there |
//! | the node pulls or loads the image | the engine drops a partial image, or keeps the image without a name |
//! | move the tag on the node | the node agrees with the state; nothing else was reserved |
//!
//! **Invariant**: a node that has the right image under the tag gets no requests, and no create waits for an image
//! that its node has.

use std::sync::Arc;
use std::time::Duration;

use api_compat::images::inspect::{is_same_image, sole_platform};
use api_compat::images::reference::ImageRef;
use api_compat::json::view::View;
use bytes::Bytes;
use flotilla_engine::{EngineReply, Host, ListKind};
use flotilla_model::inventory::tag_name;
use flotilla_model::{Caller, ContainerId, NodeId, Platform, RequestId, Tag};
use flotilla_planner::view::Image;
use flotilla_runtime::clock;
use flotilla_state::{Change, Command, ImageRemoval};

use super::Images;
use super::transfer::{differ, has_image};
use crate::Error;

/// Timeout for moving a tag.
const TAG_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for inspecting an image.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);

impl Images {
    /// Inspects an image on one of the nodes that have it. Returns `None` if the node does not respond in time.
    async fn inspect_image(&self, image: &Image) -> Option<EngineReply> {
        let mut holders = self.core.fleet.hosts_of(&image.holders).into_iter();
        let (host, id) = holders.find_map(|host| {
            let id = image.id_on(&host.images())?;
            Some((host, id))
        })?;
        let reply = host.within(INSPECT_TIMEOUT, host.inspect_image(&id)).await;
        reply.ok().filter(|reply| reply.status.is_success())
    }

    /// Fails if `host` lacks the image and its platform differs from the requested one. Called before the transfer.
    pub(crate) async fn check_platform(
        &self,
        reference: &str,
        requested: &str,
        host: &Host,
    ) -> Result<(), Error> {
        let (Some(image), Some(wanted)) =
            (self.find(reference), Platform::parse_requested(requested))
        else {
            return Ok(());
        };
        if image.id_on(&host.images()).is_some() {
            return Ok(());
        }
        let inspected = self.inspect_image(&image).await;
        let platform = inspected.and_then(|reply| sole_platform(&reply.body));
        match platform.map(|(os, arch)| Platform { os, arch }) {
            Some(image_platform) if !wanted.runs(&image_platform) => Err(Error::OtherPlatform {
                image: reference.to_owned(),
                image_platform,
                requested: requested.to_owned(),
            }),
            _ => Ok(()),
        }
    }

    /// Returns the inspect response of an image, if a node sends it in time.
    pub async fn inspected(&self, reference: &str) -> Option<Bytes> {
        Some(self.inspect_image(&*self.find(reference)?).await?.body)
    }

    /// Returns the ports that an image exposes, such as `80/tcp`. Empty if no node responds in time.
    pub async fn exposed_by(&self, reference: &str) -> Vec<String> {
        let body = self.inspected(reference).await.unwrap_or_default();
        let Ok(inspected) = View::parse(&body) else {
            return Vec::new();
        };
        let exposed = inspected
            .get("Config")
            .and_then(|config| config.get("ExposedPorts"));
        let members = exposed.into_iter().flat_map(|ports| ports.members());
        members.map(|port| port.key.into_owned()).collect()
    }

    /// Points a tag at an image. `tag` may be any reference that a client wrote; one that is not a tag is ignored.
    pub async fn point_tag(&self, tag: &str, image: &str, caller: &Caller) -> Result<(), Error> {
        self.notes.lock().note_tagged(image, clock::now());
        let Some(tag) = tag_name(tag) else {
            return Ok(());
        };
        let cluster = self.core.cluster();
        let known = cluster.tag(&tag);
        if known.is_some_and(|known| !known.is_restored && known.ids().any(|id| id == image)) {
            return Ok(());
        }
        let image = image.to_owned();
        self.commit_tag(Command::PointTag { tag, image }, caller)
            .await
            .map(drop)
    }

    /// [`Self::point_tag`] with all known IDs of the image.
    pub async fn point_tag_at(
        &self,
        tag: &str,
        image: &Image,
        caller: &Caller,
    ) -> Result<(), Error> {
        self.point_tag(tag, &image.id, caller).await?;
        self.add_alternate_ids(tag, &image.ids, caller).await
    }

    /// Records the `ids` of one image with a tag, unless another request has moved the tag to a different image.
    pub async fn add_alternate_ids(
        &self,
        tag: &str,
        ids: &[String],
        caller: &Caller,
    ) -> Result<(), Error> {
        for alternate_id in ids {
            let cluster = self.core.cluster();
            let known = tag_name(tag).and_then(|tag| cluster.tag(&tag).cloned());
            let known = known.filter(|known| known.ids().any(|id| ids.iter().any(|it| it == id)));
            if let Some(known) = known.filter(|known| known.ids().all(|id| id != alternate_id)) {
                let noted = Command::AddAlternateId {
                    tag: known.name.clone(),
                    image: known.image.clone(),
                    alternate_id: alternate_id.clone(),
                };
                self.commit_tag(noted, caller).await?;
            }
        }
        Ok(())
    }

    /// Records `id` with a tag if it is the tag's image in the kind of store that `host` has. A restore loses such IDs, and a
    /// second transfer may give the image yet another one.
    pub(crate) async fn recognise(&self, tag: &str, host: &Host, id: &str) -> Result<(), Error> {
        let known = self.tag_before(tag).and_then(|_| self.find(tag));
        let Some(image) = known.filter(|image| image.ids.iter().all(|it| it != id)) else {
            return Ok(());
        };
        let holders = self.core.fleet.hosts_of(&image.holders);
        if !holders.iter().any(|holder| differ(holder, host)) {
            return Ok(());
        }
        let own = host
            .within(INSPECT_TIMEOUT, host.inspect_image(&id))
            .await?;
        let named = self.inspect_image(&image).await;
        if named.is_some_and(|named| is_same_image(&named.body, &own.body)) {
            let caller = self.core.as_caller();
            self.point_tag(tag, &image.id, &caller).await?;
            let ids = [image.id.clone(), id.to_owned()];
            self.add_alternate_ids(tag, &ids, &caller).await?;
        }
        Ok(())
    }

    /// Returns the record of a tag before it is moved.
    pub fn tag_before(&self, tag: &str) -> Option<Arc<Tag>> {
        let cluster = self.core.cluster();
        cluster.tag(&tag_name(tag)?).cloned()
    }

    /// Undoes the move of a tag after a failure.
    pub(super) async fn restore_tag(
        &self,
        tag: &str,
        before: Option<Arc<Tag>>,
        caller: &Caller,
    ) -> Result<(), Error> {
        // A restored record may name an image from which the tag had long moved.
        match (before.filter(|it| !it.is_restored), tag_name(tag)) {
            (Some(before), _) => self.point_tag(tag, &before.image, caller).await,
            (None, Some(tag)) => {
                let dropped = self.commit_tag(Command::DropTag { tag }, caller).await;
                dropped.map(drop)
            }
            (None, None) => Ok(()),
        }
    }

    /// Forgets removed tags, except those that a ready node still has.
    pub async fn drop_tags(&self, tags: Vec<String>, caller: &Caller) -> Result<(), Error> {
        let hosts = self.core.fleet.hosts();
        for tag in tags {
            let is_left = |host: &Arc<Host>| host.is_up() && host.images().named(&tag).is_some();
            let is_known = self.core.cluster().tag(&tag).is_some();
            if is_known && !hosts.values().any(is_left) {
                self.commit_tag(Command::DropTag { tag }, caller).await?;
            }
        }
        Ok(())
    }

    /// Defers the removal of an image, or of one of its names, on nodes that are down.
    pub async fn defer_image_removal(
        &self,
        image: String,
        nodes: Vec<NodeId>,
        removal: ImageRemoval,
        caller: &Caller,
    ) -> Result<(), Error> {
        let deferred = Command::DeferImageRemoval {
            image: image.clone(),
            nodes: nodes.clone(),
            removal,
        };
        self.commit_tag(deferred, caller).await?;
        let hosts = nodes.iter().filter_map(|node| self.core.fleet.host(node));
        hosts.for_each(|host| host.forget_image(&image));
        Ok(())
    }

    pub(super) async fn commit_tag(
        &self,
        command: Command,
        caller: &Caller,
    ) -> Result<Change, Error> {
        let request = RequestId::from_bytes(clock::random_bytes());
        self.core.commit_for(request, caller.clone(), command).await
    }

    /// Ensures that `host` has the image of `reference`. Returns the image's ID if the engine does not know the
    /// reference itself. Examples are a digest whose image did not come from a registry there, or an ambiguous ID.
    pub async fn ensure_image(
        self: &Arc<Self>,
        reference: &str,
        host: &Arc<Host>,
        caller: &Caller,
    ) -> Result<Option<String>, Error> {
        // If no node has the image, the engine refuses the create with its own message.
        let Some(image) = self.find(reference) else {
            return Ok(None);
        };
        let now = clock::now();
        self.notes.lock().note_use(host.info.id, &image.ids, now);
        if image.resolves_on(&host.images(), reference) {
            return Ok(None);
        }
        if let Some(tag) = image
            .tag
            .as_ref()
            .filter(|tag| !self.may_be_on_unreachable_node(tag, &image))
        {
            self.record_tag(tag, &image, caller).await?;
        }
        let id = match image.id_on(&host.images()) {
            Some(id) => id,
            None => {
                let tagged = self.tagged_for(host, reference, &image, caller).await?;
                self.transfer_to(tagged.as_ref().unwrap_or(&image), reference, host)
                    .await?
            }
        };
        if let Some(tag) = &image.tag
            && let Err(error) = self.tag_on(host, &id, tag).await
        {
            if matches!(error, Error::Engine(flotilla_engine::Error::Refused { .. })) {
                self.check_not_removed(host, reference, &id).await?;
            }
            return Err(error);
        }
        let images = host.images();
        let is_known = images.find(reference).is_some_and(|image| image.id == id);
        Ok((!is_known).then_some(id))
    }

    /// Returns the image under its tag, if `reference` has both a tag and a digest, as in a service's spec, and `host` has another
    /// kind of store. Only the tag finds the image there.
    async fn tagged_for(
        &self,
        host: &Host,
        reference: &str,
        image: &Image,
        caller: &Caller,
    ) -> Result<Option<Arc<Image>>, Error> {
        let holders = self.core.fleet.hosts_of(&image.holders);
        let name = reference
            .split_once('@')
            .filter(|_| holders.iter().all(|it| differ(it, host)));
        let tagged = name.and_then(|(name, _)| self.find(name));
        let tagged = tagged.filter(|it| it.ids.contains(&image.id));
        if let Some((tagged, tag)) = tagged.as_ref().and_then(|it| Some((it, it.tag.as_ref()?))) {
            if self.may_be_on_unreachable_node(tag, tagged) {
                return Ok(None);
            }
            self.record_tag(tag, tagged, caller).await?;
        }
        Ok(tagged)
    }

    /// Commits the image that a tag resolves to, before it is copied.
    async fn record_tag(&self, tag: &str, image: &Image, caller: &Caller) -> Result<(), Error> {
        if self
            .tag_before(tag)
            .is_none_or(|it| !image.ids.contains(&it.image))
        {
            let mut notes = self.notes.lock();
            let now = clock::now();
            for node in &image.holders {
                image
                    .ids
                    .iter()
                    .for_each(|id| notes.note_foreign(*node, id, now));
            }
        }
        self.point_tag(tag, &image.id, caller).await
    }

    /// Fails if the node has lost an image that the cluster still has. `local` is the name or ID by which the node knew it.
    /// Call this after a refusal: an engine's message depends on the moment of the removal.
    pub(crate) async fn check_not_removed(
        &self,
        host: &Host,
        reference: &str,
        local: &str,
    ) -> Result<(), Error> {
        host.reread(ListKind::Images).await;
        if host.images().find(local).is_some()
            || self.find(reference).is_none()
            || has_image(host, local).await
        {
            return Ok(());
        }
        Err(Error::ImageRemoved {
            image: reference.to_owned(),
            node: host.info.name.clone(),
        })
    }

    /// Returns true if the tag's record names another image than `resolved`, which a node that is down may still have. The tag
    /// resolves to that image again once the node is back.
    fn may_be_on_unreachable_node(&self, tag: &str, resolved: &Image) -> bool {
        let is_away = |host: &Arc<Host>| !host.is_up() || !host.is_synced();
        self.is_substitute(tag, resolved) && self.core.fleet.hosts().values().any(is_away)
    }

    /// Returns true if the tag's record names another image than `resolved`, because no node that is up lists that one.
    pub fn is_substitute(&self, tag: &str, resolved: &Image) -> bool {
        let record = self.tag_before(tag);
        record.is_some_and(|record| !resolved.ids.contains(&record.image))
    }

    /// Returns true if the engine has created a container from another image than its tag resolves to, either `before` the create
    /// or now. A delayed request may have moved the node's tag without the manager having seen that yet.
    pub(crate) async fn has_outdated_image(
        &self,
        host: &Host,
        container: ContainerId,
        before: &Image,
    ) -> bool {
        // A tag without a record may resolve to another image on each node.
        let is_recorded = |tag: &&String| self.core.cluster().tag(tag).is_some();
        let Some(tag) = before.tag.as_ref().filter(is_recorded) else {
            return false;
        };
        let used = self.image_id_of(container);
        let Some(used) = used.filter(|used| !before.ids.contains(used)) else {
            return false;
        };
        host.reread(ListKind::Images).await;
        self.find(tag).is_some_and(|now| !now.ids.contains(&used))
    }

    /// Points a tag at an image on the node.
    async fn tag_on(&self, host: &Host, id: &str, tag: &str) -> Result<(), Error> {
        let _guard = self.tag_locks.nodes.lock(host.info.id).await;
        self.tag_locked(host, id, tag).await
    }

    /// [`Self::tag_on`] for callers that hold the node's lock.
    pub(super) async fn tag_locked(&self, host: &Host, id: &str, tag: &str) -> Result<(), Error> {
        if host.images().named(tag).is_some_and(|image| image.id == id) {
            return Ok(());
        }
        let change = host.change_images().await;
        host.within(TAG_TIMEOUT, host.tag_image(&id, ImageRef::parse(tag).ok()))
            .await?;
        tracing::info!(node = %host.info.name, tag, image = id, "updated a node's tag to the cluster's image");
        change.finish(vec![id.to_owned()], "tag").await;
        Ok(())
    }

    /// Returns the ID of the image of an observed container.
    pub(crate) fn image_id_of(&self, container: ContainerId) -> Option<String> {
        let (_, id) = self.core.fleet.inventory.get(&container)?.image()?;
        (!id.is_empty()).then_some(id)
    }
}
