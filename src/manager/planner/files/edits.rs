//! Decides about a client's edits to a directory that containers have written to.
//!
//! A merge compares three versions of each file: the *base*, which the cluster last wrote, the client's, and the node's.
//!
//! **Invariant**: nothing that a container has added, changed or removed is undone.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::extensions::labels;
use api_compat::extensions::local_edits::LocalEdits;
use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::{PushConflict, PushResult};
use flotilla_model::files::{Check, Content, Edits, Entry, FileMount, Manifest, list_paths};
use flotilla_model::inventory::Container;
use flotilla_state::Cluster;

/// The reason for the conflict of a file that the client has removed.
const CHANGED_AND_REMOVED: &str = "you have removed it, and a container has changed it";

/// What a push does if there are conflicts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PushMode {
    /// It never writes.
    DryRun,
    /// It writes the other edits.
    Partial,
    /// It writes nothing.
    Whole,
    /// Like [`Self::Whole`], but a file that a later release has added is no conflict if a container has changed it.
    Restore,
}

/// What a node has at a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// Nothing.
    Missing,
    /// A file, directory or link.
    Entry(Entry),
    /// Something that matches neither the base nor the client's version, such as a pipe or a much larger file.
    Other,
}

/// The outcome of a merge.
#[derive(Debug, Default)]
pub struct Merge {
    /// The entries to write, in the order of the client's manifest.
    pub writes: Vec<Entry>,
    /// The entries to take out first, in the order of the base.
    pub removals: Vec<Entry>,
    /// The base for the next merge. `None` if it stays as it is.
    pub base: Option<Manifest>,
    /// What the client is told.
    pub result: PushResult,
}

/// Returns what to do with the edits for a container with this value of the label. Stored containers may have any value.
pub fn handling(label: Option<&str>) -> LocalEdits {
    label
        .and_then(|text| LocalEdits::parse(text).ok())
        .unwrap_or(LocalEdits::Apply)
}

/// Returns true if a change on the client may concern a mount.
pub fn follows(mount: &FileMount) -> bool {
    mount.follows_edits || mount.is_written
}

/// Returns the checks that show whether a client may have edits to a container's mount. After a push, its files may differ from
/// the volume's although they are those with which the container was created.
pub fn checks(cluster: &Cluster, container: &Container, mount: &FileMount) -> Vec<Check> {
    let created = container
        .request
        .and_then(|request| Some(cluster.placement(request)?.at));
    let pushed = cluster
        .last_push(&mount.volume)
        .filter(|(at, _)| Some(*at) >= created);
    let pushed = pushed.map(|(_, version)| Check {
        version: Some(version),
        ..mount.check()
    });
    [mount.check()].into_iter().chain(pushed).collect()
}

/// Returns true if a client has edits. Fails if it cannot tell.
pub fn are_pending(mount: &FileMount, edits: &Edits) -> Result<bool, ApiError> {
    match &edits.error {
        Some(error) => Err(ApiError::conflict(format!(
            "cannot tell whether {} has local edits: {error:.500}. Correct that, or set the label {} to `ignore` to keep the \
             node's files",
            mount.origin.path,
            labels::LOCAL_EDITS
        ))),
        None => Ok(edits.count > 0),
    }
}

/// Fails if a push has conflicts.
pub fn check_conflicts(mount: &FileMount, result: &PushResult) -> Result<(), ApiError> {
    if result.conflicts.is_empty() {
        return Ok(());
    }
    // Only the name of the volume finds the data from any directory.
    let path = &mount.origin.path;
    let paths = Vec::from_iter(result.conflicts.iter().map(|it| it.path.clone()));
    Err(ApiError::conflict(format!(
        "no local edit was applied, because these conflict with the node's files: {}. Set the label {} to `ignore` \
         to keep the node's files, or to `push` to apply only the other edits. `flotilla files push --dry-run {} {path}` shows \
         each conflict",
        list_paths(path, &paths, paths.len()),
        labels::LOCAL_EDITS,
        mount.volume
    )))
}

