//! Cancels the move of containers whose lost node has returned.
//!
//! A replacement carries its [`Original`] until the move is confirmed. The leader confirms a move before it starts or changes a
//! replacement, and before it stops an original. The order of the log decides between a confirmation and a cancellation.
//!
//! **Invariant**: containers that moved together are confirmed together, and restored together.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_model::{Name, NodeId, Original, Placement, RequestId, Volume, VolumeLocation};

use crate::moves::MAX_PAST_IDS;
use crate::ports::is_held;
use crate::refusal::{Change, Refusal};
use crate::tombstones::Cause;
use crate::{Cluster, DeferredJob, deferred, networks, placements, superseded, volume_moves};

/// Returns the replacement of the container that `request` had, as long as that move can be cancelled.
pub fn unconfirmed_replacement(cluster: &Cluster, request: RequestId) -> Option<&Arc<Placement>> {
    let tombstone = cluster.tombstone(request)?;
    let replacement = cluster.replacement_of(tombstone.container?)?;
    let is_match = replacement.original.as_ref()?.placement.request == request;
    (is_match && tombstone.cause == Cause::RemovalDeferred).then_some(replacement)
}

/// Returns the unconfirmed replacements that moved together with this one, including itself.
pub fn moved_together<'a>(
    cluster: &'a Cluster,
    replacement: &Placement,
) -> impl Iterator<Item = &'a Arc<Placement>> + use<'a> {
    let group = |one: &Placement| one.original.as_ref().map(|original| original.group);
    let wanted = group(replacement);
    let on_node = cluster.placements_on(replacement.node);
    on_node.filter(move |one| wanted.is_some() && group(one) == wanted)
}

/// Returns true if the cluster would accept the cancellation of the move that ended `request`.
pub fn can_cancel_move(cluster: &Cluster, request: RequestId) -> bool {
    try_cancel_move(&mut cluster.clone(), request).is_ok()
}

/// What a cancellation would restore of a placement that is about to leave its lost node. `None` if the container is
/// exclusive, or if a client's change of it is unfinished.
pub(super) fn original_of(
    cluster: &Cluster,
    placement: &Placement,
    group: RequestId,
    group_size: usize,
) -> Option<Original> {
    if placement.container.is_none()
        || placement.renaming.is_some()
        || placement.if_lost.exclusive.is_some()
        || !deferred::disconnects_of(cluster, placement).is_empty()
    {
        return None;
    }
    let names = placement.volumes.iter();
    let volumes = names.filter_map(|name| cluster.volume(name));
    let local = volumes.filter(|volume| volume.location.bound().is_some());
    Some(Original {
        placement: placement.clone(),
        volumes: local.map(|volume| Volume::clone(volume)).collect(),
        group,
        group_size,
    })
}

/// Makes the move of a replacement and its group final.
pub(super) fn confirm_move(cluster: &mut Cluster, request: RequestId) -> Result<Change, Refusal> {
    let replacement = placements::expect_placement(cluster, request)?;
    let members: Vec<_> = moved_together(cluster, replacement).cloned().collect();
    for member in members {
        cluster.put(Placement {
            original: None,
            ..Placement::clone(&member)
        });
    }
    Ok(Change::Placement(request))
}

/// Restores the placement of `request` and those that moved with it, and ends their replacements.
pub(super) fn cancel_move(cluster: &mut Cluster, request: RequestId) -> Result<Change, Refusal> {
    if cluster.placement(request).is_none() {
        let mut cancelled = cluster.clone();
        try_cancel_move(&mut cancelled, request)?;
        *cluster = cancelled;
    }
    Ok(Change::Placement(request))
}

