//! Finds the IDs that one image has in different image stores.
//!
//! Two IDs denote the same image if a tag's record has both, or if one is a digest of the other's image: an image that
//! was pulled into containerd's image store has its digest as its ID.
//!
//! **Invariant**: a search from some IDs gives the same result for them as a search of all images.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_model::inventory::{Image, Node};
use flotilla_state::ImageIds;

use super::View;

impl View<'_> {
    /// Returns the alternate IDs of all images. Reads all tags; [`Self::image_ids_of`] avoids that.
    pub fn image_ids(&self) -> ImageIds {
        let stores = Stores::of(self.inventory.nodes());
        let images = stores.classic.iter().flat_map(|node| node.images.all());
        let pairs = images.flat_map(|image| stores.pairs(image));
        ImageIds::new(self.cluster.tags().map(Arc::as_ref), pairs)
    }

    /// Returns the alternate IDs of the images with these IDs. Other images and their tags add no cost.
    pub fn image_ids_of<'a>(&'a self, ids: impl IntoIterator<Item = &'a str>) -> ImageIds {
        related_to(self, &self.inventory.nodes().collect::<Vec<_>>(), ids)
    }
}

/// Like [`View::image_ids_of`], with the images of these nodes only.
pub(super) fn related_to<'a>(
    view: &View<'a>,
    nodes: &[&'a Arc<Node>],
    ids: impl IntoIterator<Item = &'a str>,
) -> ImageIds {
    let stores = Stores::of(nodes.iter().copied());
    let mut pending: Vec<_> = ids.into_iter().collect();
    let mut related = BTreeSet::new();
    let mut tags = BTreeMap::new();
    while let Some(id) = pending.pop() {
        if !related.insert(id) {
            continue;
        }
        for tag in view.cluster.tags_with_id(id) {
            pending.extend(tag.ids());
            tags.insert(&tag.name, tag.as_ref());
        }
        for node in &stores.classic {
            let by_id = node.images.listed_with_id(id);
            let images = by_id.into_iter().chain(node.images.with_digest(id));
            let pairs = images.flat_map(|image| stores.pairs(image));
            pending.extend(pairs.flat_map(|(digest, classic_id)| [digest, classic_id]));
        }
    }
    // The order of tags and images decides which ID is shown.
    let images = stores
        .classic
        .iter()
        .flat_map(|node| node.images.listed_with_ids(&related));
    let pairs = images.flat_map(|image| stores.pairs(image));
    ImageIds::new(tags.into_values(), pairs)
}

/// Nodes by their kind of image store.
struct Stores<'a> {
    containerd: Vec<&'a Arc<Node>>,
    /// Empty unless there are both kinds, because digests then relate no IDs.
    classic: Vec<&'a Arc<Node>>,
}

impl<'a> Stores<'a> {
    fn of(nodes: impl Iterator<Item = &'a Arc<Node>>) -> Self {
        let (containerd, mut classic): (Vec<_>, Vec<_>) =
            nodes.partition(|node| node.facts.images_in_containerd);
        if containerd.is_empty() {
            classic.clear();
        }
        Self {
            containerd,
            classic,
        }
    }

    /// Returns each ID that an image of a classic store has in containerd's, with its classic ID.
    fn pairs(&self, image: &'a Image) -> impl Iterator<Item = (&'a str, &'a str)> {
        let is_id = |digest: &&str| {
            let mut nodes = self.containerd.iter();
            nodes.any(|node| node.images.with_id(digest).is_some())
        };
        let ids = image.bare_digests().filter(is_id);
        ids.map(|digest| (digest, image.id.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use flotilla_state::Command;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::view::testing::World;

    const IDS: u8 = 8;

    fn id(number: u8) -> String {
        format!("sha256:a{number}")
    }

    /// Images by their number, each with the numbers of its digests.
    fn list_of(images: &BTreeMap<u8, Vec<u8>>) -> String {
        let word = |(number, digests): (&u8, &Vec<u8>)| {
            let digests = digests.iter().map(|to| format!("r{number}@{}", id(*to)));
            format!("a{number}={}", digests.collect::<Vec<_>>().join(","))
        };
        // Engines do not list images by ID.
        images.iter().rev().map(word).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn unrelated_images_are_not_read() {
        let mut world = World::with_images(&["a1=web@sha256:a2 a3=db@sha256:a4", "a2= a4="]);
        world.sees(2, |node| {
            Arc::make_mut(&mut node.facts).images_in_containerd = true;
        });
        let ids = world.view(|view| view.image_ids_of(["sha256:a2"]));
        let pairs: Vec<_> = ids.pairs().collect();
        assert_eq!(pairs, [("sha256:a1", "sha256:a2")]);
    }

    proptest! {
        #[test]
        fn a_search_from_one_id_agrees_with_a_search_of_all(
            nodes in vec((any::<bool>(), btree_map(0..IDS, vec(0..IDS, 0..3), 0..4)), 1..5),
            tags in vec((0..4_u8, 0..IDS, vec(0..IDS, 0..2)), 0..6),
        ) {
            let lists: Vec<_> = nodes.iter().map(|(_, images)| list_of(images)).collect();
            let mut world = World::with_images(&lists.iter().map(String::as_str).collect::<Vec<_>>());
            for (number, (is_containerd, _)) in (1..).zip(&nodes) {
                world.sees(number, |node| {
                    Arc::make_mut(&mut node.facts).images_in_containerd = *is_containerd;
                });
            }
            for (name, image, alternates) in tags {
                let tag = format!("web:{name}");
                world.points(&tag, &format!("a{image}"));
                for alternate in alternates {
                    let tag = tag.clone();
                    let image = id(image);
                    let alternate_id = id(alternate);
                    world.apply(Command::AddAlternateId { tag, image, alternate_id });
                }
            }
            let all = world.view(|view| view.image_ids());
            for id in (0..IDS).map(id) {
                let related = world.view(|view| view.image_ids_of([id.as_str()]));
                prop_assert_eq!(related.all(&id).collect::<Vec<_>>(), all.all(&id).collect::<Vec<_>>());
            }
        }
    }
}
