//! Commands that reschedule containers and record the data needed for that.
//!
//! The replacement is a new placement with the same name and a list of previous container IDs. A deferred job stops the
//! old container when its node returns or, if the node never went down, once the replacement runs. It is then
//! [retained](crate::replaced) for a while, or removed.
//!
//! **Invariant**: a container and its replacement never have placements at the same time.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_model::{BlobId, NodeId, Original, Placement, PortOrigin, RequestId};

use crate::command::{Move, MoveReason, NewCreateSpec, NewVolume, Reservation};
use crate::envelope::KEPT_FILES;
use crate::networks::remember;
use crate::ports::is_held;
use crate::refusal::{Change, Refusal};
use crate::tombstones::{Cause, Tombstone};
use crate::{
    Cluster, DeferredJob, MOVES, cancelled_moves, deferred, nodes, placements, replaced,
    routed_containers, stray_volumes, superseded, tasks, volume_moves,
};

/// The maximum number of previous IDs that still resolve to a container.
pub(super) const MAX_PAST_IDS: usize = 16;

impl Reservation {
    /// Copies a placement into a reservation on another node, including its host ports.
    pub fn elsewhere(
        cluster: &Cluster,
        replaced: &Placement,
        request: RequestId,
        node: NodeId,
        create_spec_id: BlobId,
    ) -> Self {
        let volumes = replaced.volumes.iter();
        let volumes = volumes.filter_map(|name| cluster.volume(name));
        let new_volumes = volumes.map(|volume| NewVolume {
            spec: volume.spec.clone(),
            is_created: false,
        });
        // The scheduler chose a node where the ports are free, so none is waiting.
        let mut ports = replaced.ports.clone();
        for claim in &mut ports {
            if claim.origin == PortOrigin::Waiting {
                claim.origin = PortOrigin::Requested;
            }
        }
        Self {
            request,
            name: replaced.name.clone(),
            node,
            owner: replaced.owner.clone(),
            claim: replaced.claim,
            estimate: replaced.estimate,
            generic: replaced.generic.clone(),
            ports,
            ingress: replaced.ingress.clone(),
            networks: replaced.networks.clone(),
            volumes: replaced.volumes.clone(),
            new_volumes: new_volumes.collect(),
            replaces: None,
            deploy: None,
            create_spec_id: Some(create_spec_id),
            if_lost: replaced.if_lost,
            team: replaced.team.clone(),
        }
    }
}

/// Records that a container has run, and whether it has anonymous volumes.
pub(super) fn started(
    cluster: &mut Cluster,
    request: RequestId,
    anonymous_volumes: bool,
) -> Result<Change, Refusal> {
    let mut placement = placements::expect_placement(cluster, request)?.clone();
    placement.if_lost.was_started = true;
    placement.if_lost.has_anonymous_volumes = anonymous_volumes;
    cluster.put(placement);
    Ok(Change::Placement(request))
}

/// Stores a changed placement and marks its create spec as stale.
pub(super) fn put_changed(cluster: &mut Cluster, mut placement: Placement) {
    if cluster.feature_level() >= MOVES {
        placement.create_spec_outdated = placement.version + 1;
    }
    cluster.put(placement);
}

/// Marks a placement's create spec as outdated, so that it is read from the engine again.
pub(super) fn invalidate_create_spec(
    cluster: &mut Cluster,
    request: RequestId,
    leaves: Option<String>,
) -> Result<Change, Refusal> {
    let mut placement = placements::expect_placement(cluster, request)?.clone();
    if let Some(network) = leaves {
        remember(&mut placement.disconnected_from, network);
    }
    put_changed(cluster, placement);
    Ok(Change::Placement(request))
}