/// Returns the error for edits in a path whose data the request does not let the client upload.
pub fn out_of_reach(mount: &FileMount) -> ApiError {
    ApiError::conflict(format!(
        "{} has local edits that this command cannot apply: run `flotilla files push {} {}` first, or set the label {} to \
         `ignore` to keep the node's files",
        mount.source,
        mount.volume,
        mount.origin.source,
        labels::LOCAL_EDITS
    ))
}

/// Returns the error for a restart with edits to a copy, which other containers and revisions may share.
pub fn needs_new_container(mount: &FileMount) -> ApiError {
    ApiError::conflict(format!(
        "{} has local edits, which only a new container gets, so nothing was restarted: run `docker compose up -d`, or create \
         the container again. To keep its files, stop and start it",
        mount.origin.path
    ))
}

/// Returns the warning about the conflicts of a container that gets all other edits.
pub fn conflict_warning(mount: &FileMount, result: PushResult) -> Option<String> {
    let path = &mount.origin.path;
    let volume = &mount.volume;
    let conflicts = Vec::from_iter(result.conflicts.into_iter().map(|conflict| conflict.path));
    (!conflicts.is_empty()).then(|| {
        format!(
            "these local edits were not deployed: {}. `flotilla files push --dry-run {volume} {path}` shows why",
            list_paths(path, &conflicts, conflicts.len())
        )
    })
}

/// Returns the paths that [`merge`] needs from the node: the edited ones and their directories, each of which comes first.
pub fn paths_to_read<'a>(base: &'a Manifest, wanted: &'a Manifest) -> BTreeSet<&'a str> {
    let edited = changed(base, wanted).chain(base.missing_in(wanted));
    edited
        .flat_map(|entry| ancestors(&entry.path).chain([&*entry.path]))
        .collect()
}

/// Returns the directories above a path, from the top.
pub fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    let inner = path.match_indices('/').map(|(at, _)| &path[..at]);
    (!path.is_empty()).then_some("").into_iter().chain(inner)
}

/// Decides about each edit. `found` need not have the paths below something that is no directory.
pub fn merge(base: &Manifest, wanted: &Manifest, mut found: BTreeMap<String, Found>) -> Merge {
    let mut merge = Merge::default();
    let mut settled = Vec::new();
    for entry in changed(base, wanted) {
        let present = found.get(&entry.path).unwrap_or(&Found::Missing);
        let is_reachable =
            ancestors(&entry.path).all(|above| found.get(above).is_some_and(Found::is_directory));
        let decision = if is_reachable {
            decide(base.get(&entry.path), entry, present)
        } else {
            Err("a container has removed or replaced its directory")
        };
        match decision {
            Ok(write) => {
                settled.push(entry.clone());
                found.insert(entry.path.clone(), Found::Entry(entry.clone()));
                merge.writes.extend(write);
            }
            Err(reason) => merge.add_conflict(entry, reason),
        }
    }
    let mut removed = BTreeSet::new();
    for entry in base.missing_in(wanted) {
        match found.get(&entry.path) {
            None | Some(Found::Missing) => drop(removed.insert(entry.path.clone())),
            Some(_) if entry.content == Content::Directory => {}
            Some(present) if present.has(&entry.content) => {
                removed.insert(entry.path.clone());
                merge.result.removed.push(entry.path.clone());
            }
            Some(_) => merge.add_conflict(entry, CHANGED_AND_REMOVED),
        }
    }
    let files = merge.result.removed.iter().map(String::as_str);
    merge.removals = with_directories(base, wanted, files);
    let files = merge
        .writes
        .iter()
        .filter(|entry| entry.content != Content::Directory);
    merge.result.updated = files.map(|entry| entry.path.clone()).collect();
    merge.base = base
        .with(&removed, &settled)
        .ok()
        .filter(|next| next != base);
    merge
}

