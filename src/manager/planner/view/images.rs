//! Resolves an image reference to one image for the whole cluster, and to the nodes that have it.
//!
//! The result depends on the committed tags and on the images of ready nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::containers::create::Create;
use api_compat::extensions::labels::COMPOSE_PROJECT;
use flotilla_model::inventory::{Container, Images, Liveness, Node, tag_name};
use flotilla_model::{NodeId, Tag};
use flotilla_state::{ImageIds, ImageObservation, resolve_image};
use jiff::SignedDuration;

use super::{View, image_ids, project_of};

/// A resolved image reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// The ID that users see.
    pub id: String,
    /// All IDs of the image, including those from other kinds of image stores.
    pub ids: Vec<String>,
    /// The full tag if the reference is one: `busybox:latest`.
    pub tag: Option<String>,
    /// The reachable nodes that have the image. Those where it has the displayed ID and the reference resolves to it
    /// come first. Never empty.
    pub holders: Vec<NodeId>,
    /// The build time, in Unix seconds.
    pub created: i64,
    /// The size in bytes.
    pub size: u64,
}

impl Image {
    /// Returns the image's ID on a node with these images.
    pub fn id_on(&self, images: &Images) -> Option<String> {
        let has = |id: &&String| images.with_id(id).is_some();
        self.ids.iter().find(has).cloned()
    }

    /// Returns true if an engine with these images resolves the reference to this image.
    pub fn resolves_on(&self, images: &Images, reference: &str) -> bool {
        let found = images.find(reference);
        found.is_some_and(|image| self.ids.contains(&image.id))
    }
}

/// How the replacement of a container gets the image of the original.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OriginalImage {
    /// By the name in its create request.
    ByName,
    /// By this ID, because the name resolves to another image or to none.
    ById(String),
    /// No node that is up has the image.
    Missing,
}

/// A cache of resolved references. An entry stays valid until a node's images or the tag change. So the cost of a
/// create does not grow with the cluster.
#[derive(Debug, Default)]
pub struct TagCache(BTreeMap<String, CacheEntry>);

#[derive(Debug)]
struct CacheEntry {
    /// The tag's record when the reference was resolved.
    tag: Option<Arc<Tag>>,
    /// The inventory's count of image changes at that time.
    changes: u64,
    image: Option<Arc<Image>>,
}

impl TagCache {
    /// Maximum number of entries. References by ID are usually resolved only once.
    const MAX_ENTRIES: usize = 256;

    /// Resolves `reference`. Returns `None` if no reachable node has the image.
    pub fn image(&mut self, view: &View<'_>, reference: &str) -> Option<Arc<Image>> {
        let changes = view.inventory.image_changes();
        let tag = tag_name(reference);
        let tag = tag.and_then(|tag| view.cluster.tag(&tag).cloned());
        let known = self.0.get(reference);
        if let Some(known) = known.filter(|known| known.changes == changes && known.tag == tag) {
            return known.image.clone();
        }
        let image = view.image(reference).map(Arc::new);
        if self.0.len() >= Self::MAX_ENTRIES {
            self.0.clear();
        }
        let known = CacheEntry {
            tag,
            changes,
            image: image.clone(),
        };
        self.0.insert(reference.to_owned(), known);
        image
    }
}

/// The time within which every manager observes an image that another one has built.
const PROPAGATION_DELAY: SignedDuration = SignedDuration::from_secs(10);

