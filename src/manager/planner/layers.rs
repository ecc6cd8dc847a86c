//! Decides which files of an image's archive a node needs, if it already has some of the image's layers.
//!
//! An engine always saves a whole image, but loads an archive that lacks the layers it has. Only the archive's manifest says which
//! file is which layer, and it comes last. So a file that is not known yet is kept back until then if it is small. If it is large,
//! it is left out, and read again if the node turns out to need it.
//!
//! **Invariant**: a file is omitted for good only if the manifest lists it as a layer that the node has.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::inventory::{Image, Images};
use flotilla_model::parse::pluralize;

/// The total size of the files that are kept in memory until the manifest arrives.
const HELD_MAX_BYTES: u64 = 4 << 20;
/// Sending this many bytes takes about as long as inspecting an image.
const BYTES_PER_CANDIDATE: u64 = 1 << 20;
const MAX_CANDIDATES: u64 = 64;

/// Returns the images of a node that are worth comparing with an image of this tag and size, the most promising first.
pub fn candidates<'a>(images: &'a Images, tag: Option<&str>, size: u64) -> Vec<&'a Image> {
    let repository = |tag: &str| tag.rsplit_once(':').map(|(name, _)| name.to_owned());
    let wanted = tag.and_then(repository);
    let mut all: Vec<_> = images
        .all()
        .iter()
        .filter(|image| image.size() > 0)
        .collect();
    all.sort_by_cached_key(|image| {
        let is_version = image.tags.iter().any(|tag| repository(tag) == wanted);
        (!is_version, Reverse(image.created))
    });
    all.truncate((size / BYTES_PER_CANDIDATE).min(MAX_CANDIDATES) as usize);
    all
}

/// Returns the number of layers that two images share. An engine reuses a layer only on top of the same lower layers.
pub fn shared_count(one: &[String], other: &[String]) -> usize {
    let pairs = one.iter().zip(other);
    pairs.take_while(|(one, other)| one == other).count()
}

/// Returns the path of a layer in an archive from the classic image store of Docker 25 or later.
pub fn uncompressed_path(layer: &str) -> String {
    format!("blobs/{}", layer.replacen(':', "/", 1))
}

/// Describes the transfers of one image, given the bytes that each has sent. Clients print a line for each change, so the size is
/// coarse.
pub fn describe_progress(sent: &[u64]) -> Option<String> {
    let nodes = match sent.len() {
        0 => return None,
        count => pluralize(count, "node"),
    };
    Some(match sent.iter().sum::<u64>() / 100_000_000 {
        0 => format!("copying the image to {nodes}"),
        hundreds => format!("copying the image to {nodes}, {hundreds}00 MB sent"),
    })
}

/// The image on a node that shares most layers with the one to send.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Base {
    /// The number of shared layers.
    pub layers: usize,
    /// The size of the whole image, as its engine lists it.
    pub bytes: u64,
}

/// What to do with a file of the archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Treatment {
    /// Pass it on.
    Send,
    /// Keep it in memory until the manifest has arrived.
    Hold,
    /// Leave it out of this read.
    Omit,
}

/// The selection of files for one node.
#[derive(Debug)]
pub struct Selection {
    /// The digests of the image's uncompressed layers, from the lowest.
    layers: Vec<String>,
    base: Base,
    /// The path of each layer, as far as it is known.
    paths: BTreeMap<String, String>,
    held_bytes: u64,
    omitted: BTreeSet<String>,
}

impl Selection {
    /// `paths` has the expected paths of layers. Returns `None` if the whole image, of `size` bytes, is cheaper to send.
    pub fn new(
        layers: Vec<String>,
        size: u64,
        base: Base,
        paths: BTreeMap<String, String>,
    ) -> Option<Self> {
        let selection = Self {
            layers,
            base,
            paths,
            held_bytes: 0,
            omitted: BTreeSet::new(),
        };
        let is_worth_two_reads = base.bytes >= size / 4;
        (base.layers > 0 && (selection.knows_shared_paths() || is_worth_two_reads))
            .then_some(selection)
    }

    /// Decides about a file in the first read.
    pub fn treat(&mut self, path: &str, size: u64) -> Treatment {
        let is_known = self.paths.values().any(|known| known == path);
        let treatment = if self.is_shared(path) {
            Treatment::Omit
        } else if is_known || self.knows_shared_paths() {
            Treatment::Send
        } else if size <= HELD_MAX_BYTES - self.held_bytes {
            self.held_bytes += size;
            Treatment::Hold
        } else if size / 2 <= self.base.bytes {
            // The listed size of an image lacks the headers of its layers' archives.
            Treatment::Omit
        } else {
            Treatment::Send
        };
        if treatment == Treatment::Omit {
            self.omitted.insert(path.to_owned());
        }
        treatment
    }

