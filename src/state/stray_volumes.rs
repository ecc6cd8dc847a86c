//! Tracks the volumes that an engine may have created for a create that was abandoned.
//!
//! An engine creates missing volumes before the container, keeps them if the create then fails, and may process a request
//! long after the manager gave up on it. So when a reservation ends without a container, each of its volumes is *watched* on
//! that node for a while. A watched volume that no other record accounts for is a *stray*.
//!
//! **Invariant**: a volume whose record includes the node is never a stray there.

use flotilla_model::{NodeId, Placement, Realm, VolumeLocation, VolumeSpec};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::command::NewVolume;
use crate::refusal::Change;
use crate::{Cluster, DeferredJob, SAFE_MOVES};

/// The period in which abandoned creates had reserved a volume on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeWatch {
    /// The time of the first reservation. An older volume was not created for any of them.
    pub reserved: Timestamp,
    /// The time at which the last create was abandoned.
    pub abandoned: Timestamp,
}

impl Cluster {
    /// Returns the watched volumes of a node.
    pub fn watched_volumes_on(&self, node: NodeId) -> impl Iterator<Item = (&str, VolumeWatch)> {
        self.watched_volumes
            .range((node, String::new())..)
            .take_while(move |((on, _), _)| *on == node)
            .map(|((_, name), watch)| (name.as_str(), *watch))
    }

    /// Returns the watch of a volume on a node, if there is one.
    pub fn volume_watch(&self, node: NodeId, name: &str) -> Option<VolumeWatch> {
        self.watched_volumes.get(&(node, name.to_owned())).copied()
    }

    /// Returns true if the node's volume of this name, should it have one, is a stray.
    pub fn is_stray_volume(&self, node: NodeId, name: &str) -> bool {
        if self.volume_watch(node, name).is_none() {
            return false;
        }
        let record = self.volume(Realm::DEFAULT, name);
        let is_recorded = record.is_some_and(|it| it.residence.nodes().any(|at| at == node));
        let removal = DeferredJob::RemoveVolume {
            name: name.to_owned(),
        };
        !is_recorded
            && !self.is_superseded_volume(node, name)
            && !self.deferred.contains(&(node, removal))
            && self.check_not_moving(Realm::DEFAULT, name).is_ok()
    }

    /// Watches the volumes of a reservation that ends without a container. That includes those that exist: a late create
    /// brings them back after a user has removed them.
    pub(super) fn watch_volumes_of(&mut self, placement: &Placement) {
        if placement.container.is_some() || self.feature_level() < SAFE_MOVES {
            return;
        }
        for name in &placement.volumes {
            let earlier = self.volume_watch(placement.node, name);
            let watch = VolumeWatch {
                reserved: earlier.map_or(placement.at, |it| it.reserved.min(placement.at)),
                abandoned: self.now,
            };
            self.watched_volumes
                .insert((placement.node, name.clone()), watch);
        }
    }

    /// Ends a watch. A stray that is kept is superseded if its name belongs to a volume on another node. Otherwise it is
    /// recorded with `spec`, so that the name is not bound elsewhere while nobody can list the node. The watch then goes on:
    /// another late create may bring the volume back after a user has removed it.
    pub(super) fn unwatch_volume(
        &mut self,
        node: NodeId,
        name: String,
        kept: bool,
        spec: Option<VolumeSpec>,
    ) -> Change {
        let is_confirmed = spec.is_some();
        if kept && self.is_stray_volume(node, &name) {
            let record = self.volume(Realm::DEFAULT, &name);
            match (record.map(|it| &it.residence), spec) {
                (Some(VolumeLocation::On { .. }), _) => {
                    self.superseded_volumes.insert((node, name.clone()));
                }
                (None | Some(VolumeLocation::Unbound), Some(spec)) => {
                    let found = NewVolume { spec, made: true };
                    self.mount(Realm::DEFAULT, &name, node, &[found]);
                }
                (None | Some(VolumeLocation::Unbound), None)
                | (Some(VolumeLocation::Shared { .. } | VolumeLocation::PerNode { .. }), _) => {}
            }
        }
        if !is_confirmed || self.is_stray_volume(node, &name) {
            self.watched_volumes.remove(&(node, name));
        }
        Change::Node(node)
    }

    /// Ends the watches of a node that leaves the cluster.
    pub(super) fn unwatch_volumes_on(&mut self, node: NodeId) {
        let watched = self.watched_volumes_on(node);
        let names: Vec<_> = watched.map(|(name, _)| name.to_owned()).collect();
        for name in names {
            self.watched_volumes.remove(&(node, name));
        }
    }
}
