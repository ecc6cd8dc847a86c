//! Alternate IDs of images. Engines with different kinds of image stores give one image different IDs: the digest of
//! its configuration, or the digest of its manifest.
//!
//! **Invariant**: an ID stands for one image. From the same arguments, every manager shows the same ID.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::Tag;

/// The IDs of images that have more than one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageIds {
    /// Maps each hidden ID to the ID that users see.
    shown: BTreeMap<String, String>,
    /// Maps each ID that users see to the hidden ones.
    others: BTreeMap<String, Vec<String>>,
}

impl ImageIds {
    /// Collects IDs from tags, and from `seen`: pairs of IDs that different image stores gave to one image. Users see
    /// the ID that a tag was pointed at, or else the first of a pair.
    pub fn new<'a>(
        tags: impl Iterator<Item = &'a Tag>,
        seen: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let mut ids = Self::default();
        let mut pointed = BTreeSet::new();
        for tag in tags {
            pointed.insert(&*tag.image);
            for alternate_id in &tag.alternate_ids {
                ids.merge(&tag.image, alternate_id);
            }
        }
        for (first, second) in seen {
            let is_pointed = |id: &str| pointed.contains(ids.shown(id));
            if is_pointed(second) && !is_pointed(first) {
                ids.merge(second, first);
            } else {
                ids.merge(first, second);
            }
        }
        ids
    }

    /// Returns the ID that users see for the image with this ID.
    pub fn shown<'a>(&'a self, id: &'a str) -> &'a str {
        self.shown.get(id).map_or(id, String::as_str)
    }

    /// Returns all IDs of the image with this ID, starting with the one that users see.
    pub fn all<'a>(&'a self, id: &'a str) -> impl Iterator<Item = &'a str> {
        let shown = self.shown(id);
        let others = self.others.get(shown).into_iter().flatten();
        std::iter::once(shown).chain(others.map(String::as_str))
    }

    /// Each hidden ID with the ID that users see.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let pairs = self.shown.iter();
        pairs.map(|(id, shown)| (id.as_str(), shown.as_str()))
    }

    /// Records that two IDs refer to the same image, displayed under the first one's ID.
    fn merge(&mut self, first: &str, second: &str) {
        let shown = self.shown(first).to_owned();
        let hidden = self.shown(second).to_owned();
        if shown == hidden {
            return;
        }
        let mut moved = self.others.remove(&hidden).unwrap_or_default();
        moved.push(hidden);
        for id in &moved {
            self.shown.insert(id.clone(), shown.clone());
        }
        self.others.entry(shown).or_default().extend(moved);
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use flotilla_model::Realm;

    /// `tags` has one word per tag: `image+alternate_id+alternate_id`. `seen` has one word per pair.
    fn check(tags: &str, seen: &str, id: &str, expected: &str) {
        let tag = |word: &str| {
            let mut ids = word.split('+').map(str::to_owned);
            Tag {
                realm: Realm,
                name: word.to_owned(),
                image: ids.next().expect("an id"),
                alternate_ids: ids.collect::<BTreeSet<_>>(),
                at: Timestamp::UNIX_EPOCH,
                is_restored: false,
            }
        };
        let all: Vec<_> = tags.split_whitespace().map(tag).collect();
        let pairs = seen
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        let ids = ImageIds::new(all.iter(), pairs);
        let found: Vec<_> = ids.all(id).collect();
        assert_eq!(found.join(" "), expected, "{tags} {seen} {id}");
    }

    #[test]
    fn an_image_has_one_id_that_is_shown() {
        check("", "", "a", "a");
        check("a+x", "", "x", "a x");
        check("a+x", "", "a", "a x");
        // The image that a tag was pointed at is shown, whatever nodes report.
        check("", "m=c", "c", "m c");
        check("c", "m=c", "m", "c m");
        check("m", "m=c", "c", "m c");
        check("b", "m=c", "c", "m c");
        // A manifest has one image for each platform.
        check("", "m=c m=d", "d", "m c d");
        check("c", "m=c m=d", "d", "c m d");
        // Two tags may know the same image by different IDs.
        check("a+x x+a", "", "x", "a x");
        check("a+x b+y", "x=y", "b", "a x y b");
    }
}