/// Stores a create spec, unless the container has changed again.
pub(super) fn set_create_spec(
    cluster: &mut Cluster,
    new: &NewCreateSpec,
) -> Result<Change, Refusal> {
    let mut placement = placements::expect_placement(cluster, new.request)?.clone();
    if placement.lacks_create_spec() && placement.create_spec_outdated == new.outdated {
        placement.create_spec_id = Some(new.create_spec_id);
        placement.create_spec_outdated = 0;
        placement.disconnected_from.clear();
        placement.if_lost.restarts = new.restarts;
        placement.if_lost.own_policy = new.own_policy;
        placement.if_lost.exclusive = new.exclusive;
        if let Some(adopted) = &new.adopted_ingress {
            routed_containers::adopt(cluster, &mut placement, adopted);
        }
        for claim in &new.adopted_ports {
            let owner = placement.team.as_ref();
            let port = claim.port;
            let is_backend = placement
                .backend_ports()
                .any(|backend| backend.port.number == port.number);
            if !is_backend
                && cluster
                    .check_port_owner(owner, port.protocol, port.number)
                    .is_ok()
            {
                placement.ports.push(claim.clone());
            }
        }
        cluster.put(placement);
    }
    Ok(Change::Placement(new.request))
}

/// Assigns a new request ID to an unbound placement. If the first attempt creates a container after all, the
/// tombstone causes its removal.
pub(super) fn retry_create(
    cluster: &mut Cluster,
    request: RequestId,
    again: RequestId,
    create_spec_id: BlobId,
) -> Result<Change, Refusal> {
    if cluster.placement(again).is_some() {
        return Ok(Change::Placement(again));
    }
    placements::check_no_tombstone(cluster, again)?;
    let placement = cluster.placement(request).cloned();
    let placement = placement.ok_or(Refusal::NoSuchPlacement { request })?;
    if placement.container.is_some() || !placement.is_created_by_cluster() {
        return Ok(Change::Placement(request));
    }
    deferred::forget_disconnects(cluster, &placement);
    let tombstone = Tombstone {
        request,
        node: placement.node,
        container: None,
        name: placement.name.clone(),
        cause: Cause::Released,
        until: cluster.now,
        is_fenced: false,
    };
    stray_volumes::watch_volumes_of(cluster, &placement);
    cluster.rename_request(&placement, again, create_spec_id);
    tasks::reassign_task(cluster, &placement.owner, again);
    cluster.tombstones.add(cluster.now, tombstone);
    Ok(Change::Placement(again))
}

pub(super) fn move_all(
    cluster: &mut Cluster,
    because: MoveReason,
    moves: Vec<Move>,
    volumes: Option<RequestId>,
) -> Result<Change, Refusal> {
    atomically(cluster, moves, |cluster, moves| {
        if let Some(volumes) = volumes {
            volume_moves::complete_volume_move(cluster, volumes)?;
        }
        let keeps_originals = volumes.is_none() || cluster.feature_level() >= KEPT_FILES;
        replace_all(cluster, because, moves, keeps_originals)?;
        volumes.map_or(Ok(()), |id| volume_moves::check_users_left(cluster, id))
    })
}

/// Applies a change that moves containers, as a whole or not at all.
pub(super) fn atomically(
    cluster: &mut Cluster,
    moves: Vec<Move>,
    change: impl FnOnce(&mut Cluster, Vec<Move>) -> Result<(), Refusal>,
) -> Result<Change, Refusal> {
    let new = moves.iter().filter_map(|one| one.reservation.as_ref());
    let create_specs: Vec<_> = new.map(|new| (new.request, new.create_spec_id)).collect();
    let mut moved = cluster.clone();
    let outcome = change(&mut moved, moves);
    if outcome.is_ok() {
        *cluster = moved;
    }
    for (request, create_spec_id) in create_specs {
        placements::release_if_unused(cluster, request, create_spec_id);
    }
    outcome.map(|()| Change::Moved)
}

/// Replaces containers. With `keeps_originals`, their former nodes retain them for a while.
pub(super) fn replace_all(
    cluster: &mut Cluster,
    because: MoveReason,
    moves: Vec<Move>,
    keeps_originals: bool,
) -> Result<(), Refusal> {
    let mut sizes = BTreeMap::<RequestId, usize>::new();
    let replacing = moves.iter().filter(|one| one.reservation.is_some());
    for group in replacing.filter_map(|one| one.group) {
        *sizes.entry(group).or_default() += 1;
    }
    let mut arriving = Vec::new();
    // End all old placements first, to free their names, ports and networks.
    for Move {
        replaced,
        reservation,
        group,
    } in moves
    {
        let was_moved = |new: &Reservation| cluster.placement(new.request).is_some();
        if reservation.as_ref().is_some_and(was_moved) {
            continue;
        }
        match cluster.placement(replaced).cloned() {
            Some(placement) => {
                // A replacement that moves on before it has started passes on its original.
                let original = placement.original.clone().or_else(|| {
                    let group = group.filter(|_| because == MoveReason::Lost)?;
                    let size = *sizes.get(&group)?;
                    cancelled_moves::original_of(cluster, &placement, group, size).map(Box::new)
                });
                leave_node(cluster, because, &placement)?;
                if reservation.is_some() && keeps_originals {
                    replaced::keep_replaced(cluster, &placement);
                }
                arriving.extend(reservation.map(|new| (placement, new, original)));
            }
            None if reservation.is_none() => {}
            None => return Err(Refusal::NoSuchPlacement { request: replaced }),
        }
    }
    for (replaced, reservation, original) in arriving {
        reserve_replacement(cluster, &replaced, reservation, original)?;
    }
    Ok(())
}

