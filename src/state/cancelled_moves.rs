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
use crate::{Cluster, DeferredJob};

impl Cluster {
    /// Returns the replacement of the container that `request` had, as long as that move can be cancelled.
    pub fn unconfirmed_replacement(&self, request: RequestId) -> Option<&Arc<Placement>> {
        let tombstone = self.tombstone(request)?;
        let replacement = self.replacement_of(tombstone.container?)?;
        let is_match = replacement.original.as_ref()?.placement.request == request;
        (is_match && tombstone.cause == Cause::RemovalDeferred).then_some(replacement)
    }

    /// Returns the unconfirmed replacements that moved together with this one, including itself.
    pub fn moved_together<'a>(
        &'a self,
        replacement: &Placement,
    ) -> impl Iterator<Item = &'a Arc<Placement>> + use<'a> {
        let group = |one: &Placement| one.original.as_ref().map(|original| original.group);
        let wanted = group(replacement);
        let on_node = self.placements_on(replacement.node);
        on_node.filter(move |one| wanted.is_some() && group(one) == wanted)
    }

    /// Returns true if the cluster would accept the cancellation of the move that ended `request`.
    pub fn can_cancel_move(&self, request: RequestId) -> bool {
        self.clone().try_cancel_move(request).is_ok()
    }

    /// What a cancellation would restore of a placement that is about to leave its lost node. `None` if the container is
    /// exclusive, or if a client's change of it is unfinished.
    pub(super) fn original_of(
        &self,
        placement: &Placement,
        group: RequestId,
        group_size: usize,
    ) -> Option<Original> {
        if placement.container.is_none()
            || placement.renaming.is_some()
            || placement.if_lost.exclusive.is_some()
            || !self.disconnects_of(placement).is_empty()
        {
            return None;
        }
        let names = placement.volumes.iter();
        let volumes = names.filter_map(|name| self.volume(placement.realm, name));
        let local = volumes.filter(|volume| volume.residence.bound().is_some());
        Some(Original {
            placement: placement.clone(),
            volumes: local.map(|volume| Volume::clone(volume)).collect(),
            group,
            group_size,
        })
    }

    /// Makes the move of a replacement and its group final.
    pub(super) fn confirm_move(&mut self, request: RequestId) -> Result<Change, Refusal> {
        let replacement = self.expect_placement(request)?;
        let members: Vec<_> = self.moved_together(replacement).cloned().collect();
        for member in members {
            self.put(Placement {
                original: None,
                ..Placement::clone(&member)
            });
        }
        Ok(Change::Placement(request))
    }

    /// Restores the placement of `request` and those that moved with it, and ends their replacements.
    pub(super) fn cancel_move(&mut self, request: RequestId) -> Result<Change, Refusal> {
        if self.placement(request).is_none() {
            let mut cancelled = self.clone();
            cancelled.try_cancel_move(request)?;
            *self = cancelled;
        }
        Ok(Change::Placement(request))
    }

    fn try_cancel_move(&mut self, request: RequestId) -> Result<(), Refusal> {
        let is_final = || Refusal::MoveIsFinal { request };
        let replacement = self.unconfirmed_replacement(request).ok_or_else(is_final)?;
        let to = replacement.node;
        let members: Vec<_> = self.moved_together(replacement).cloned().collect();
        let mut pairs = Vec::new();
        for member in &members {
            let original = member.original.as_deref().ok_or_else(is_final)?;
            let is_pending = self
                .unconfirmed_replacement(original.placement.request)
                .is_some();
            // A node that is ready may have given the resources to other containers.
            if !is_pending
                || original.group_size != members.len()
                || self.is_ready(original.placement.node)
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
            self.end_replacement(member);
        }
        for (volume, is_created) in volumes.into_values() {
            if !self.restore_volume(volume, to, is_created) {
                return Err(is_final());
            }
        }
        for (member, original) in pairs {
            self.check_restorable(&original.placement)?;
            self.restore_original(&original.placement, member);
        }
        Ok(())
    }

    fn end_replacement(&mut self, replacement: &Placement) {
        let request = replacement.request;
        if replacement.container.is_some() {
            self.end(request, Cause::RemovalDeferred);
            self.defer(replacement.node, DeferredJob::RemoveContainer { request });
        } else {
            self.end(request, Cause::Released);
        }
    }

    /// Restores the record of a volume that was left behind. `is_created` is true if a replacement has created an empty one on
    /// node `to`. Returns false if a user has removed the old volume or used the new one.
    fn restore_volume(&mut self, volume: &Volume, to: NodeId, is_created: bool) -> bool {
        let (realm, name) = (volume.realm, &volume.spec.name);
        let from = volume.residence.bound();
        let new = self.volume(realm, name).map(|new| &new.residence);
        let exists = matches!(new, Some(VolumeLocation::On { made: true, .. }));
        if !from.is_some_and(|from| self.is_superseded_volume(from, name))
            || exists != is_created
            || self.volume_users(realm, name) > 0
            || self.check_not_moving(realm, name).is_err()
        {
            return false;
        }
        self.take_volume(&Name::volume(realm, name));
        self.put_volume(volume.clone());
        if is_created {
            let name = name.clone();
            self.defer(to, DeferredJob::RemoveVolume { name });
        }
        true
    }

    /// Returns an error if a name, port, network or volume of the original is no longer available on its node.
    fn check_restorable(&self, original: &Placement) -> Result<(), Refusal> {
        let (request, node) = (original.request, original.node);
        self.check_name_free(original.realm, &original.name)?;
        self.check_chosen_unique(request, &original.ports)?;
        let ports = original.ports.iter();
        let held = ports.filter(|claim| is_held(claim, original.holds_resources));
        self.check_ports_free(node, request, held)?;
        for network in &original.networks {
            self.check_joinable(*network, node)?;
        }
        let is_on_node = |name: &String| {
            let volume = self.volume(original.realm, name);
            volume.is_some_and(|volume| volume.residence.nodes().any(|at| at == node))
        };
        match original.volumes.iter().all(is_on_node) {
            true => Ok(()),
            false => Err(Refusal::MoveIsFinal { request }),
        }
    }

    fn restore_original(&mut self, original: &Placement, replacement: &Placement) {
        let (request, node) = (original.request, original.node);
        self.tombstones.remove(request);
        self.deferred
            .remove(&(node, DeferredJob::RemoveContainer { request }));
        self.replaced.remove(&(node, request));
        for network in &original.networks {
            self.bind_network(*network, node);
        }
        // A client that has seen the replacement's ID finds the original by it.
        let mut past = replacement.past.clone();
        past.retain(|id| Some(*id) != original.container);
        past.extend(replacement.container);
        let too_many = past.len().saturating_sub(MAX_PAST_IDS);
        past.drain(..too_many);
        self.released.retain(|blob| Some(*blob) != original.recipe);
        self.put(Placement {
            past,
            successor: None,
            ..original.clone()
        });
    }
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
