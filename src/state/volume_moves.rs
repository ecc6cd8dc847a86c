//! Commands about volume moves. One commit brings the volumes to their new node, with the containers that mount them
//! (`moves.rs`).
//!
//! | phase | ends by |
//! | --- | --- |
//! | copying | the move of the containers: moved; or it is given up |
//! | given up | the containers run again where they were: failed |
//! | failed, moved | only remembered, for those who ask what came of it |
//!
//! **Invariant**: while a volume is in an open move, no container begins to mount it, and its record stays.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_model::{
    NodeId, Placement, Realm, RequestId, Residence, Volume, VolumeMove, VolumeMovePhase,
};
use imbl::ordmap::DiffItem;
use jiff::{SignedDuration, Timestamp};

use crate::refusal::{Change, Refusal};
use crate::{Cluster, DeferredJob};

/// The time for which the end of a move is remembered.
const REMEMBERED: SignedDuration = SignedDuration::from_hours(24);
/// The time for which the former copy of a volume is kept. A host writes to its disk within half a minute what it was
/// given, so a new copy that is older outlives a power failure.
const WRITTEN_AFTER: SignedDuration = SignedDuration::from_secs(60);

impl Cluster {
    /// All volume moves that are remembered.
    pub fn volume_moves(&self) -> impl Iterator<Item = &Arc<VolumeMove>> {
        self.volume_moves.values()
    }

    /// The volume move with this id.
    pub fn volume_move(&self, id: RequestId) -> Option<&Arc<VolumeMove>> {
        self.volume_moves.get(&id)
    }

    /// The latest move of a volume.
    pub fn volume_move_of(&self, realm: Realm, volume: &str) -> Option<&Arc<VolumeMove>> {
        let moves = self.volume_moves();
        let its = moves.filter(|one| one.realm == realm && one.volumes.contains(volume));
        its.max_by_key(|one| (one.is_open(), one.since))
    }

    /// The open move that a container waits for.
    pub fn waits_for_volumes(&self, request: RequestId) -> Option<&Arc<VolumeMove>> {
        let mut moves = self.volume_moves();
        moves.find(|one| one.is_open() && one.running.contains_key(&request))
    }

    /// The open move of a volume that a container mounts.
    pub fn volumes_leave(&self, placement: &Placement) -> Option<&Arc<VolumeMove>> {
        let mounts = |one: &&Arc<VolumeMove>| {
            let mut volumes = placement.volumes.iter();
            one.running.contains_key(&placement.request)
                || one.realm == placement.realm && volumes.any(|name| one.volumes.contains(name))
        };
        let mut open = self.volume_moves().filter(|one| one.is_open());
        open.find(mounts)
    }

    /// The time from which on a node may remove its former copy of a volume. `None` if that is now.
    pub fn former_copy_kept_until(&self, node: NodeId, volume: &str) -> Option<Timestamp> {
        let moves = self.volume_moves().filter(|one| {
            one.phase == VolumeMovePhase::Moved && one.from == node && one.volumes.contains(volume)
        });
        let since = moves.map(|one| one.since).max()?;
        since.checked_add(WRITTEN_AFTER).ok()
    }