impl View<'_> {
    /// Resolves `reference`. Returns `None` if no reachable node has the image. Scans all nodes; [`TagCache`] avoids
    /// that.
    pub fn image(&self, reference: &str) -> Option<Image> {
        let mut nodes: Vec<_> = self.inventory.nodes().filter(|node| node.is_up()).collect();
        nodes.sort_by_key(|node| node.health.liveness != Liveness::Ready);
        let tag = tag_name(reference)
            .filter(|tag| nodes.iter().any(|node| node.images.named(tag).is_some()));
        // A single engine is authoritative.
        let is_pool = !self.is_single();
        let found: Vec<_> = nodes
            .iter()
            .filter_map(|node| match &tag {
                Some(tag) => node.images.named(tag),
                None => node.images.find(reference),
            })
            .collect();
        let pointed = tag
            .as_ref()
            .filter(|_| is_pool)
            .and_then(|tag| self.cluster.tag(tag))
            .map(Arc::as_ref);
        let known = if is_pool {
            let ids = found.iter().map(|image| image.id.as_str());
            let ids = ids.chain(pointed.into_iter().flat_map(Tag::ids));
            image_ids::related_to(self, &nodes, ids)
        } else {
            ImageIds::default()
        };
        let seen: Vec<_> = found
            .iter()
            .map(|image| ImageObservation {
                image: known.shown(&image.id),
                created: image.created,
            })
            .collect();
        let is_held = |id: &str| {
            let has_it = |images: &Images| known.all(id).any(|id| images.with_id(id).is_some());
            nodes.iter().any(|node| has_it(&node.images))
        };
        let id = known
            .shown(resolve_image(pointed, &seen, is_held)?)
            .to_owned();
        let ids: Vec<String> = known.all(&id).map(str::to_owned).collect();
        let mut created = 0;
        let mut holders = Vec::new();
        for node in &nodes {
            if let Some(image) = ids.iter().find_map(|id| node.images.with_id(id)) {
                created = image.created;
                holders.push(*node);
            }
        }
        let first = holders
            .first()
            .and_then(|node| ids.iter().find_map(|id| node.images.with_id(id)));
        let image = Image {
            size: first.map_or(0, |image| image.size()),
            id,
            ids,
            tag,
            holders: Vec::new(),
            created,
        };
        // The sort is stable, so healthier nodes stay first among equals.
        holders.sort_by_cached_key(|node| {
            let shown = node.images.with_id(&image.id).is_some();
            (!shown, !image.resolves_on(&node.images, reference))
        });
        let holders = holders.iter().map(|node| node.info.id).collect();
        Some(Image { holders, ..image })
    }
}

/// Returns true if the cluster has just pointed the tag at an image that no node is seen to have: another manager
/// has built it.
pub fn is_tag_ahead(view: &View<'_>, reference: &str) -> bool {
    let tag = tag_name(reference).and_then(|tag| view.cluster.tag(&tag));
    let Some(tag) = tag.filter(|tag| view.now.duration_since(tag.at) < PROPAGATION_DELAY) else {
        return false;
    };
    let mut nodes = view.inventory.nodes();
    !nodes.any(|node| tag.ids().any(|id| node.images.with_id(id).is_some()))
}

/// Finds the image for the replacement of a container that was created from `name` and has the image `id`.
pub fn original_image(view: &View<'_>, name: &str, id: &str) -> OriginalImage {
    let known = view.image_ids_of([id]);
    let is_same = |image: Image| known.all(id).any(|id| image.ids.iter().any(|it| it == id));
    if view.image(name).is_some_and(is_same) {
        return OriginalImage::ByName;
    }
    let found = known.all(id).find_map(|id| view.image(id));
    match found {
        Some(image) => OriginalImage::ById(image.id),
        None if name_identifies_image(view, name) => OriginalImage::ByName,
        None => OriginalImage::Missing,
    }
}

/// Returns true if images with this name count as the same although their IDs differ. That holds for a digest. It
/// also holds for a tag without a record if nodes have different image stores, since their IDs cannot be compared.
pub fn name_identifies_image(view: &View<'_>, name: &str) -> bool {
    tag_name(name)
        .is_none_or(|tag| view.cluster.tag(&tag).is_none() && has_mixed_image_stores(view))
}

/// Returns true if some nodes use containerd's image store and others do not.
pub fn has_mixed_image_stores(view: &View<'_>) -> bool {
    let nodes = view.inventory.nodes();
    let mut stores = nodes.map(|node| node.facts.images_in_containerd);
    let first = stores.next();
    stores.any(|store| Some(store) != first)
}

