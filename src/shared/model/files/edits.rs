//! A client's edits since its files were last written into a volume.

use serde::{Deserialize, Serialize};

use super::{Content, Manifest, Version};

/// The number of paths in a report or a warning.
const MAX_PATHS: usize = 20;
/// Keeps a report within the size limit of headers.
const MAX_PATH_BYTES: usize = 2000;

/// A summary of the edits below one bound path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edits {
    /// The number of files that were added, changed or removed.
    pub count: usize,
    /// Some of them.
    pub paths: Vec<String>,
    /// The state of the client's files. It was not uploaded.
    pub version: Option<Version>,
    /// Why the client's files could not be compared.
    pub error: Option<String>,
}

impl Edits {
    /// Compares the contents of two trees. Without `names_additions`, the summary has no path that `base` lacks.
    pub fn between(base: &Manifest, edited: &Manifest, names_additions: bool) -> Self {
        let changed = edited
            .entries()
            .iter()
            .filter(|entry| base.is_edited(entry));
        let all = changed
            .chain(base.missing_in(edited))
            .filter(|entry| entry.content != Content::Directory);
        let mut edits = Self::default();
        let mut bytes = 0;
        for entry in all {
            edits.count += 1;
            if edits.paths.len() < MAX_PATHS
                && bytes < MAX_PATH_BYTES
                && (names_additions || base.get(&entry.path).is_some())
            {
                bytes += entry.path.len();
                edits.paths.push(entry.path.clone());
            }
        }
        edits
    }
}

/// Lists the first of `count` paths below `root`, for a message.
pub fn list_paths(root: &str, paths: &[String], count: usize) -> String {
    let shown = paths
        .iter()
        .take(MAX_PATHS)
        .map(|path| super::paths::join(root, path).replace(char::is_control, "?"));
    let shown: Vec<_> = shown.collect();
    match count.saturating_sub(shown.len()) {
        0 => shown.join(", "),
        rest => format!("{} and {rest} more", shown.join(", ")),
    }
}
