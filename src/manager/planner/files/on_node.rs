//! The containers in which a node lists, copies or removes a volume's files with the switch's program.

use std::collections::BTreeSet;

use api_compat::extensions::internal_objects::{DISK_CHECK, SWITCH_NAME_PREFIX};
use api_compat::extensions::labels;
use flotilla_model::files::{Content, Entry, Manifest, Totals};
use flotilla_model::{ClusterId, Digest, ManagerId};
use flotilla_protocol::volume_files::{self as wire, BASE, COPY, LIST, REMOVE, VOLUME};
use serde_json::{Value, json};

/// Transferring a smaller tree is faster than starting a container.
const MIN_TOTALS: Totals = Totals {
    files: 500,
    bytes: 4 << 20,
};

/// Returns true if a tree of this size is listed or copied on its node.
pub fn is_worth_a_container(totals: Totals) -> bool {
    totals.files >= MIN_TOTALS.files || totals.bytes >= MIN_TOTALS.bytes
}

/// Returns the container's name, which a manager uses for one run at a time.
pub fn name(cluster: ClusterId, manager: ManagerId) -> String {
    format!(
        "{SWITCH_NAME_PREFIX}files-{:.8}-{manager}",
        cluster.to_string()
    )
}

/// A run of the program. The strings are the directories of volumes on the node.
#[derive(Debug, Clone, Copy)]
pub enum Run<'a> {
    /// Lists a volume, unless it exceeds the totals.
    List(&'a str, Totals),
    /// Copies files from the first volume to the second.
    Copy(&'a str, &'a str),
    /// Takes files out of a volume's content.
    Remove(&'a str),
}

/// Returns the body for `POST /containers/create`. With a helper's `label`, the container is removed if it is left behind.
pub fn create_body(cluster: ClusterId, image: &str, label: &str, run: Run<'_>) -> Value {
    // Unlike a volume mount, this does not keep the volume in use if the container is left behind.
    let bind = |source: &str, target: &str, is_read_only: bool| json!({"Type": "bind", "Source": source, "Target": target, "ReadOnly": is_read_only});
    let (command, mounts, capabilities) = match run {
        Run::List(volume, max) => (
            json!([LIST, max.files.to_string(), max.bytes.to_string()]),
            json!([bind(volume, VOLUME, true)]),
            json!(["DAC_OVERRIDE"]),
        ),
        Run::Copy(base, volume) => (
            json!([COPY]),
            json!([bind(base, BASE, true), bind(volume, VOLUME, false)]),
            json!(["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID"]),
        ),
        Run::Remove(volume) => (
            json!([REMOVE]),
            json!([bind(volume, VOLUME, false)]),
            json!(["DAC_OVERRIDE", "FOWNER"]),
        ),
    };
    json!({
        "Image": image,
        "Cmd": command,
        // With the labels of a disk check, managers of every release hide it.
        "Labels": {labels::SWITCH: DISK_CHECK, labels::CLUSTER: cluster, labels::HELPER: label},
        "NetworkDisabled": true,
        "HostConfig": {
            "NetworkMode": "none",
            "CapDrop": ["ALL"],
            "CapAdd": capabilities,
            "SecurityOpt": ["no-new-privileges", "label=disable"],
            "Mounts": mounts,
            "LogConfig": {"Type": "none"},
        },
    })
}

/// Reads the output of a listing. `None` means that no upload can have this content.
pub fn read_listing(output: &[u8]) -> serde_json::Result<Option<Manifest>> {
    let convert = |entry: wire::Entry| Entry {
        path: entry.path,
        mode: entry.mode,
        owner: entry.owner,
        modified: entry.modified,
        content: match entry.content {
            wire::Content::Directory => Content::Directory,
            wire::Content::File(size, digest) => Content::File(size, Digest::from_bytes(digest)),
            wire::Content::Symlink(target) => Content::Symlink(target),
        },
    };
    let entries: Option<Vec<wire::Entry>> = serde_json::from_slice(output)?;
    Ok(entries.and_then(|all| Vec::from_iter(all.into_iter().map(convert)).try_into().ok()))
}

/// Returns the part of `wanted` to look for on the node: its directories, and the files that are in `stored`. The client is
/// sending any others, and their data cannot be skipped.
pub fn copyable(wanted: &Manifest, stored: &Manifest) -> Option<Manifest> {
    let entries = wanted.entries().iter();
    let entries = entries.filter(|it| it.content == Content::Directory || stored.has_content(it));
    let copyable = Manifest::try_from(Vec::from_iter(entries.cloned())).ok();
    copyable.filter(|it| is_worth_a_container(it.totals()))
}

/// Returns the input of a copy or a removal.
pub fn input(entries: &[Entry]) -> serde_json::Result<Vec<u8>> {
    let convert = |entry: &Entry| wire::Entry {
        path: entry.path.clone(),
        mode: entry.mode,
        owner: entry.owner,
        modified: entry.modified,
        content: match &entry.content {
            Content::Directory => wire::Content::Directory,
            Content::File(size, digest) => wire::Content::File(*size, *digest.as_bytes()),
            Content::Symlink(target) => wire::Content::Symlink(target.clone()),
        },
    };
    serde_json::to_vec(&Vec::from_iter(entries.iter().map(convert)))
}

/// Reads the output of a copy, and returns the entries that are in place, if any.
pub fn read_copy(copyable: &Manifest, output: &[u8]) -> serde_json::Result<Option<Manifest>> {
    let missing: BTreeSet<String> = serde_json::from_slice(output)?;
    Ok(copyable.with(&missing, &[]).ok())
}
