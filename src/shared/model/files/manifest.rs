//! Manifests: the list of the files, directories and symbolic links below a bound path.
//!
//! **Invariant**: every entry's parent is a directory of the same manifest, so unpacking never follows a link.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::{Digest, NodeId};

/// Linux's `PATH_MAX`.
const PATH_MAX_BYTES: usize = 4096;

/// A tree in depth-first order with sorted names, which is also the order of an engine's archives.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<Entry>")]
pub struct Manifest(Vec<Entry>);

/// A file, directory or symbolic link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Relative to the bound path; empty for that path itself.
    pub path: String,
    /// The permission bits.
    pub mode: u32,
    /// The user and group IDs.
    pub owner: (u32, u32),
    /// The modification time in Unix seconds. A new time alone is no change.
    pub modified: u64,
    /// The type and content.
    pub content: Content,
}

/// The type and content of an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    /// A directory.
    Directory,
    /// A regular file, with its size and SHA-256.
    File(u64, Digest),
    /// A symbolic link, with its target.
    Symlink(String),
}

/// The size of a tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// The number of files and links.
    pub files: u64,
    /// The sum of the files' sizes.
    pub bytes: u64,
}

/// The head of an upload. The data of the files that the base lacks follows it, in the manifest's order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The path on the client's machine.
    pub source: String,
    /// The upload that this one changes.
    pub base: Option<Digest>,
    /// The node that is likely to run the container.
    pub node: Option<NodeId>,
    /// The paths that only the base has.
    pub removed: BTreeSet<String>,
    /// The new and changed entries.
    pub changed: Vec<Entry>,
}

/// The entries do not form a tree.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid entry in the list of files: {0:?}")]
pub struct InvalidManifest(String);

impl TryFrom<Vec<Entry>> for Manifest {
    type Error = InvalidManifest;

    fn try_from(mut entries: Vec<Entry>) -> Result<Self, InvalidManifest> {
        entries.sort_by(|one, other| order(&one.path, &other.path));
        let mut directories = BTreeSet::new();
        let mut previous = None;
        for entry in &entries {
            let path = entry.path.as_str();
            let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
            let is_text =
                |text: &str| (1..PATH_MAX_BYTES).contains(&text.len()) && !text.contains('\0');
            let is_child = directories.contains(parent)
                && is_text(path)
                && !path.starts_with('/')
                && !matches!(name, "" | "." | "..");
            let is_valid = match &entry.content {
                Content::Symlink(target) => is_child && is_text(target),
                Content::Directory | Content::File(..) => is_child || path.is_empty(),
            };
            if !is_valid || previous.replace(path) == Some(path) {
                return Err(InvalidManifest(path.to_owned()));
            }
            if entry.content == Content::Directory {
                directories.insert(path);
            }
        }
        match entries.is_empty() {
            true => Err(InvalidManifest(String::new())),
            false => Ok(Self(entries)),
        }
    }
}

impl Manifest {
    /// Returns the entries, each directory before its content.
    pub fn entries(&self) -> &[Entry] {
        &self.0
    }

    /// Returns the entry with this path.
    pub fn get(&self, path: &str) -> Option<&Entry> {
        let index = self.0.binary_search_by(|entry| order(&entry.path, path));
        self.0.get(index.ok()?)
    }

    /// Returns true if the same path has the same content here.
    pub fn has_content(&self, entry: &Entry) -> bool {
        self.get(&entry.path)
            .is_some_and(|own| own.content == entry.content)
    }

    /// Returns true if an entry is new, has other content, or has gained or lost the permission to execute it. Other owners or modes
    /// may just mean another checkout.
    pub fn is_edited(&self, entry: &Entry) -> bool {
        self.get(&entry.path).is_none_or(|own| {
            own.content != entry.content || own.is_executable() != entry.is_executable()
        })
    }

    /// Returns true if the same path has the same content, mode and owner here.
    pub fn has(&self, entry: &Entry) -> bool {
        self.get(&entry.path).is_some_and(|own| {
            (&own.content, own.mode, own.owner) == (&entry.content, entry.mode, entry.owner)
        })
    }

    /// Returns the entries whose paths `other` lacks.
    pub fn missing_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Entry> {
        self.0
            .iter()
            .filter(|entry| other.get(&entry.path).is_none())
    }

    /// Returns the number and size of the files.
    pub fn totals(&self) -> Totals {
        Totals::of(&self.0)
    }

    /// Returns the ID of an upload of this tree. IDs are visible on nodes; without the cluster's salt, they do not help
    /// to guess a secret.
    pub fn id(&self, salt: Digest) -> Digest {
        let mut hasher = Hasher::default();
        hasher.field(salt.as_bytes());
        for entry in &self.0 {
            entry.hash(&mut hasher);
            for number in [entry.mode, entry.owner.0, entry.owner.1] {
                hasher.update(&number.to_be_bytes());
            }
        }
        hasher.finish()
    }