    /// The volume moves that differ from `before`.
    pub fn volume_moves_changed_since<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = &'a Arc<VolumeMove>> {
        let changed = before.volume_moves.diff(&self.volume_moves);
        changed.map(|item| match item {
            DiffItem::Add(_, one) | DiffItem::Remove(_, one) => one,
            DiffItem::Update { new: (_, one), .. } => one,
        })
    }

    /// The containers whose volume moves differ from `before`.
    pub fn waiting_changed_since(&self, before: &Self) -> BTreeSet<RequestId> {
        let changed = self.volume_moves_changed_since(before);
        changed
            .flat_map(|one| one.running.keys().copied())
            .collect()
    }

    pub(super) fn begin_volume_move(&mut self, mut new: VolumeMove) -> Result<Change, Refusal> {
        if self.volume_moves.contains_key(&new.id) {
            return Ok(Change::VolumeMove(new.id));
        }
        self.expect_node(new.from)?;
        self.check_takes_work(new.to)?;
        if new.from == new.to || new.volumes.is_empty() {
            return Err(Refusal::NoSuchVolumeMove);
        }
        for name in &new.volumes {
            self.check_not_moving(new.realm, name)?;
            let record = self.volume(new.realm, name);
            let bound = record.and_then(|record| record.residence.bound());
            let (node, made) = (new.from, true);
            if record.is_none_or(|record| record.residence != Residence::On { node, made }) {
                return Err(Refusal::VolumeElsewhere {
                    volume: name.clone(),
                    bound: bound.map_or_else(|| "none".to_owned(), |node| self.node_label(node)),
                    node: self.expect_node(new.from)?.name.clone(),
                });
            }
        }
        // What has moved is remembered, since the former copy is kept for a while.
        self.forget_volume_moves(|one| one.has_any(&new.volumes) && one.failure().is_some());
        new.since = self.now;
        new.phase = VolumeMovePhase::Copying;
        let id = new.id;
        self.volume_moves.insert(id, Arc::new(new));
        Ok(Change::VolumeMove(id))
    }

    /// Gives up a move that still copies. What its new node has of the volumes is removed.
    pub(super) fn give_up_volume_move(
        &mut self,
        id: RequestId,
        why: String,
    ) -> Result<Change, Refusal> {
        let known = self.volume_moves.get(&id).cloned();
        let Some(known) = known.filter(|known| known.is_copying()) else {
            return Ok(Change::VolumeMove(id));
        };
        for name in &known.volumes {
            let name = name.clone();
            self.defer_there(known.to, DeferredJob::RemoveVolume { name });
        }
        self.remove_move_helpers(&known);
        self.set_phase(&known, VolumeMovePhase::GivenUp { why });
        Ok(Change::VolumeMove(id))
    }

    /// Ends the wait of the containers of a move that was given up.
    pub(super) fn end_volume_move(&mut self, id: RequestId) -> Change {
        let known = self.volume_moves.get(&id).cloned();
        if let Some(known) = known
            && let VolumeMovePhase::GivenUp { why } = &known.phase
        {
            let why = why.clone();
            self.set_phase(&known, VolumeMovePhase::Failed { why });
        }
        Change::VolumeMove(id)
    }

    /// Brings the volumes of a move to their new node. Its former node removes them later.
    pub(super) fn take_volumes_along(&mut self, id: RequestId) -> Result<(), Refusal> {
        let known = self.volume_moves.get(&id).cloned();
        let known = known.ok_or(Refusal::NoSuchVolumeMove)?;
        match known.phase {
            VolumeMovePhase::Copying => {}
            VolumeMovePhase::Moved => return Ok(()),
            VolumeMovePhase::GivenUp { .. } | VolumeMovePhase::Failed { .. } => {
                return Err(Refusal::NoSuchVolumeMove);
            }
        }
        self.check_takes_work(known.to)?;
        for name in &known.volumes {
            let Some(volume) = self.volume(known.realm, name) else {
                return Err(Refusal::NoSuchVolumeMove);
            };
            let (node, made) = (known.to, true);
            let moved = Volume {
                residence: Residence::On { node, made },
                ..Volume::clone(volume)
            };
            self.put_volume(moved);
            let name = name.clone();
            self.defer_there(known.from, DeferredJob::RemoveVolume { name });
        }
        self.remove_move_helpers(&known);
        self.set_phase(&known, VolumeMovePhase::Moved);
        Ok(())
    }

    /// Returns an error if a container stays behind that mounts a volume of this move.
    pub(super) fn check_users_left(&self, id: RequestId) -> Result<(), Refusal> {
        let Some(known) = self.volume_moves.get(&id) else {
            return Ok(());
        };
        let mut users = self.placements_on(known.from);
        let left = users.find_map(|user| {
            let mut volumes = user.volumes.iter();
            volumes.find(|name| user.realm == known.realm && known.volumes.contains(*name))
        });
        match left {
            Some(volume) => Err(Refusal::VolumeInUse {
                volume: volume.clone(),
                users: self.volume_users(known.realm, volume),
            }),
            None => Ok(()),
        }
    }

    /// Returns an error if the volume is being moved.
    pub(super) fn check_not_moving(&self, realm: Realm, name: &str) -> Result<(), Refusal> {
        let moving = self.volume_move_of(realm, name);
        match moving.filter(|moving| moving.is_open()) {
            Some(moving) => Err(Refusal::VolumeMoves {
                volume: name.to_owned(),
                node: self.node_label(moving.to),
            }),
            None => Ok(()),
        }
    }

    /// An operator has decided anew about a node. What its drain has begun is given up unless it is still drained, and
    /// what failed is tried again.
    pub(super) fn reconsider_volume_moves(&mut self, node: NodeId, is_drained: bool) {
        let from = |one: &&Arc<VolumeMove>| one.from == node && one.is_drain && one.is_copying();
        let begun: Vec<_> = self.volume_moves().filter(from).cloned().collect();
        for one in begun.iter().filter(|_| !is_drained) {
            let why = format!("node {} is drained no more", self.node_label(node));
            // It was copying a moment ago, so this cannot fail.
            let _ = self.give_up_volume_move(one.id, why);
        }
        self.forget_volume_moves(|one| one.from == node && one.failure().is_some());
    }

    /// A node leaves the cluster. No data comes from there any more, and none arrives.
    pub(super) fn end_volume_moves_of(&mut self, node: NodeId) {
        let name = self.node_label(node);
        let concerned: Vec<_> = self.volume_moves().cloned().collect();
        for one in concerned {
            if one.from == node {
                // What has arrived so far is no whole copy.
                for name in one.volumes.iter().filter(|_| one.is_copying()) {
                    let name = name.clone();
                    self.defer_there(one.to, DeferredJob::RemoveVolume { name });
                }
                self.defer_there(one.to, DeferredJob::RemoveHelpers);
                self.volume_moves.remove(&one.id);
            } else if one.to == node {
                let why = format!("node {name} has left the cluster");
                // It is in the list, so this cannot fail.
                let _ = self.give_up_volume_move(one.id, why);
            }
        }
    }

    /// Forgets ended moves that are old, or that `is_over` names.
    fn forget_volume_moves(&mut self, is_over: impl Fn(&VolumeMove) -> bool) {
        let is_old = |one: &VolumeMove| self.now.duration_since(one.since) > REMEMBERED;
        let ended = self.volume_moves().filter(|one| !one.is_open());
        let ended = ended.filter(|one| is_old(one) || is_over(one));
        for id in ended.map(|one| one.id).collect::<Vec<_>>() {
            self.volume_moves.remove(&id);
        }
    }

    /// Has both nodes remove what was made to copy the data.
    fn remove_move_helpers(&mut self, known: &VolumeMove) {
        for node in [known.from, known.to] {
            self.defer_there(node, DeferredJob::RemoveHelpers);
        }
    }

    fn defer_there(&mut self, node: NodeId, job: DeferredJob) {
        if self.nodes.contains_key(&node) {
            self.defer(node, job);
        }
    }

    fn set_phase(&mut self, known: &VolumeMove, phase: VolumeMovePhase) {
        let changed = VolumeMove {
            phase,
            since: self.now,
            ..known.clone()
        };
        self.volume_moves.insert(known.id, Arc::new(changed));
    }
}
