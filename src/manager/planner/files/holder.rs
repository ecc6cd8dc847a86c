//! The *holder*: a container that mounts the volumes with a node's data, because an engine neither removes nor prunes a volume that is in
//! use. It runs, so that no prune of containers takes it first.

use std::collections::BTreeSet;

use api_compat::extensions::internal_objects::{DISK_CHECK, SWITCH_NAME_PREFIX};
use api_compat::extensions::labels;
use flotilla_model::files::Hasher;
use flotilla_model::{ClusterId, NodeId};
use flotilla_protocol::volume_files::HOLD;
use flotilla_state::{Cluster, uploads};
use serde_json::{Value, json};

/// Returns the volumes that a node's holder should mount.
pub fn volumes_on(cluster: &Cluster, node: NodeId) -> BTreeSet<String> {
    let own = uploads::data_volumes(cluster).filter(|it| it.primary() == Some(node));
    let files = uploads::written_files(cluster).filter(|(_, on, _)| *on == node);
    let names = own.map(|it| it.spec.name.as_str());
    let names = names.chain(files.map(|(volume, ..)| volume));
    names.map(str::to_owned).collect()
}

/// Returns true for the label of one of the cluster's holders.
pub fn is_label(cluster: ClusterId, label: &str) -> bool {
    label.starts_with(&label_prefix(cluster))
}

/// Returns a holder's label, which changes with its volumes and with the IDs of the images that have its program.
pub fn label<'a>(
    cluster: ClusterId,
    volumes: &'a BTreeSet<String>,
    images: impl Iterator<Item = &'a str>,
) -> String {
    let mut hasher = Hasher::default();
    for part in volumes.iter().map(String::as_str).chain(images) {
        hasher.field(part.as_bytes());
    }
    format!(
        "{}{:.16}",
        label_prefix(cluster),
        hasher.finish().to_string()
    )
}

fn label_prefix(cluster: ClusterId) -> String {
    format!("holder-{:.8}-", cluster.to_string())
}

/// Returns the name of the holder with this label.
pub fn name(label: &str) -> String {
    format!("{SWITCH_NAME_PREFIX}{label}")
}

/// Returns the body for `POST /containers/create`.
pub fn create_body(
    cluster: ClusterId,
    image: &str,
    label: &str,
    volumes: &BTreeSet<String>,
) -> Value {
    let binds = volumes.iter().map(|it| format!("{it}:/{it}:ro,nocopy"));
    json!({
        "Image": image,
        "Cmd": [HOLD],
        // With the labels of a disk check, managers of every release hide it.
        "Labels": {labels::SWITCH: DISK_CHECK, labels::CLUSTER: cluster, labels::HELPER: label},
        "NetworkDisabled": true,
        "StopSignal": "SIGKILL",
        "HostConfig": {
            "NetworkMode": "none",
            "CapDrop": ["ALL"],
            "SecurityOpt": ["no-new-privileges", "label=disable"],
            "ReadonlyRootfs": true,
            "Binds": Vec::from_iter(binds),
            "RestartPolicy": {"Name": "always"},
            "LogConfig": {"Type": "none"},
        },
    })
}