fn try_cancel_move(cluster: &mut Cluster, request: RequestId) -> Result<(), Refusal> {
    let is_final = || Refusal::MoveIsFinal { request };
    let replacement = unconfirmed_replacement(cluster, request).ok_or_else(is_final)?;
    let to = replacement.node;
    let members: Vec<_> = moved_together(cluster, replacement).cloned().collect();
    let mut pairs = Vec::new();
    for member in &members {
        let original = member.original.as_deref().ok_or_else(is_final)?;
        let is_pending = unconfirmed_replacement(cluster, original.placement.request).is_some();
        // A node that is ready may have given the resources to other containers.
        if !is_pending
            || original.group_size != members.len()
            || cluster.is_ready(original.placement.node)
            || is_changed(member, &original.placement)
        {
            return Err(is_final());
        }
        pairs.push((member, original));
    }
    let mut volumes = BTreeMap::new();
    for (member, original) in &pairs {
        for volume in &original.volumes {
            let entry = volumes.entry(&volume.spec.name).or_insert((volume, false));
            entry.1 |= member.container.is_some();
        }
    }
    for member in &members {
        end_replacement(cluster, member);
    }
    for (volume, is_created) in volumes.into_values() {
        if !restore_volume(cluster, volume, to, is_created) {
            return Err(is_final());
        }
    }
    for (member, original) in pairs {
        check_restorable(cluster, &original.placement)?;
        restore_original(cluster, &original.placement, member);
    }
    Ok(())
}

fn end_replacement(cluster: &mut Cluster, replacement: &Placement) {
    let request = replacement.request;
    if replacement.container.is_some() {
        placements::end(cluster, request, Cause::RemovalDeferred);
        deferred::defer(
            cluster,
            replacement.node,
            DeferredJob::RemoveContainer { request },
        );
    } else {
        placements::end(cluster, request, Cause::Released);
    }
}

/// Restores the record of a volume that was left behind. `is_created` is true if a replacement has created an empty one on
/// node `to`. Returns false if a user has removed the old volume or used the new one.
fn restore_volume(cluster: &mut Cluster, volume: &Volume, to: NodeId, is_created: bool) -> bool {
    let name = &volume.spec.name;
    let from = volume.location.bound();
    let new = cluster.volume(name).map(|new| &new.location);
    let exists = matches!(
        new,
        Some(VolumeLocation::On {
            is_created: true,
            ..
        })
    );
    if !from.is_some_and(|from| superseded::is_superseded_volume(cluster, from, name))
        || exists != is_created
        || cluster.volume_users(name) > 0
        || volume_moves::check_not_moving(cluster, name).is_err()
    {
        return false;
    }
    cluster.take_volume(&Name::volume(name));
    cluster.put_volume(volume.clone());
    if is_created {
        let name = name.clone();
        deferred::defer(cluster, to, DeferredJob::RemoveVolume { name });
    }
    true
}

/// Returns an error if a name, port, network or volume of the original is no longer available on its node.
fn check_restorable(cluster: &Cluster, original: &Placement) -> Result<(), Refusal> {
    let request = original.request;
    let node = original.node;
    placements::check_name_free(cluster, &original.name)?;
    placements::check_chosen_unique(cluster, request, &original.ports)?;
    let ports = original.ports.iter();
    let held = ports.filter(|claim| is_held(claim, original.holds_resources));
    placements::check_ports_free(cluster, node, request, held)?;
    for network in &original.networks {
        networks::check_joinable(cluster, *network, node)?;
    }
    let is_on_node = |name: &String| {
        let volume = cluster.volume(name);
        volume.is_some_and(|volume| volume.location.nodes().any(|at| at == node))
    };
    match original.volumes.iter().all(is_on_node) {
        true => Ok(()),
        false => Err(Refusal::MoveIsFinal { request }),
    }
}

fn restore_original(cluster: &mut Cluster, original: &Placement, replacement: &Placement) {
    let request = original.request;
    let node = original.node;
    cluster.tombstones.remove(request);
    cluster
        .deferred
        .remove(&(node, DeferredJob::RemoveContainer { request }));
    cluster.replaced.remove(&(node, request));
    for network in &original.networks {
        networks::bind_network(cluster, *network, node);
    }
    // A client that has seen the replacement's ID finds the original by it.
    let mut past = replacement.past.clone();
    past.retain(|id| Some(*id) != original.container);
    past.extend(replacement.container);
    let too_many = past.len().saturating_sub(MAX_PAST_IDS);
    past.drain(..too_many);
    cluster
        .released
        .retain(|blob| Some(*blob) != original.create_spec_id);
    cluster.put(Placement {
        past,
        successor: None,
        deploy: replacement.deploy.clone(),
        ..original.clone()
    });
}

/// Returns true if the replacement is no longer the copy of the original that the move reserved.
fn is_changed(replacement: &Placement, original: &Placement) -> bool {
    replacement.name != original.name
        || replacement.renaming.is_some()
        || replacement.create_spec_outdated > 0
        || replacement.run > 1
        || replacement.claim != original.claim
        || replacement.networks != original.networks
}
