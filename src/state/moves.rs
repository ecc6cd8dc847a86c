//! Commands that reschedule containers and record the data needed for that.
//!
//! The replacement is a new placement with the same name and a list of previous container IDs. A deferred job stops the
//! old container when its node returns or, if the node never went down, once the replacement runs. It is then
//! [retained](crate::replaced) for a while, or removed.
//!
//! **Invariant**: a container and its replacement never have placements at the same time.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_model::{BlobId, NodeId, Original, Placement, PortOrigin, Realm, RequestId};

use crate::command::{Move, MoveReason, NewCreateSpec, NewVolume, Reservation};
use crate::networks::remember;
use crate::ports::is_held;
use crate::refusal::{Change, Refusal};
use crate::tombstones::{Cause, Tombstone};
use crate::{Cluster, DeferredJob, MOVES};

/// The maximum number of previous IDs that still resolve to a container.
pub(super) const MAX_PAST_IDS: usize = 16;

impl Reservation {
    /// Copies a placement into a reservation on another node, including its host ports.
    pub fn elsewhere(
        cluster: &Cluster,
        replaced: &Placement,
        request: RequestId,
        node: NodeId,
        recipe: BlobId,
    ) -> Self {
        let volumes = replaced.volumes.iter();
        let volumes = volumes.filter_map(|name| cluster.volume(replaced.realm, name));
        let new_volumes = volumes.map(|volume| NewVolume {
            spec: volume.spec.clone(),
            made: false,
        });
        // The scheduler chose a node where the ports are free, so none is waiting.
        let mut ports = replaced.ports.clone();
        for claim in &mut ports {
            if claim.origin == PortOrigin::Waiting {
                claim.origin = PortOrigin::Asked;
            }
        }
        Self {
            request,
            name: replaced.name.clone(),
            node,
            owner: replaced.owner.clone(),
            claim: replaced.claim,
            generic: replaced.generic.clone(),
            ports,
            networks: replaced.networks.clone(),
            volumes: replaced.volumes.clone(),
            new_volumes: new_volumes.collect(),
            replaces: None,
            recipe: Some(recipe),
            if_lost: replaced.if_lost,
        }
    }
}

impl Cluster {
    /// Records that a container has run, and whether it has anonymous volumes.
    pub(super) fn started(
        &mut self,
        request: RequestId,
        anonymous_volumes: bool,
    ) -> Result<Change, Refusal> {
        let mut placement = self.expect_placement(request)?.clone();
        placement.if_lost.was_started = true;
        placement.if_lost.has_anonymous_volumes = anonymous_volumes;
        self.put(placement);
        Ok(Change::Placement(request))
    }

    /// Stores a changed placement and marks its create spec as stale.
    pub(super) fn put_changed(&mut self, mut placement: Placement) {
        if self.feature_level() >= MOVES {
            placement.create_spec_outdated = placement.version + 1;
        }
        self.put(placement);
    }

    /// Marks a placement's create spec as outdated, so that it is read from the engine again.
    pub(super) fn invalidate_create_spec(
        &mut self,
        request: RequestId,
        leaves: Option<String>,
    ) -> Result<Change, Refusal> {
        let mut placement = self.expect_placement(request)?.clone();
        if let Some(network) = leaves {
            remember(&mut placement.disconnected_from, network);
        }
        self.put_changed(placement);
        Ok(Change::Placement(request))
    }

    /// Stores a create spec, unless the container has changed again.
    pub(super) fn set_create_spec(&mut self, new: &NewCreateSpec) -> Result<Change, Refusal> {
        let mut placement = self.expect_placement(new.request)?.clone();
        if placement.lacks_create_spec() && placement.create_spec_outdated == new.outdated {
            placement.recipe = Some(new.recipe);
            placement.create_spec_outdated = 0;
            placement.disconnected_from.clear();
            placement.if_lost.restarts = new.restarts;
            placement.if_lost.asked = new.asked;
            placement.if_lost.exclusive = new.exclusive;
            self.put(placement);
        }
        Ok(Change::Placement(new.request))
    }

    /// Assigns a new request ID to an unbound placement. If the first attempt creates a container after all, the
    /// tombstone causes its removal.
    pub(super) fn retry_create(
        &mut self,
        request: RequestId,
        again: RequestId,
        recipe: BlobId,
    ) -> Result<Change, Refusal> {
        if self.placement(again).is_some() {
            return Ok(Change::Placement(again));
        }
        self.check_no_tombstone(again)?;
        let placement = self.placement(request).cloned();
        let placement = placement.ok_or(Refusal::NoSuchPlacement { request })?;
        if placement.container.is_some() || !placement.is_created_by_cluster() {
            return Ok(Change::Placement(request));
        }
        self.forget_disconnects(&placement);
        let tombstone = Tombstone {
            request,
            node: placement.node,
            container: None,
            name: placement.name.clone(),
            cause: Cause::Released,
            until: self.now,
        };
        self.watch_volumes_of(&placement);
        self.rename_request(&placement, again, recipe);
        self.reassign_task(&placement.owner, again);
        self.tombstones.add(self.now, tombstone);
        Ok(Change::Placement(again))
    }

