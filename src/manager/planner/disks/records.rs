//! Tracks which of a node's images the cluster has brought there, and when each was last used.
//!
//! The images that a node has at its first check are the host's. A later one is the cluster's if the cluster pulls, loads,
//! builds or copies that image at about the time when it arrives.
//!
//! **Invariant**: in doubt, an image is the host's, and is never collected.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::NodeId;
use flotilla_model::disk::{ImageOrigin, ImageRecord};
use flotilla_model::inventory::Node;
use jiff::{SignedDuration, Timestamp};

use super::collection::{resolve_all, spec_images};
use crate::view::View;
use crate::view::images::is_image_used;

/// How long a new image may lack a tag of the cluster. A pull commits it once the slowest node is done.
const DECISION_DELAY: SignedDuration = SignedDuration::from_mins(1);
/// How often the time of an image that stays in use is committed.
const REFRESH_INTERVAL: SignedDuration = SignedDuration::from_hours(24);
/// The number of notes of each kind. Further ones are dropped until those have expired.
const MAX_NOTES: usize = 100_000;

/// What the leader has seen between two checks.
#[derive(Debug, Default)]
pub struct ImageNotes {
    /// The last create from each image, by node.
    used: BTreeMap<NodeId, BTreeMap<String, Timestamp>>,
    /// The images that tags have pointed at.
    tagged: BTreeMap<String, Timestamp>,
    /// The images that nodes had before the cluster recorded a tag for them.
    foreign: BTreeMap<(NodeId, String), Timestamp>,
}

impl ImageNotes {
    /// Notes that an image is about to be copied to a node, or used there.
    pub fn note_use(&mut self, node: NodeId, ids: &[String], now: Timestamp) {
        let used = self.used.entry(node).or_default();
        for id in ids {
            match used.get_mut(id) {
                Some(at) => *at = now,
                None => insert(used, id.clone(), now),
            }
        }
    }

    /// Notes that a tag points at an image, or did so until now.
    pub fn note_tagged(&mut self, id: &str, now: Timestamp) {
        insert(&mut self.tagged, id.to_owned(), now);
    }

    /// Notes that the cluster has found an image on a node, and did not bring it.
    pub fn note_foreign(&mut self, node: NodeId, id: &str, now: Timestamp) {
        insert(&mut self.foreign, (node, id.to_owned()), now);
    }

    /// Forgets the notes from before a time.
    pub fn expire(&mut self, before: Timestamp) {
        self.used.retain(|_, used| {
            used.retain(|_, at| *at >= before);
            !used.is_empty()
        });
        self.tagged.retain(|_, at| *at >= before);
        self.foreign.retain(|_, at| *at >= before);
    }

    pub(super) fn last_use(&self, node: NodeId, id: &str) -> Option<Timestamp> {
        self.used.get(&node)?.get(id).copied()
    }
}

fn insert<K: Ord>(notes: &mut BTreeMap<K, Timestamp>, key: K, now: Timestamp) {
    if notes.len() < MAX_NOTES {
        notes.insert(key, now);
    }
}

/// Returns the changes of a node's records, or `None` if there is nothing to commit.
pub fn changes(
    view: &View<'_>,
    node: &Node,
    notes: &ImageNotes,
) -> Option<BTreeMap<String, Option<ImageRecord>>> {
    let known = view.cluster.image_records(node.info.id);
    let of_cluster = LazyCell::new(|| {
        let tagged = view.cluster.tags().flat_map(|tag| tag.ids());
        let mut ids: BTreeSet<_> = tagged.map(str::to_owned).collect();
        let pinned = spec_images(view.cluster)
            .into_iter()
            .filter(|it| it.contains('@'));
        ids.extend(resolve_all(view, node, pinned));
        ids
    });
    let origin = |id: &String, arrived: Timestamp| match () {
        () if known.is_none() || notes.foreign.contains_key(&(node.info.id, id.clone())) => {
            ImageOrigin::Host
        }
        () if notes.tagged.contains_key(id) => ImageOrigin::Cluster,
        () if notes.last_use(node.info.id, id).is_some() && of_cluster.contains(id) => {
            ImageOrigin::Cluster
        }
        () if view.now.duration_since(arrived) < DECISION_DELAY => ImageOrigin::Undecided,
        () => ImageOrigin::Host,
    };
    let mut changed = BTreeMap::new();
    for image in node.images.all() {
        let before = known.and_then(|known| known.get(&image.id)).copied();
        let mut record = before.unwrap_or(ImageRecord {
            origin: ImageOrigin::Undecided,
            is_used: false,
            last_used: view.now,
        });
        if record.origin == ImageOrigin::Undecided {
            record.origin = origin(&image.id, record.last_used);
        }
        let is_used = is_image_used(view, node, &image.id);
        if record.origin == ImageOrigin::Cluster {
            let is_due = is_used && view.now.duration_since(record.last_used) > REFRESH_INTERVAL;
            let now = (is_used != record.is_used || is_due).then_some(view.now);
            let noted = notes.last_use(node.info.id, &image.id).filter(|_| !is_used);
            record.last_used = record.last_used.max(now.max(noted).unwrap_or_default());
        }
        record.is_used = is_used;
        if before != Some(record) {
            changed.insert(image.id.clone(), Some(record));
        }
    }
    let gone = known.into_iter().flatten();
    let gone = gone.filter(|(id, _)| node.images.with_id(id).is_none());
    changed.extend(gone.map(|(id, _)| (id.clone(), None)));
    (known.is_none() || !changed.is_empty()).then_some(changed)
}