/// Returns the entries of these files in `present`, and of their directories that `wanted` lacks. Any other directory that it lacks
/// may be a mount point.
pub(super) fn with_directories<'a>(
    present: &Manifest,
    wanted: &Manifest,
    files: impl Iterator<Item = &'a str>,
) -> Vec<Entry> {
    let paths = BTreeSet::from_iter(files.flat_map(|it| ancestors(it).chain([it])));
    let gone = present.missing_in(wanted);
    gone.filter(|it| paths.contains(&*it.path))
        .cloned()
        .collect()
}

impl PushMode {
    /// Returns true if a merge with this result is written.
    pub fn writes(self, result: &PushResult) -> bool {
        match self {
            Self::DryRun => false,
            Self::Partial => true,
            Self::Whole => result.conflicts.is_empty(),
            Self::Restore => result
                .conflicts
                .iter()
                .all(|it| it.reason == CHANGED_AND_REMOVED),
        }
    }
}

impl Found {
    /// Returns true for a directory.
    pub fn is_directory(&self) -> bool {
        self.has(&Content::Directory)
    }

    /// Returns true if the node has this content.
    pub fn has(&self, content: &Content) -> bool {
        matches!(self, Self::Entry(entry) if entry.content == *content)
    }
}

impl Merge {
    fn add_conflict(&mut self, entry: &Entry, reason: &str) {
        self.result.conflicts.push(PushConflict {
            path: entry.path.clone(),
            reason: reason.to_owned(),
        });
    }
}

/// Returns the entries that the client has added or changed.
fn changed<'a>(base: &'a Manifest, wanted: &'a Manifest) -> impl Iterator<Item = &'a Entry> {
    wanted
        .entries()
        .iter()
        .filter(|entry| base.is_edited(entry))
}

/// Returns the entry to write, `None` if the node has it already, or the conflict.
fn decide(
    base: Option<&Entry>,
    wanted: &Entry,
    present: &Found,
) -> Result<Option<Entry>, &'static str> {
    match (base, present) {
        (Some(base), Found::Entry(present))
            if present.content == wanted.content
                && [base, present]
                    .iter()
                    .all(|other| other.is_executable() != wanted.is_executable()) =>
        {
            Ok(Some(Entry {
                owner: present.owner,
                ..wanted.clone()
            }))
        }
        _ if present.has(&wanted.content) => Ok(None),
        (None, Found::Missing) => Ok(Some(wanted.clone())),
        (None, _) => Err("the node has another version of it"),
        (Some(_), Found::Missing) => Err("a container has removed it"),
        _ if present.is_directory() => Err("it is a directory on the node"),
        // Many entrypoints change owners and modes.
        (Some(base), Found::Entry(present)) if present.content == base.content => Ok(Some(Entry {
            owner: present.owner,
            mode: if wanted.mode == base.mode {
                present.mode
            } else {
                wanted.mode
            },
            ..wanted.clone()
        })),
        (Some(_), _) => Err("a container has changed it"),
    }
}

#[cfg(test)]
mod tests {
    use flotilla_model::files::Hasher;

    use super::*;

    /// Reads `directory`, `file=text` and `link>target`.
    fn tree(text: &str) -> Manifest {
        let entry = |word: &str| {
            let (path, content) = match (word.split_once('='), word.split_once('>')) {
                (Some((path, text)), _) => (path, Content::File(1, Hasher::of(text))),
                (_, Some((path, target))) => (path, Content::Symlink(target.to_owned())),
                _ => (word, Content::Directory),
            };
            Entry {
                path: path.to_owned(),
                mode: 0o644,
                owner: (0, 0),
                modified: 0,
                content,
            }
        };
        let entries: Vec<_> = text.split_whitespace().chain([""]).map(entry).collect();
        entries.try_into().expect("a tree")
    }