    /// Hashes only the files and links. Engines add mount points, and many entrypoints change owners and modes.
    pub fn contents(&self) -> Digest {
        let mut hasher = Hasher::default();
        for entry in self.0.iter().filter(|it| it.content != Content::Directory) {
            entry.hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Returns the [contents](Self::contents) that one path of this tree has as a tree of its own.
    pub fn contents_of(&self, path: &str) -> Digest {
        let part = self.0.iter().filter_map(|entry| {
            Some(Entry {
                path: super::paths::below(&entry.path, path)?.to_owned(),
                ..entry.clone()
            })
        });
        Self(part.collect()).contents()
    }

    /// Returns this tree without the `removed` paths, and with the `changed` entries.
    pub fn with(
        &self,
        removed: &BTreeSet<String>,
        changed: &[Entry],
    ) -> Result<Self, InvalidManifest> {
        let replaced: BTreeSet<_> = changed
            .iter()
            .map(|entry| &entry.path)
            .chain(removed)
            .collect();
        let kept = self
            .0
            .iter()
            .filter(|entry| !replaced.contains(&entry.path));
        kept.chain(changed).cloned().collect::<Vec<_>>().try_into()
    }
}

impl Entry {
    /// Returns true for a file that its owner may execute.
    pub fn is_executable(&self) -> bool {
        matches!(self.content, Content::File(..)) && self.mode & 0o100 != 0
    }

    /// Returns the size of a file, or 0.
    pub fn size(&self) -> u64 {
        match self.content {
            Content::File(size, _) => size,
            Content::Directory | Content::Symlink(_) => 0,
        }
    }

    fn hash(&self, hasher: &mut Hasher) {
        let (kind, content): (_, &[u8]) = match &self.content {
            Content::Directory => (b"d", b""),
            Content::File(_, digest) => (b"f", digest.as_bytes()),
            Content::Symlink(target) => (b"l", target.as_bytes()),
        };
        hasher.field(self.path.as_bytes());
        hasher.update(kind);
        hasher.field(content);
    }
}

impl Totals {
    /// Counts entries.
    pub fn of(entries: &[Entry]) -> Self {
        entries.iter().fold(Self::default(), Self::with)
    }

    /// Counts one more entry.
    #[must_use]
    pub fn with(self, entry: &Entry) -> Self {
        Self {
            files: self.files + u64::from(entry.content != Content::Directory),
            bytes: self.bytes.saturating_add(entry.size()),
        }
    }
}

fn order(one: &str, other: &str) -> Ordering {
    let key = |byte| if byte == b'/' { 0 } else { byte };
    one.bytes().map(key).cmp(other.bytes().map(key))
}

/// Computes a SHA-256.
pub struct Hasher(Context);

impl Default for Hasher {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Hasher {
    /// Hashes these bytes.
    pub fn of(bytes: impl AsRef<[u8]>) -> Digest {
        let mut hasher = Self::default();
        hasher.update(bytes.as_ref());
        hasher.finish()
    }

    /// Adds bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Adds bytes with their length, so that neighbouring fields stay distinct.
    pub fn field(&mut self, bytes: &[u8]) {
        self.update(&(bytes.len() as u64).to_be_bytes());
        self.update(bytes);
    }

    /// Returns the hash.
    pub fn finish(self) -> Digest {
        let bytes = self.0.finish().as_ref().try_into();
        Digest::from_bytes(bytes.expect("a SHA-256 has 32 bytes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `path=data` is a file, `path>target` a link, and anything else a directory.
    fn tree(entries: &[&str]) -> Result<Manifest, InvalidManifest> {
        let entry = |text: &&str| {
            let (path, content) = match (text.split_once('='), text.split_once('>')) {
                (Some((path, data)), _) => {
                    (path, Content::File(data.len() as u64, Hasher::of(data)))
                }
                (_, Some((path, target))) => (path, Content::Symlink(target.to_owned())),
                _ => (*text, Content::Directory),
            };
            Entry {
                path: path.to_owned(),
                mode: 0o644,
                owner: (0, 0),
                modified: 0,
                content,
            }
        };
        entries.iter().map(entry).collect::<Vec<_>>().try_into()
    }

    #[test]
    fn no_entry_leads_out_of_the_tree() {
        for entries in [
            &[][..],
            &[">/etc"],
            &["a=1"],
            &["=1", "a=1"],
            &["", ".."],
            &["", "/a=1"],
            &["", "a", "a/"],
            &["", "a\0=1"],
            &["", "a>/etc", "a/passwd=1"],
            &["", "a", "a>/etc", "a/passwd=1"],
        ] {
            assert!(tree(entries).is_err(), "{entries:?}");
        }
    }

    #[test]
    fn a_directory_is_followed_by_its_content() {
        let manifest = tree(&["a.b=1", "a/z>../..", "a", ""]).unwrap();
        let paths: Vec<_> = manifest.entries().iter().map(|it| &it.path).collect();
        assert_eq!(paths, ["", "a", "a/z", "a.b"]);
    }

    #[test]
    fn a_part_has_the_contents_of_its_own_tree() {
        let whole = tree(&["", "a", "a/b=1", "ab=2"]).unwrap();
        assert_eq!(
            whole.contents_of("a"),
            tree(&["", "b=1"]).unwrap().contents()
        );
        assert_eq!(whole.contents_of("ab"), tree(&["=2"]).unwrap().contents());
    }

    #[test]
    fn modes_change_the_id_but_not_the_contents_and_times_change_neither() {
        let before = tree(&["=1"]).unwrap();
        let salt = Hasher::of("salt");
        let same = |change: fn(&mut Entry)| {
            let mut after = before.clone();
            change(&mut after.0[0]);
            (
                after.id(salt) == before.id(salt),
                after.contents() == before.contents(),
            )
        };
        assert_eq!(same(|it| it.modified = 1), (true, true));
        assert_eq!(same(|it| it.mode = 0o755), (false, true));
        assert_eq!(
            same(|it| it.content = Content::File(1, Hasher::of("2"))),
            (false, false)
        );
        assert_ne!(before.id(salt), before.id(Hasher::of("other")));
    }
}
