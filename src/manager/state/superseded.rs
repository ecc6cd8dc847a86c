//! Commands for superseded containers and volumes: the cluster replaced or removed them while their node was down, and
//! the node brought them back.
//!
//! A tombstone identifies such a container until its engine has renamed it. A volume cannot be renamed, so the state
//! remembers it for as long as its node has it.
//!
//! **Invariant**: no volume is superseded on a node that its record includes.

use std::collections::BTreeSet;

use flotilla_model::{ContainerId, Name, NodeId, Placement, RequestId, VolumeLocation};

use crate::refusal::{Change, Refusal};
use crate::tombstones::{Cause, Tombstone};
use crate::{Cluster, nodes, placements, volume_moves};

/// Returns true if the node's volume of this name is superseded. Only a request that names the node resolves to it.
pub fn is_superseded_volume(cluster: &Cluster, node: NodeId, name: &str) -> bool {
    !cluster.superseded_volumes.is_empty()
        && cluster
            .superseded_volumes
            .contains(&(node, name.to_owned()))
}

/// Returns the superseded volumes of a node.
pub fn superseded_volumes_on(cluster: &Cluster, node: NodeId) -> impl Iterator<Item = &str> {
    cluster
        .superseded_volumes
        .range((node, String::new())..)
        .take_while(move |(on, _)| *on == node)
        .map(|(_, name)| name.as_str())
}

/// Returns true if any node has superseded volumes.
pub fn has_superseded_volumes(cluster: &Cluster) -> bool {
    !cluster.superseded_volumes.is_empty()
}

/// Stops managing a container despite its cluster labels. Its placement, if any, ends, which frees the name. Its
/// volumes are superseded too, unless other placements mount them.
pub(super) fn supersede(
    cluster: &mut Cluster,
    request: RequestId,
    container: ContainerId,
    node: NodeId,
    name: String,
) -> Result<Change, Refusal> {
    nodes::expect_node(cluster, node)?;
    let placement = cluster.placements.get(&request).cloned();
    if let Some(placement) = &placement {
        if placement.container != Some(container) {
            return Err(Refusal::ContainerTaken { container, request });
        }
        cluster.take(request);
        supersede_volumes_of(cluster, placement);
        placements::transfer_to_successor(cluster, placement);
    }
    let tombstone = Tombstone {
        request,
        node,
        container: Some(container),
        name,
        cause: Cause::Superseded,
        until: cluster.now,
        is_fenced: false,
    };
    cluster.tombstones.add(cluster.now, tombstone);
    Ok(Change::Removed {
        request,
        deferred: false,
    })
}

/// Deletes the tombstone of a superseded container, which its name now identifies. A user can rename it to have it
/// adopted again.
pub(super) fn forget_tombstone(cluster: &mut Cluster, request: RequestId) -> Change {
    let tombstone = cluster.tombstones.get(request);
    if tombstone.is_some_and(|tombstone| tombstone.cause == Cause::Superseded) {
        cluster.tombstones.remove(request);
    }
    Change::Removed {
        request,
        deferred: false,
    }
}

pub(super) fn supersede_volumes_of(cluster: &mut Cluster, placement: &Placement) {
    for name in &placement.volumes {
        // The record of a held volume stays until its data is located.
        let is_on_node = cluster.volume(name).is_some_and(|volume| {
            matches!(volume.location, VolumeLocation::On { node, .. } if node == placement.node)
                && volume.protection.hold.is_none()
        });
        let stays = volume_moves::check_not_moving(cluster, name).is_ok();
        if is_on_node && stays && cluster.volume_users(name) == 0 {
            cluster.take_volume(&Name::volume(name));
            cluster
                .superseded_volumes
                .insert((placement.node, name.clone()));
        }
    }
}

/// Marks a node's volumes as superseded, except those recorded on that node.
pub(super) fn supersede_volumes(
    cluster: &mut Cluster,
    node: NodeId,
    names: Vec<String>,
) -> Result<Change, Refusal> {
    nodes::expect_node(cluster, node)?;
    let recorded: BTreeSet<_> = cluster
        .volumes_on(node)
        .map(|v| v.spec.name.clone())
        .collect();
    let others = names.into_iter().filter(|name| !recorded.contains(name));
    cluster
        .superseded_volumes
        .extend(others.map(|name| (node, name)));
    Ok(Change::Node(node))
}

pub(super) fn forget_superseded_volumes_of(cluster: &mut Cluster, node: NodeId) {
    let all: Vec<_> = superseded_volumes_on(cluster, node)
        .map(str::to_owned)
        .collect();
    for name in all {
        forget_volume(cluster, node, &name);
    }
}

/// Forgets that a volume is superseded. All such changes must go through here, so that it no longer expires either.
pub(super) fn forget_volume(cluster: &mut Cluster, node: NodeId, name: &str) {
    let key = (node, name.to_owned());
    cluster.superseded_volumes.remove(&key);
    cluster.retained_volumes.remove(&key);
}
