//! Cluster volumes. Each has one record, however many engines have a copy.
//!
//! **Invariant**: a volume's kind depends only on its spec, and never changes.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{NodeId, Protection, Realm, TeamName};

/// The label with which a user sets a volume's kind: `shared` or `per-node`.
pub const KIND_LABEL: &str = api_compat::extensions::labels::VOLUME;
/// The driver that every engine has.
pub const LOCAL_DRIVER: &str = "local";

/// File systems with the same content on every host that mounts them.
const NETWORK_FILE_SYSTEMS: [&str; 7] = ["nfs", "nfs4", "cifs", "smb3", "9p", "ceph", "glusterfs"];

/// A volume of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Unused.
    #[serde(skip_deserializing)]
    pub realm: Realm,
    /// The spec from which engines create it.
    pub spec: VolumeSpec,
    /// The reason why it has a record.
    pub origin: VolumeOrigin,
    /// The state of the volume on engines.
    #[serde(rename = "residence")]
    pub location: VolumeLocation,
    /// The time of its first record.
    pub created: Timestamp,
    /// Its backups and its standby copy.
    #[serde(default, skip_serializing_if = "Protection::is_empty")]
    pub protection: Protection,
    /// The team that owns it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<TeamName>,
}

/// The spec of a volume, as sent to an engine.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VolumeSpec {
    /// The name.
    pub name: String,
    /// The driver.
    pub driver: String,
    /// The driver's options. Missing and empty options are shown differently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<BTreeMap<String, String>>,
    /// The labels. Missing and empty labels are shown differently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels: Option<BTreeMap<String, String>>,
}

/// The number of nodes that have a volume, and whether they share its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeKind {
    /// On one node, which alone has its data.
    OneNode,
    /// The same data on every node: each engine creates it with the same options.
    Shared,
    /// One on each node, with data of its own.
    PerNode,
}

/// The reason why a volume has a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeOrigin {
    /// A user created it.
    #[serde(rename = "asked")]
    Requested,
    /// A managed container mounts it, or did.
    Mounted,
}

/// The state of a volume on engines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeLocation {
    /// On no node yet. The first container that mounts it decides the node.
    Unbound,
    /// On one node, or about to be created there.
    On {
        /// The node. All containers that mount the volume must run there.
        node: NodeId,
        /// True if the engine is known to have it.
        #[serde(rename = "made")]
        is_created: bool,
    },
    /// The same data on every node.
    Shared {
        /// The nodes that may have it.
        nodes: BTreeSet<NodeId>,
    },
    /// One volume on each node.
    PerNode {
        /// The nodes that may have one.
        nodes: BTreeSet<NodeId>,
    },
}

impl VolumeSpec {
    /// Returns the spec of a volume that a container mounts by name only.
    pub fn plain(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            driver: LOCAL_DRIVER.to_owned(),
            ..Self::default()
        }
    }

    /// Returns the volume's kind.
    pub fn kind(&self) -> VolumeKind {
        let given = |map: &Option<BTreeMap<String, String>>, key: &str| {
            map.as_ref().and_then(|map| map.get(key)).cloned()
        };
        match given(&self.labels, KIND_LABEL).as_deref() {
            Some("shared") => return VolumeKind::Shared,
            Some("per-node") => return VolumeKind::PerNode,
            Some(_) | None => {}
        }
        let file_system = given(&self.options, "type").unwrap_or_default();
        let file_system = file_system.to_ascii_lowercase();
        if self.driver == LOCAL_DRIVER && NETWORK_FILE_SYSTEMS.contains(&file_system.as_str()) {
            VolumeKind::Shared
        } else {
            VolumeKind::OneNode
        }
    }
}

impl VolumeLocation {
    /// Returns the state of a new volume of that kind.
    pub fn nowhere(kind: VolumeKind) -> Self {
        let nodes = BTreeSet::new();
        match kind {
            VolumeKind::OneNode => Self::Unbound,
            VolumeKind::Shared => Self::Shared { nodes },
            VolumeKind::PerNode => Self::PerNode { nodes },
        }
    }

    /// Returns the nodes that have it or may have it.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let (one, several) = match self {
            Self::Unbound => (None, None),
            Self::On { node, .. } => (Some(*node), None),
            Self::Shared { nodes } | Self::PerNode { nodes } => (None, Some(nodes)),
        };
        one.into_iter()
            .chain(several.into_iter().flatten().copied())
    }

    /// Returns the only node on which containers that mount it can run, if there is one.
    pub fn bound(&self) -> Option<NodeId> {
        match self {
            Self::On { node, .. } => Some(*node),
            Self::Unbound | Self::Shared { .. } | Self::PerNode { .. } => None,
        }
    }

    /// Adds a node that has the volume. `None` if the volume is bound to another node.
    pub fn with(&self, node: NodeId, is_created: bool) -> Option<Self> {
        Some(match self {
            Self::Unbound => Self::On { node, is_created },
            Self::On {
                node: bound,
                is_created: before,
            } => (*bound == node).then_some(Self::On {
                node,
                is_created: is_created || *before,
            })?,
            Self::Shared { nodes } => Self::Shared {
                nodes: joined(nodes, node),
            },
            Self::PerNode { nodes } => Self::PerNode {
                nodes: joined(nodes, node),
            },
        })
    }

    /// Removes the volume from a node.
    pub fn without(&self, node: NodeId) -> Self {
        let rest = |nodes: &BTreeSet<NodeId>| {
            nodes
                .iter()
                .copied()
                .filter(|other| *other != node)
                .collect()
        };
        match self {
            Self::On { node: bound, .. } if *bound == node => Self::Unbound,
            Self::Unbound | Self::On { .. } => self.clone(),
            Self::Shared { nodes } => Self::Shared { nodes: rest(nodes) },
            Self::PerNode { nodes } => Self::PerNode { nodes: rest(nodes) },
        }
    }
}

fn joined(nodes: &BTreeSet<NodeId>, node: NodeId) -> BTreeSet<NodeId> {
    nodes.iter().copied().chain([node]).collect()
}

/// Returns true if the name is one that engines give to anonymous volumes.
pub fn is_anonymous(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(driver: &str, options: &[(&str, &str)], labels: &[(&str, &str)], kind: VolumeKind) {
        let map = |pairs: &[(&str, &str)]| {
            let owned = pairs
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
            Some(owned.collect())
        };
        let spec = VolumeSpec {
            name: "data".to_owned(),
            driver: driver.to_owned(),
            options: map(options),
            labels: map(labels),
        };
        assert_eq!(spec.kind(), kind, "{spec:?}");
    }

    #[test]
    fn kind_depends_on_driver_options_and_labels() {
        use VolumeKind::{OneNode, PerNode, Shared};
        check("local", &[], &[], OneNode);
        check("local", &[("type", "tmpfs")], &[], OneNode);
        check("local", &[("type", "none"), ("o", "bind")], &[], OneNode);
        for file_system in [
            "nfs",
            "nfs4",
            "NFS",
            "cifs",
            "smb3",
            "9p",
            "ceph",
            "glusterfs",
        ] {
            check("local", &[("type", file_system)], &[], Shared);
        }
        // The options of other drivers are opaque.
        check("other", &[("type", "nfs")], &[], OneNode);
        check("other", &[], &[(KIND_LABEL, "shared")], Shared);
        check("local", &[], &[(KIND_LABEL, "per-node")], PerNode);
        check(
            "local",
            &[("type", "nfs")],
            &[(KIND_LABEL, "per-node")],
            PerNode,
        );
        check("local", &[], &[(KIND_LABEL, "else")], OneNode);
    }
}
