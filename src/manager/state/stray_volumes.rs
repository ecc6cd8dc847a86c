//! Tracks the volumes that an engine may have created for a create that was abandoned.
//!
//! An engine creates missing volumes before the container, keeps them if the create then fails, and may process a request
//! long after the manager gave up on it. So when a reservation ends without a container, each of its volumes is *watched* on
//! that node for a while. So are the volumes of an aborted move on its destination. A watched
//! volume that no other record accounts for is a *stray*.
//!
//! **Invariant**: a volume whose record includes the node is never a stray there.

use flotilla_model::{NodeId, Placement, VolumeLocation, VolumeSpec};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::command::NewVolume;
use crate::refusal::Change;
use crate::{Cluster, DeferredJob, SAFE_MOVES, superseded, volume_moves, volumes};

/// The period in which abandoned creates had reserved a volume on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeWatch {
    /// The time of the first reservation. An older volume was not created for any of them.
    pub reserved: Timestamp,
    /// The time at which the last create was abandoned.
    pub abandoned: Timestamp,
}

/// Returns the watched volumes of a node.
pub fn watched_volumes_on(
    cluster: &Cluster,
    node: NodeId,
) -> impl Iterator<Item = (&str, VolumeWatch)> {
    cluster
        .watched_volumes
        .range((node, String::new())..)
        .take_while(move |((on, _), _)| *on == node)
        .map(|((_, name), watch)| (name.as_str(), *watch))
}

/// Returns the watch of a volume on a node, if there is one.
pub fn volume_watch(cluster: &Cluster, node: NodeId, name: &str) -> Option<VolumeWatch> {
    cluster
        .watched_volumes
        .get(&(node, name.to_owned()))
        .copied()
}

/// Returns true if the node's volume of this name, should it have one, is a stray.
pub fn is_stray_volume(cluster: &Cluster, node: NodeId, name: &str) -> bool {
    if volume_watch(cluster, node, name).is_none() {
        return false;
    }
    let record = cluster.volume(name);
    let is_recorded = record.is_some_and(|it| it.location.nodes().any(|at| at == node));
    let removal = DeferredJob::RemoveVolume {
        name: name.to_owned(),
    };
    !is_recorded
        && !superseded::is_superseded_volume(cluster, node, name)
        && !cluster.deferred.contains(&(node, removal))
        && volume_moves::check_not_moving(cluster, name).is_ok()
}

/// Watches the volumes of a reservation that ends without a container. That includes those that exist: a late create
/// brings them back after a user has removed them.
pub(super) fn watch_volumes_of(cluster: &mut Cluster, placement: &Placement) {
    if placement.container.is_some() || cluster.feature_level() < SAFE_MOVES {
        return;
    }
    for name in &placement.volumes {
        watch(cluster, placement.node, name, placement.at);
    }
}

/// Watches a volume that a request since the time `reserved` may yet create on a node.
pub(super) fn watch(cluster: &mut Cluster, node: NodeId, name: &str, reserved: Timestamp) {
    let earlier = volume_watch(cluster, node, name);
    let watch = VolumeWatch {
        reserved: earlier.map_or(reserved, |earlier| earlier.reserved.min(reserved)),
        abandoned: cluster.now,
    };
    cluster
        .watched_volumes
        .insert((node, name.to_owned()), watch);
}

/// Ends a watch. A stray that is kept is superseded if its name belongs to a volume on another node. Otherwise it is
/// recorded with `spec`, so that the name is not bound elsewhere while nobody can list the node. The watch then goes on:
/// another late create may bring the volume back after a user has removed it.
pub(super) fn unwatch_volume(
    cluster: &mut Cluster,
    node: NodeId,
    name: String,
    kept: bool,
    spec: Option<VolumeSpec>,
) -> Change {
    let is_confirmed = spec.is_some();
    if kept && is_stray_volume(cluster, node, &name) {
        let record = cluster.volume(&name);
        match (record.map(|it| &it.location), spec) {
            (Some(VolumeLocation::On { .. }), _) => {
                cluster.superseded_volumes.insert((node, name.clone()));
            }
            (None | Some(VolumeLocation::Unbound), Some(spec)) => {
                let found = NewVolume {
                    spec,
                    is_created: true,
                };
                volumes::mount(cluster, None, &name, node, &[found]);
            }
            (None | Some(VolumeLocation::Unbound), None)
            | (Some(VolumeLocation::Shared { .. } | VolumeLocation::PerNode { .. }), _) => {}
        }
    }
    if !is_confirmed || is_stray_volume(cluster, node, &name) {
        cluster.watched_volumes.remove(&(node, name));
    }
    Change::Node(node)
}

/// Ends the watches of a node that leaves the cluster.
pub(super) fn unwatch_volumes_on(cluster: &mut Cluster, node: NodeId) {
    let watched = watched_volumes_on(cluster, node);
    let names: Vec<_> = watched.map(|(name, _)| name.to_owned()).collect();
    for name in names {
        cluster.watched_volumes.remove(&(node, name));
    }
}