    pub(super) fn move_all(
        &mut self,
        realm: Realm,
        because: MoveReason,
        moves: Vec<Move>,
        volumes: Option<RequestId>,
    ) -> Result<Change, Refusal> {
        let new = moves.iter().filter_map(|one| one.reservation.as_ref());
        let recipes: Vec<_> = new.map(|new| (new.request, new.recipe)).collect();
        let mut moved = self.clone();
        let outcome = moved.try_move_all(realm, because, moves, volumes);
        if outcome.is_ok() {
            *self = moved;
        }
        for (request, recipe) in recipes {
            self.release_if_unused(request, recipe);
        }
        outcome
    }

    fn try_move_all(
        &mut self,
        realm: Realm,
        because: MoveReason,
        moves: Vec<Move>,
        volumes: Option<RequestId>,
    ) -> Result<Change, Refusal> {
        if let Some(volumes) = volumes {
            self.complete_volume_move(volumes)?;
        }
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
            let was_moved = |new: &Reservation| self.placement(new.request).is_some();
            if reservation.as_ref().is_some_and(was_moved) {
                continue;
            }
            match self.placement(replaced).cloned() {
                Some(placement) => {
                    // A replacement that moves on before it has started passes on its original.
                    let original = placement.original.clone().or_else(|| {
                        let group = group.filter(|_| because == MoveReason::Lost)?;
                        let size = *sizes.get(&group)?;
                        self.original_of(&placement, group, size).map(Box::new)
                    });
                    self.leave_node(because, &placement)?;
                    // A container whose volumes move would keep the former copies from being removed.
                    if reservation.is_some() && volumes.is_none() {
                        self.keep_replaced(&placement);
                    }
                    arriving.extend(reservation.map(|new| (placement, new, original)));
                }
                None if reservation.is_none() => {}
                None => return Err(Refusal::NoSuchPlacement { request: replaced }),
            }
        }
        for (replaced, reservation, original) in arriving {
            self.reserve_replacement(realm, &replaced, reservation, original)?;
        }
        if let Some(volumes) = volumes {
            self.check_users_left(volumes)?;
        }
        Ok(Change::Moved)
    }

    fn leave_node(
        &mut self,
        because: MoveReason,
        placement: &Arc<Placement>,
    ) -> Result<(), Refusal> {
        let (node, request) = (placement.node, placement.request);
        if because == MoveReason::Lost && !self.expect_node(node)?.is_down() {
            return Err(Refusal::NodeIsBack {
                name: placement.name.clone(),
                node: self.node_label(node),
            });
        }
        let is_off = self.expect_node(node)?.confirmed_lost;
        if because == MoveReason::Lost && placement.needs_fencing() && !is_off {
            return Err(Refusal::MayRunTwice {
                name: placement.name.clone(),
                node: self.node_label(node),
            });
        }
        self.end(request, Cause::RemovalDeferred);
        self.supersede_volumes_of(placement);
        self.defer(node, DeferredJob::RemoveContainer { request });
        Ok(())
    }

    /// Reserves resources for a rescheduled container. A stopped one holds none. The reservation can request a start
    /// for a container that would not have moved on its own.
    fn reserve_replacement(
        &mut self,
        realm: Realm,
        replaced: &Placement,
        reservation: Reservation,
        original: Option<Box<Original>>,
    ) -> Result<(), Refusal> {
        let (request, node) = (reservation.request, reservation.node);
        let is_needed = reservation.if_lost.was_started && replaced.holds_resources;
        let runs = replaced.should_be_running() || is_needed;
        self.check_no_tombstone(request)?;
        self.check_schedulable(node)?;
        self.check_reservation(realm, &reservation)?;
        self.check_chosen_unique(request, &reservation.ports)?;
        let ports = reservation.ports.iter();
        self.check_ports_free(node, request, ports.filter(|claim| is_held(claim, runs)))?;
        if runs {
            self.check_capacity(node, reservation.claim)?;
            self.check_generic(node, &reservation.generic)?;
        }
        self.hold(realm, reservation, None, runs);
        let mut placement = self.expect_placement(request)?.clone();
        placement.generation = replaced.generation.saturating_add(1);
        placement.past.clone_from(&replaced.past);
        placement.past.extend(replaced.container);
        let too_many = placement.past.len().saturating_sub(MAX_PAST_IDS);
        placement.past.drain(..too_many);
        placement.if_lost.was_started = runs;
        if let Some(original) = &original {
            let recipe = original.placement.recipe;
            self.released.retain(|blob| Some(*blob) != recipe);
        }
        placement.original = original;
        self.put(placement);
        Ok(())
    }
}