    /// Takes the paths of the layers from the archive's manifest, and returns the omitted files that the node needs.
    pub fn resolve(&mut self, manifest: Vec<String>) -> BTreeSet<String> {
        self.paths = match manifest.len() == self.layers.len() {
            true => self.layers.iter().cloned().zip(manifest).collect(),
            false => BTreeMap::new(),
        };
        let needed = self.omitted.iter().filter(|path| !self.is_shared(path));
        needed.cloned().collect()
    }

    /// Returns true if the file is a layer that the node has. An image can have the same layer again above those.
    pub fn is_shared(&self, path: &str) -> bool {
        let (shared, missing) = self.split();
        let is_it = |layer: &String| self.paths.get(layer).is_some_and(|it| it == path);
        shared.iter().any(is_it) && !missing.iter().any(is_it)
    }

    /// Returns the path of each layer, as far as it is known.
    pub fn paths(&self) -> &BTreeMap<String, String> {
        &self.paths
    }

    /// Returns the digests of the image's uncompressed layers.
    pub fn layers(&self) -> &[String] {
        &self.layers
    }

    fn knows_shared_paths(&self) -> bool {
        let (shared, _) = self.split();
        shared.iter().all(|layer| self.paths.contains_key(layer))
    }

    fn split(&self) -> (&[String], &[String]) {
        let shared = self.base.layers.min(self.layers.len());
        self.layers.split_at(shared)
    }
}

#[cfg(test)]
mod tests {
    use super::Treatment::{Hold, Omit, Send};
    use super::*;

    const MIB: u64 = 1 << 20;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// The path of a known layer is its name in upper case.
    fn selection(layers: &str, shared: usize, base_mib: u64, known: &str) -> Option<Selection> {
        let paths = words(known).into_iter();
        let paths = paths.map(|layer| (layer.clone(), layer.to_uppercase()));
        let base = Base {
            layers: shared,
            bytes: base_mib * MIB,
        };
        Selection::new(words(layers), 1000 * MIB, base, paths.collect())
    }

    #[test]
    fn layers_are_shared_only_up_to_the_first_difference() {
        for (other, expected) in [("", 0), ("x b c", 0), ("a x c", 1), ("a b c d", 3)] {
            assert_eq!(shared_count(&words("a b c"), &words(other)), expected);
        }
    }

    #[test]
    fn progress_changes_every_100_mb() {
        assert_eq!(describe_progress(&[]), None);
        assert_eq!(
            describe_progress(&[95 * MIB]).unwrap(),
            "copying the image to 1 node"
        );
        let two = describe_progress(&[150 * MIB, 70 * MIB]).unwrap();
        assert_eq!(two, "copying the image to 2 nodes, 200 MB sent");
    }

    #[test]
    fn a_small_base_is_used_only_if_that_needs_no_second_read() {
        assert!(selection("a b", 0, 900, "a b").is_none());
        assert!(selection("a b", 1, 10, "").is_none());
        assert!(selection("a b", 1, 10, "a").is_some());
        assert!(selection("a b", 1, 900, "").is_some());
    }

    #[test]
    fn known_layers_are_decided_at_once() {
        let mut selection = selection("a e b e", 2, 900, "a e").unwrap();
        let treatments = ["A", "E", "B", "config"].map(|path| selection.treat(path, MIB));
        assert_eq!(treatments, [Omit, Send, Send, Send]);
        assert!(selection.resolve(words("A E B E")).is_empty());
    }

    #[test]
    fn unknown_files_wait_for_the_manifest() {
        let mut selection = selection("a b c d e f", 2, 300, "").unwrap();
        let files = [
            ("A", 290),
            ("B", 2),
            ("C", 1),
            ("D", 2),
            ("E", 700),
            ("F", 1),
        ];
        let treatments = files.map(|(path, mib)| selection.treat(path, mib * MIB));
        assert_eq!(treatments, [Omit, Hold, Hold, Omit, Send, Hold]);
        assert_eq!(
            Vec::from_iter(selection.resolve(words("A B C D E F"))),
            ["D"]
        );
        assert!(selection.is_shared("B") && !selection.is_shared("C"));
    }

    #[test]
    fn the_manifest_overrides_what_was_expected() {
        for manifest in ["X A", "A", ""] {
            let mut selection = selection("a b", 1, 900, "a").unwrap();
            assert_eq!(selection.treat("A", MIB), Omit);
            assert_eq!(Vec::from_iter(selection.resolve(words(manifest))), ["A"]);
        }
    }
}
