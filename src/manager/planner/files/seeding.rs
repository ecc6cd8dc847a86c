//! Decides whether the client's content is written into a volume.
//!
//! **Invariant**: once a container has added, changed or removed any file, only the client's [edits](super::edits) are written.
//! Merging two versions of a database file by file would corrupt it.

use std::collections::BTreeSet;

use flotilla_model::Digest;
use flotilla_model::files::{Content, Entry, Manifest, Totals};
use serde::{Deserialize, Serialize};

use super::edits::with_directories;

/// What the cluster last wrote into a volume. It is stored beside the content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Seed {
    /// A write began while no container was running, and may have been interrupted.
    Incomplete,
    /// A write has ended.
    Complete {
        /// The upload, if the content is exactly one.
        upload: Option<Digest>,
        /// See [`Manifest::contents`].
        contents: Digest,
        /// The size, which shows most writes without reading everything.
        totals: Totals,
    },
}

/// How to bring a volume to a new version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    /// The entries that are in place. If `None`, all content is removed first.
    pub kept: Option<Manifest>,
    /// The entries to take out first.
    pub removals: Vec<Entry>,
    /// An interrupted write may be repeated, because no container can write meanwhile. Otherwise the files are staged.
    pub is_repeatable: bool,
    /// The result.
    pub seed: Seed,
}

/// Returns the present files if they have the `contents` that the cluster wrote. The empty files that an engine has created at
/// `mount_points` do not count.
pub fn if_unwritten(
    present: Manifest,
    contents: Digest,
    mut mount_points: BTreeSet<String>,
) -> Option<Manifest> {
    if present.contents() == contents {
        return Some(present);
    }
    mount_points.retain(|path| {
        present
            .get(path)
            .is_some_and(|it| matches!(it.content, Content::File(0, _)))
    });
    let without = present.with(&mount_points, &[]).ok();
    without.filter(|it| it.contents() == contents)
}

impl Seed {
    fn of(manifest: &Manifest, upload: Option<Digest>) -> Self {
        Self::Complete {
            upload,
            contents: manifest.contents(),
            totals: manifest.totals(),
        }
    }
}

impl Update {
    /// Fills a volume that has no complete content.
    pub fn initial(wanted: &Manifest, upload: Option<Digest>) -> Self {
        Self {
            kept: None,
            removals: Vec::new(),
            is_repeatable: true,
            seed: Seed::of(wanted, upload),
        }
    }

    /// Returns the entries that are not in place, and their directories, whose times the write would otherwise change.
    pub fn entries_to_write<'a>(&self, wanted: &'a Manifest) -> Vec<&'a Entry> {
        let is_missing = |entry: &Entry| !self.kept.as_ref().is_some_and(|kept| kept.has(entry));
        let parent =
            |entry: &'a Entry| entry.path.rsplit_once('/').map_or("", |(parent, _)| parent);
        let parents: BTreeSet<_> = wanted
            .entries()
            .iter()
            .filter(|it| is_missing(it))
            .map(parent)
            .collect();
        let is_written = |entry: &&Entry| is_missing(entry) || parents.contains(&*entry.path);
        wanted.entries().iter().filter(is_written).collect()
    }

    /// Changes content that no container has written to. If a file was removed and no container runs, all content is rewritten.
    pub fn of_unwritten(
        present: Manifest,
        wanted: &Manifest,
        upload: Digest,
        is_running: bool,
    ) -> Self {
        let gone = present.missing_in(wanted);
        let files = gone.filter(|it| it.content != Content::Directory);
        let removals = with_directories(&present, wanted, files.map(|it| &*it.path));
        if !removals.is_empty() && !is_running {
            return Self::initial(wanted, Some(upload));
        }
        Self {
            kept: Some(present),
            removals,
            is_repeatable: !is_running,
            seed: Seed::of(wanted, Some(upload)),
        }
    }
}