fn leave_node(
    cluster: &mut Cluster,
    because: MoveReason,
    placement: &Arc<Placement>,
) -> Result<(), Refusal> {
    let node = placement.node;
    let request = placement.request;
    if because == MoveReason::Lost && !nodes::expect_node(cluster, node)?.is_down() {
        return Err(Refusal::NodeIsBack {
            name: placement.name.clone(),
            node: cluster.node_label(node),
        });
    }
    let is_off = nodes::expect_node(cluster, node)?.confirmed_lost;
    if because == MoveReason::Lost && placement.needs_fencing() && !is_off {
        return Err(Refusal::MayRunTwice {
            name: placement.name.clone(),
            node: cluster.node_label(node),
        });
    }
    placements::end(cluster, request, Cause::RemovalDeferred);
    superseded::supersede_volumes_of(cluster, placement);
    deferred::defer(cluster, node, DeferredJob::RemoveContainer { request });
    Ok(())
}

/// Reserves resources for a rescheduled container. A stopped one holds none. The reservation can request a start
/// for a container that would not have moved on its own.
fn reserve_replacement(
    cluster: &mut Cluster,
    replaced: &Placement,
    reservation: Reservation,
    original: Option<Box<Original>>,
) -> Result<(), Refusal> {
    let request = reservation.request;
    let node = reservation.node;
    let is_needed = reservation.if_lost.was_started && replaced.holds_resources;
    let runs = replaced.should_be_running() || is_needed;
    placements::check_no_tombstone(cluster, request)?;
    placements::check_schedulable(cluster, node)?;
    placements::check_reservation(cluster, &reservation)?;
    placements::check_chosen_unique(cluster, request, &reservation.ports)?;
    let ports = reservation.ports.iter();
    placements::check_ports_free(
        cluster,
        node,
        request,
        ports.filter(|claim| is_held(claim, runs)),
    )?;
    if runs {
        placements::check_capacity(cluster, node, reservation.claim)?;
        placements::check_generic(cluster, node, &reservation.generic)?;
    }
    // The quota is not checked, because the replacement holds no more than the original did.
    let team = replaced.team.clone();
    placements::hold(
        cluster,
        Reservation {
            team,
            ..reservation
        },
        None,
        runs,
    );
    let mut placement = placements::expect_placement(cluster, request)?.clone();
    placement.generation = replaced.generation.saturating_add(1);
    placement.deploy.clone_from(&replaced.deploy);
    placement.past.clone_from(&replaced.past);
    placement.past.extend(replaced.container);
    let too_many = placement.past.len().saturating_sub(MAX_PAST_IDS);
    placement.past.drain(..too_many);
    placement.if_lost.was_started = runs;
    placement.if_lost.checked_run = None;
    if let Some(original) = &original {
        let create_spec_id = original.placement.create_spec_id;
        cluster
            .released
            .retain(|blob| Some(*blob) != create_spec_id);
    }
    placement.original = original;
    cluster.put(placement);
    Ok(())
}

pub(super) fn replace_create_spec(
    cluster: &mut Cluster,
    request: RequestId,
    from: BlobId,
    to: BlobId,
) -> Result<Change, Refusal> {
    let mut placement = placements::expect_placement(cluster, request)?.clone();
    if ![Some(from), Some(to)].contains(&placement.create_spec_id) {
        return Err(Refusal::OutOfSequence);
    }
    placement.create_spec_id = Some(to);
    cluster.put(placement);
    Ok(Change::Placement(request))
}