/// Returns the image that `node/reference` names on a node that is up.
pub fn image_of_node(view: &View<'_>, reference: &str) -> Option<Image> {
    let (node, rest) = reference.split_once('/')?;
    let node = view.inventory.node_by_reference(node)?;
    let there = node.images.find(rest).filter(|_| node.is_up())?;
    Some(Image {
        id: there.id.clone(),
        ids: vec![there.id.clone()],
        tag: None,
        created: there.created,
        size: there.size(),
        holders: vec![node.info.id],
    })
}

/// Returns the node to query about an image, and the name to use: the client's reference, if it resolves to the
/// same image there.
pub fn query_target(view: &View<'_>, image: &Image, reference: &str) -> Option<(NodeId, String)> {
    let node = view.inventory.node(*image.holders.first()?)?;
    let name = match image.resolves_on(&node.images, reference) {
        true => reference.to_owned(),
        false => image.id_on(&node.images)?,
    };
    Some((node.info.id, name))
}

/// Returns the containers of a node that use the image with this ID: those created from it, and those that mount
/// it.
pub fn image_users(view: &View<'_>, node: &Node, image: &str) -> Vec<Arc<Container>> {
    let mut users = view.inventory.users_of(&node.info.id, image);
    users.extend(mounting_image(view, node, image));
    users
}

/// Returns true if any container of the node uses the image with this ID.
pub fn is_image_used(view: &View<'_>, node: &Node, image: &str) -> bool {
    view.inventory.image_use_count(&node.info.id, image) > 0
        || mounting_image(view, node, image).next().is_some()
}

fn mounting_image(
    view: &View<'_>,
    node: &Node,
    image: &str,
) -> impl Iterator<Item = Arc<Container>> {
    let is_it = move |name: &String| {
        let found = node.images.find(name);
        found.is_some_and(|found| found.id == image)
    };
    let all = view.inventory.mounting_images(&node.info.id).into_iter();
    all.filter(move |container| container.mounted_images().iter().any(is_it))
}

/// Returns true if a container uses the image that its node has under the name, even if other nodes have another
/// one. This is so if the container's project already runs on that image there, or if its data is already there.
pub fn keeps_local_image(view: &View<'_>, wanted: &Create<'_>, image: &str, node: NodeId) -> bool {
    let Some(node) = view.inventory.node(node) else {
        return false;
    };
    let Some(own) = own_image(view, image, node) else {
        return false;
    };
    let runs_on_it = |container: &Arc<Container>| {
        let image = container.image();
        container.host.id == node.info.id && image.is_some_and(|(_, id)| *id == *own)
    };
    let project = project_of(wanted);
    let project = project.map(|project| view.inventory.labelled(COMPOSE_PROJECT, Some(project)));
    let mut volumes = wanted.volumes.iter();
    project.into_iter().flatten().any(|one| runs_on_it(&one))
        || volumes.any(|volume| node.volumes.has(&volume.name))
}

/// Returns the ID of the node's image with this tag, as long as the cluster has no record of the tag.
pub fn own_image(view: &View<'_>, tag: &str, node: &Node) -> Option<String> {
    let tag = tag_name(tag)?;
    let is_known = view.cluster.tag(&tag).is_some();
    let own = node.images.named(&tag).filter(|_| !is_known)?;
    Some(own.id.clone())
}

