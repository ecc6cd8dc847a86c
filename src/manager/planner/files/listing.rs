//! The container in which a node lists a volume's files with the switch's program.

use api_compat::extensions::internal_objects::{DISK_CHECK, SWITCH_NAME_PREFIX};
use api_compat::extensions::labels;
use flotilla_model::files::{Content, Entry, Manifest, Totals};
use flotilla_model::{ClusterId, Digest, ManagerId};
use flotilla_protocol::listing::{self, COMMAND, VOLUME};
use serde_json::{Value, json};

/// Downloading a smaller tree is faster than starting a container.
const MIN_TOTALS: Totals = Totals {
    files: 500,
    bytes: 4 << 20,
};

/// Returns true if a tree of this size is listed on its node.
pub fn is_worth_a_container(totals: Totals) -> bool {
    totals.files >= MIN_TOTALS.files || totals.bytes >= MIN_TOTALS.bytes
}

/// Returns the container's name. It is fixed, so a crash leaves at most one behind.
pub fn name(cluster: ClusterId, manager: ManagerId) -> String {
    format!(
        "{SWITCH_NAME_PREFIX}listing-{:.8}-{manager}",
        cluster.to_string()
    )
}

/// Returns the body for `POST /containers/create`. `directory` is the volume's path on the node.
pub fn create_body(cluster: ClusterId, image: &str, directory: &str, max: Totals) -> Value {
    json!({
        "Image": image,
        "Cmd": [COMMAND, max.files.to_string(), max.bytes.to_string()],
        // With the labels of a disk check, managers of every release hide it.
        "Labels": {labels::SWITCH: DISK_CHECK, labels::CLUSTER: cluster},
        "NetworkDisabled": true,
        "HostConfig": {
            "NetworkMode": "none",
            "CapDrop": ["ALL"],
            "CapAdd": ["DAC_OVERRIDE"],
            "SecurityOpt": ["no-new-privileges", "label=disable"],
            // Unlike a volume mount, this does not keep the volume in use if the container is left behind.
            "Mounts": [{"Type": "bind", "Source": directory, "Target": VOLUME, "ReadOnly": true}],
            "LogConfig": {"Type": "none"},
        },
    })
}

/// Reads the program's output. `None` means that no upload can have this content.
pub fn read(output: &[u8]) -> serde_json::Result<Option<Manifest>> {
    let convert = |entry: listing::Entry| Entry {
        path: entry.path,
        mode: entry.mode,
        owner: entry.owner,
        modified: 0,
        content: match entry.content {
            listing::Content::Directory => Content::Directory,
            listing::Content::File(size, digest) => Content::File(size, Digest::from_bytes(digest)),
            listing::Content::Symlink(target) => Content::Symlink(target),
        },
    };
    let entries: Option<Vec<listing::Entry>> = serde_json::from_slice(output)?;
    Ok(entries.and_then(|all| Vec::from_iter(all.into_iter().map(convert)).try_into().ok()))
}