    #[test]
    fn only_files_that_no_container_changed_are_written() {
        for (base, client, node, updated, conflicts, next) in [
            ("a=1", "a=2", "a=1 cache=1", "a", "", "a=2"),
            ("a=1 b=1", "a=2 b=2", "a=3 b=1", "b", "a", "a=1 b=2"),
            ("a=1", "a=1", "a=3", "", "", "a=1"),
            ("a=1", "a=2", "a=2", "", "", "a=2"),
            ("a=1", "a=2", "", "", "a", "a=1"),
            ("", "d d/a=1", "", "d/a", "", "d d/a=1"),
            ("", "a=1", "a=2", "", "a", ""),
            ("d", "d d/a=1", "d>/etc", "", "d/a", "d"),
            ("d", "d d/a=1", "", "", "d/a", "d"),
            ("d", "d=1", "d d/data=1", "", "d", "d"),
            ("a=1", "a a/b=1", "a=1", "a/b", "", "a a/b=1"),
            ("a=1 b=1", "", "a=2", "", "a", "a=1"),
        ] {
            let case = format!("{base} | {client} | {node}");
            let [base, client, node, next] = [base, client, node, next].map(tree);
            let find = |path: &str| {
                (
                    path.to_owned(),
                    node.get(path).cloned().map_or(Found::Missing, Found::Entry),
                )
            };
            let merged = merge(
                &base,
                &client,
                paths_to_read(&base, &client)
                    .into_iter()
                    .map(find)
                    .collect(),
            );
            let refused = Vec::from_iter(
                merged
                    .result
                    .conflicts
                    .iter()
                    .map(|conflict| &*conflict.path),
            );
            assert_eq!(merged.result.updated.join(" "), updated, "{case}");
            assert_eq!(refused.join(" "), conflicts, "{case}");
            assert_eq!(merged.base.unwrap_or(base), next, "{case}");
        }
    }

    #[test]
    fn an_unchanged_file_is_removed_with_its_directory() {
        let base = tree("d d/a=1 empty kept kept/b=1");
        let found = base.entries().iter();
        let found = found.map(|it| (it.path.clone(), Found::Entry(it.clone())));
        let merged = merge(&base, &tree("kept"), found.collect());
        let removals = Vec::from_iter(merged.removals.iter().map(|it| &*it.path));
        assert_eq!(removals, ["d", "d/a", "kept/b"]);
        assert_eq!(merged.result.removed, ["d/a", "kept/b"]);
        assert_eq!(merged.base, Some(tree("d empty kept")));
    }

    #[test]
    fn one_conflict_keeps_all_edits_out() {
        use PushMode::{DryRun, Partial, Restore, Whole};
        let base = tree("a=1 b=1");
        for (client, node, expected) in [
            ("a=2 b=1", "a=1 b=3 cache=1", &[Partial, Whole, Restore][..]),
            ("a=2 b=2", "a=1 b=3", &[Partial][..]),
            ("a=2", "a=1 b=1", &[Partial, Whole, Restore][..]),
            ("a=2", "a=1 b=3", &[Partial, Restore][..]),
        ] {
            let on_node = tree(node);
            let found = on_node
                .entries()
                .iter()
                .map(|it| (it.path.clone(), Found::Entry(it.clone())));
            let result = merge(&base, &tree(client), found.collect()).result;
            let writing = [DryRun, Partial, Whole, Restore]
                .into_iter()
                .filter(|it| it.writes(&result));
            assert_eq!(Vec::from_iter(writing), expected, "{client} | {node}");
        }
    }

    #[test]
    fn edits_are_applied_unless_the_label_has_a_current_value() {
        for (label, expected) in [
            (None, LocalEdits::Apply),
            (Some("warn"), LocalEdits::Apply),
            (Some("push"), LocalEdits::Push),
            (Some("ignore"), LocalEdits::Ignore),
        ] {
            assert_eq!(handling(label), expected, "{label:?}");
        }
    }

    #[test]
    fn a_list_reveals_no_new_names() {
        let base = tree("a=1 b=1 c=1");
        let client = tree("a=2 c=1 new=1");
        let edits = Edits::between(&base, &client, false);
        assert_eq!(
            list_paths("./jobs", &edits.paths, edits.count),
            "./jobs/a, ./jobs/b and 1 more"
        );
        assert_eq!(
            Edits::between(&base, &client, true).paths,
            ["a", "new", "b"]
        );
    }
}