/// Returns the tags that changed between two lists of one engine's images, each with its new image.
pub fn moved(before: &Images, now: &Images) -> BTreeMap<String, String> {
    let tags = now.all().iter().flat_map(|image| {
        let named = image.tags.iter();
        named.map(|tag| (tag, &image.id))
    });
    tags.filter(|(tag, id)| before.named(tag).is_none_or(|image| image.id != **id))
        .map(|(tag, id)| (tag.clone(), id.clone()))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::view::testing::{World, images, node};

    #[test]
    fn only_changed_tags_are_reported() {
        let check = |before: &str, now: &str, expected: &str| {
            let moved = moved(&images(before), &images(now));
            let actual: Vec<_> = moved
                .iter()
                .map(|(tag, id)| format!("{}={tag}", id.trim_start_matches("sha256:")))
                .collect();
            assert_eq!(actual.join(" "), expected);
        };
        check("aa=a:1 bb=b:1", "aa=a:1 cc=b:1", "cc=b:1");
        check("aa=a:1", "aa=a:1 bb=b:1", "bb=b:1");
        check("aa=a:1 bb=b:1", "aa=a:1", "");
    }

    #[test]
    fn node_is_queried_by_a_name_that_resolves_to_the_image() {
        let mut world = World::with_images(&["aa=it:1", "bb=it:1,own:1"]);
        world.points("it:1", "aa");
        let check = |world: &World, reference: &str, expected: Option<(u8, &str)>| {
            let requested = world.view(|view| {
                let image = view.image(reference);
                let image = image.or_else(|| super::image_of_node(view, reference))?;
                super::query_target(view, &image, reference)
            });
            let expected = expected.map(|(number, name)| (node(number), name.to_owned()));
            assert_eq!(requested, expected, "{reference}");
        };
        check(&world, "it:1", Some((1, "it:1")));
        check(&world, "own:1", Some((2, "own:1")));
        // A node's local image, whose name resolves to another image in the cluster.
        check(&world, "host2/it:1", Some((2, "sha256:bb")));
        check(&world, "host2/none", None);
        // The only node with the image has it under another name.
        world.lists_images(1, "");
        world.lists_images(2, "aa=own:1 cc=it:1");
        check(&world, "it:1", Some((2, "sha256:aa")));
        world.loses(2);
        check(&world, "host2/own:1", None);
    }

    #[test]
    fn a_replacement_gets_the_image_of_the_original_or_none() {
        use OriginalImage::{ById, ByName, Missing};
        let found =
            |world: &World| world.view(|view| super::original_image(view, "it:1", "sha256:aa"));
        let mut world = World::with_images(&["aa=it:1", "bb=it:1"]);
        world.points("it:1", "aa");
        assert_eq!(found(&world), ByName);
        world.points("it:1", "bb");
        assert_eq!(found(&world), ById("sha256:aa".to_owned()));
        world.loses(1);
        assert_eq!(found(&world), Missing);
        // The tag points at the original image, and the other node is behind.
        world.points("it:1", "aa");
        assert_eq!(found(&world), Missing);

        let mut world = World::with_images(&["aa=it:1", "bb=it:1"]);
        world.loses(1);
        assert_eq!(found(&world), Missing);
        world.sees(2, |node| {
            Arc::make_mut(&mut node.facts).images_in_containerd = true;
        });
        assert_eq!(found(&world), ByName);
        world.points("it:1", "bb");
        assert_eq!(found(&world), Missing);
    }

    #[test]
    fn image_users_include_image_mounts() {
        let mut world = World::with_images(&["aa=it:1 bb=data:1 cc=idle:1"]);
        world.runs(1, 1, "aa", "exited");
        let mounts = json!({
            "Id": "02".repeat(32),
            "Names": ["/db"],
            "ImageID": "sha256:aa",
            "State": "running",
            "Mounts": [{"Type": "image", "Source": "data:1", "Name": "data:1"}],
        });
        world.lists_container(1, &mounts);
        let users = |image: &str| {
            world.view(|view| {
                let node = view.inventory.node(node(1)).expect("exists");
                let users = super::image_users(view, node, image);
                assert_eq!(super::is_image_used(view, node, image), !users.is_empty());
                users.len()
            })
        };
        assert_eq!(users("sha256:aa"), 2);
        assert_eq!(users("sha256:bb"), 1);
        assert_eq!(users("sha256:cc"), 0);
    }
}
