//! Resolves a tag to one image for the whole cluster, even if engines disagree.
//!
//! The state stores only tags that the cluster has changed. A pull, load, build, commit, import or `tag` sets one; a
//! removal deletes it. Other tags are resolved from what nodes report. A removal on a down node is deferred, and
//! cancelled if the name is reused first.
//!
//! **Invariant**: a tag's image changes only when the tag is moved, not when nodes join, leave or drift. Resolution is
//! deterministic.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_model::{Realm, Tag};

use crate::refusal::Change;
use crate::{Cluster, deferred};

pub(super) fn point_tag(cluster: &mut Cluster, name: String, image: String) -> Change {
    // A deferred removal of the old image must not remove the new one.
    if !cluster.deferred.is_empty() {
        for node in cluster.nodes.keys().copied().collect::<Vec<_>>() {
            deferred::forget_image_removal(cluster, node, &name);
        }
    }
    let has_image = |tag: &Arc<Tag>| tag.ids().any(|id| id == image);
    // An alternate ID is the same image: the tag does not move, and its shown ID stays.
    if !cluster.tags.get(&name).is_some_and(has_image) {
        let tag = Tag {
            realm: Realm,
            name: name.clone(),
            image,
            alternate_ids: BTreeSet::new(),
            at: cluster.now,
            is_restored: false,
        };
        put_tag(cluster, tag);
    } else if cluster.tags.get(&name).is_some_and(|tag| tag.is_restored) {
        set_restored(cluster, &name, false);
    }
    Change::Tag(name)
}

/// Sets whether the record of a tag is from before a restore.
pub(super) fn set_restored(cluster: &mut Cluster, name: &str, is_restored: bool) {
    if let Some(mut tag) = cluster.tags.get(name).map(|tag| Tag::clone(tag)) {
        tag.is_restored = is_restored;
        put_tag(cluster, tag);
    }
}

pub(super) fn add_alternate_id(
    cluster: &mut Cluster,
    name: String,
    image: &str,
    alternate_id: String,
) -> Change {
    if alternate_id != image
        && let Some(tag) = cluster.tags.get(&name).filter(|tag| tag.image == image)
    {
        let mut tag = tag.as_ref().clone();
        tag.alternate_ids.insert(alternate_id);
        put_tag(cluster, tag);
    }
    Change::Tag(name)
}

pub(super) fn drop_tag(cluster: &mut Cluster, name: String) -> Change {
    if let Some(old) = cluster.tags.remove(&name) {
        cluster.index.remove_tag(&old);
    }
    Change::TagDropped(name)
}

fn put_tag(cluster: &mut Cluster, tag: Tag) {
    if let Some(old) = cluster.tags.get(&tag.name) {
        cluster.index.remove_tag(old);
    }
    cluster.index.add_tag(&tag);
    cluster.tags.insert(tag.name.clone(), Arc::new(tag));
}

/// The image that a ready node has under a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageObservation<'a> {
    /// The image's ID on that node.
    pub image: &'a str,
    /// The time of its build, in seconds since the Unix epoch.
    pub created: i64,
}

