//! The label that limits a container's Docker socket, and the record of the binds that a scoped socket replaces.
//!
//! Such a container mounts a path below [`HOST_PREFIX`] in place of the engine's socket. Clients see what they requested.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::extensions::{labels, values};
use crate::json::edit::Edit;
use crate::json::view::View;
use crate::protocol::error::ApiError;

/// The start of the host's directory that has a cluster's scoped sockets.
pub const HOST_PREFIX: &str = "/run/flotilla-sockets-";
/// Where a container mounts the directory of its socket.
pub const DIRECTORY: &str = "/.flotilla-socket";

/// A requested bind of the engine's socket. [`labels::SOCKET_BINDS`] has an array of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplacedBind {
    /// The path in the container.
    pub target: String,
    /// True if that path is a link into [`DIRECTORY`]. Otherwise the socket's file is mounted there.
    pub is_linked: bool,
    /// The entry's position in its list.
    index: usize,
    /// A string from `Binds`, or an object from `Mounts`.
    entry: Value,
}

impl ReplacedBind {
    /// Records the entry at this position of `Binds` or `Mounts`.
    pub fn new(index: usize, entry: View<'_>, target: String, is_linked: bool) -> Self {
        let entry = serde_json::from_str(entry.as_json()).unwrap_or_default();
        Self {
            target,
            is_linked,
            index,
            entry,
        }
    }

    /// Returns the record in a container's labels.
    pub fn all(all_labels: View<'_>) -> Vec<Self> {
        let record = all_labels.get(labels::SOCKET_BINDS).and_then(|it| it.str());
        record
            .and_then(|it| serde_json::from_str(&it).ok())
            .unwrap_or_default()
    }

    /// Returns the item of `Mounts` that an engine would show for it.
    fn mount_point(&self) -> String {
        let entry = self.entry.to_string();
        let entry = View::parse(entry.as_bytes()).ok();
        let field = |name| entry?.get_folded(name);
        let mode = self
            .entry
            .as_str()
            .and_then(|it| it.splitn(3, ':').nth(2))
            .unwrap_or_default();
        let is_read_only = mode.split(',').any(|it| it == "ro")
            || field("ReadOnly").and_then(|it| it.bool()) == Some(true);
        json!({
            "Type": "bind",
            "Source": entry.map(source),
            "Destination": self.target,
            "Mode": mode,
            "RW": !is_read_only,
            "Propagation": "rprivate",
        })
        .to_string()
    }
}

/// Rejects an unknown value of [`labels::SOCKET`]. Other labels pass.
pub fn check_label(label: &str, value: &str) -> Result<(), ApiError> {
    match label != labels::SOCKET || values::is_keyword(value, "discovery") {
        true => Ok(()),
        false => Err(ApiError::bad_parameter(format!(
            "invalid label {label}={value:.80}: the only value is discovery; without the label, the socket has the rights of the container's owner"
        ))),
    }
}

/// Returns an inspect response with the requested binds, if the container has a scoped socket.
pub(crate) fn restore_inspect(root: View<'_>, all_labels: View<'_>) -> Option<Vec<u8>> {
    let replaced = ReplacedBind::all(all_labels);
    replaced.first()?;
    let mut edit = Edit::new(root.as_json().as_bytes()).ok()?;
    restore_mount_points(&mut edit, &replaced);
    for (name, has_strings) in [("Binds", true), ("Mounts", false)] {
        let list = root.at(&["HostConfig", name]);
        let others = list
            .iter()
            .flat_map(View::elements)
            .filter(|it| !is_scoped(*it));
        let mut entries: Vec<_> = others.map(|it| it.as_json().to_owned()).collect();
        for bind in replaced
            .iter()
            .filter(|it| it.entry.is_string() == has_strings)
        {
            entries.insert(bind.index.min(entries.len()), bind.entry.to_string());
        }
        match (entries.is_empty(), has_strings) {
            (false, _) => edit.set(&["HostConfig", name], &format!("[{}]", entries.join(","))),
            (true, true) => edit.set(&["HostConfig", name], "null"),
            (true, false) => drop(edit.remove(&["HostConfig", name])),
        }
    }
    Some(edit.finish())
}

/// Shows the requested binds in a list item that has these labels.
pub(crate) fn restore_item<'a>(edit: &mut Edit<'a>, all_labels: View<'a>) {
    restore_mount_points(edit, &ReplacedBind::all(all_labels));
}

fn restore_mount_points(edit: &mut Edit<'_>, replaced: &[ReplacedBind]) {
    let mounts = edit.root().get("Mounts");
    for mount in mounts
        .iter()
        .flat_map(View::elements)
        .filter(|it| is_scoped(*it))
    {
        let destination = mount.text_of("Destination");
        let requested = replaced.iter().filter(|bind| match bind.is_linked {
            true => destination == DIRECTORY,
            false => destination == bind.target,
        });
        let requested: Vec<_> = requested.map(ReplacedBind::mount_point).collect();
        if !requested.is_empty() {
            edit.replace(mount, requested.join(","));
        }
    }
}

fn is_scoped(entry: View<'_>) -> bool {
    source(entry).starts_with(HOST_PREFIX)
}

/// Returns the host's path in an entry of `Binds` or `Mounts`.
fn source(entry: View<'_>) -> String {
    match entry.str() {
        Some(bind) => bind.split(':').next().unwrap_or_default().to_owned(),
        None => entry
            .get_folded("Source")
            .and_then(|it| it.str())
            .unwrap_or_default()
            .into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_discovery_is_a_value() {
        for (value, is_valid) in [
            ("discovery", true),
            (" Discovery ", true),
            ("", false),
            ("admin", false),
        ] {
            assert_eq!(
                check_label(labels::SOCKET, value).is_ok(),
                is_valid,
                "{value}"
            );
        }
        assert_eq!(check_label("other", "admin"), Ok(()));
    }
}