/// Resolves a name to an image ID. Returns `None` if no ready node has the name.
///
/// The tag's recorded image wins while a ready node has it (`is_held` is called with each of its IDs). Otherwise the
/// image that most nodes have under the name wins, then the newest, then the one with the smallest ID.
///
/// A restored record only breaks ties: the newest image that a node has under the name wins.
pub fn resolve_image<'a>(
    tag: Option<&'a Tag>,
    seen: &[ImageObservation<'a>],
    is_held: impl Fn(&str) -> bool,
) -> Option<&'a str> {
    // A name that no node has was removed, even if the cluster did not record that.
    if seen.is_empty() {
        return None;
    }
    if let Some(tag) = tag.filter(|tag| tag.is_restored) {
        let is_recorded = |image: &str| tag.ids().any(|id| id == image);
        let newest = seen
            .iter()
            .max_by_key(|it| (it.created, is_recorded(it.image), Reverse(it.image)));
        return newest.map(|it| it.image);
    }
    if let Some(tag) = tag.filter(|tag| tag.ids().any(is_held)) {
        return Some(&tag.image);
    }
    let mut votes: BTreeMap<&str, (usize, i64)> = BTreeMap::new();
    for sighting in seen {
        let entry = votes.entry(sighting.image).or_default();
        *entry = (entry.0 + 1, sighting.created);
    }
    votes
        .into_iter()
        .max_by_key(|(image, (count, created))| (*count, *created, Reverse(*image)))
        .map(|(image, _)| image)
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;
    use proptest::prelude::*;

    /// Parses `a+x`: a tag for image `a` with the alternate ID `x`. A final `?` marks it as restored. Returns `None` for
    /// empty text.
    fn tag(text: &str) -> Option<Tag> {
        let mut ids = text.split(['+', '?']).filter(|id| !id.is_empty());
        Some(Tag {
            realm: Realm,
            name: "it:1".to_owned(),
            image: ids.next()?.to_owned(),
            alternate_ids: ids.map(str::to_owned).collect(),
            at: Timestamp::UNIX_EPOCH,
            is_restored: text.ends_with('?'),
        })
    }

    /// `seen` has one word per node: the image under the name, and its build time.
    fn check(pointed: &str, seen: &str, held: &str, expected: &str) {
        let pointed = tag(pointed);
        let seen: Vec<_> = seen
            .split_whitespace()
            .map(|word| {
                let (image, created) = word.split_once('@').expect("image@time");
                let created = created.parse().expect("a number");
                ImageObservation { image, created }
            })
            .collect();
        let is_held = |id: &str| held.split_whitespace().any(|held| held == id);
        let found = resolve_image(pointed.as_ref(), &seen, is_held).unwrap_or_default();
        assert_eq!(found, expected, "{pointed:?} {seen:?} {held}");
    }

    #[test]
    fn tag_resolves_to_one_image() {
        // The cluster has pointed the tag at an image, which wins.
        check("a", "b@9 b@9 a@1", "a b", "a");
        check("a", "b@9", "a b", "a");
        check("a+x", "x@1 b@9 b@9", "x b", "a");
        // No ready node has that image any more.
        check("a", "b@9", "b", "b");
        check("a+x", "b@9", "b", "b");
        // The cluster has never pointed the tag: most nodes win, then the newest, then the smallest ID.
        check("", "a@1 b@9 a@1", "a b", "a");
        check("", "a@1 b@9", "a b", "b");
        check("", "b@1 a@1", "a b", "a");
        // The record is from a backup. The tag has moved since, also to an older image, and some nodes may have missed that.
        check("a?", "b@9", "a b", "b");
        check("a?", "b@0", "a b", "b");
        check("a?", "a@1 a@1 b@9", "a b", "b");
        // It has not moved.
        check("b?", "a@1 a@1 b@9", "a b", "b");
        check("b?", "a@1 b@1", "a b", "b");
        // No node has the name, so it was removed.
        check("a", "", "a", "");
        check("", "", "", "");
    }

    proptest! {
        /// The order of the nodes does not matter, and a tag keeps its image as long as a node has it.
        #[test]
        fn resolution_is_independent_of_node_order(
            words in prop::collection::vec(("[abc]", 0i64..3), 0..6),
            pointed in prop::option::of("[abcd]"),
            offset in 0usize..6,
        ) {
            // An image has one build time.
            let created = |id: &str| words.iter().find(|(image, _)| image == id).map_or(0, |(_, at)| *at);
            let mut seen: Vec<_> = words
                .iter()
                .map(|(image, _)| ImageObservation { image, created: created(image) })
                .collect();
            let pointed = pointed.and_then(|id| tag(&id));
            let is_held = |id: &str| words.iter().any(|(image, _)| image == id);
            let first = resolve_image(pointed.as_ref(), &seen, is_held);
            let offset = offset.min(seen.len());
            seen.rotate_left(offset);
            prop_assert_eq!(resolve_image(pointed.as_ref(), &seen, is_held), first);
            if let Some(pointed) = pointed.as_ref().filter(|pointed| is_held(&pointed.image)) {
                prop_assert_eq!(first, Some(pointed.image.as_str()));
            }
        }
    }
}
