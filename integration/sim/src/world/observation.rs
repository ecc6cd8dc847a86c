//! Follows the committed state, and records what the checkers need to know about its past.
//!
//! **Invariant**: the safety invariants of the state and the engines are checked whenever the state changes.

use std::sync::Arc;

use fake_engine::checker;
use flotilla_model::{ServiceId, Task};
use flotilla_state::Cluster;
use raft_store::Store;

use super::{State, VolumeKey, World};
use crate::host::Host;
use crate::{snapshot, state_diff};

impl World {
    /// Prints the changes since the last observed state and checks the safety invariants.
    pub(super) fn observe(&self, store: &Store<Cluster>) {
        let applied = store.applied();
        let now = &store.view();
        let before = {
            let mut state = self.lock();
            // Another manager may already have applied this index.
            if applied <= state.seen_at {
                return;
            }
            state.seen_at = applied;
            std::mem::replace(&mut state.seen, Arc::clone(now))
        };
        self.note_volumes(&before, now);
        self.lineage.note(now);
        self.note_alerts(now);
        if now.nodes().any(|node| node.is_down()) {
            let position = self.history.position();
            self.lock().first_down.get_or_insert(position);
        }
        let not_exclusive = snapshot::services::not_exclusive(&before, now);
        self.lock().last_not_exclusive.extend(not_exclusive);
        let overlapping = snapshot::services::overlapping(&before, now);
        self.lock().last_overlapping.extend(overlapping);
        for line in state_diff::changes(&before, now) {
            self.steps.print(format!("state: {line}"));
        }
        for violation in state_diff::violations(&before, now) {
            self.steps.record_violation(violation);
        }
        for violation in self.ledger.note(&before, now) {
            self.steps.record_violation(violation);
        }
        let contents = self.contents();
        for violation in checker::contents(&contents) {
            self.steps.record_violation(violation);
        }
        if !self.lock().has_false_confirmation {
            for violation in checker::rescheduling::exclusive_duplicates(&contents) {
                self.steps.record_violation(violation);
            }
            let is_exclusive = |run: &checker::services::Run| self.is_exclusive_run(now, run);
            for violation in checker::services::exclusive_overlaps(&contents, is_exclusive) {
                self.steps.record_violation(violation);
            }
        }
        for violation in checker::services::overlaps(&self.running(now, &contents)) {
            self.steps.record_violation(violation);
        }
        let manager = self.with_leader(|server| Arc::clone(&server.manager));
        for violation in manager
            .into_iter()
            .flat_map(|manager| manager.core.stale_nodes())
        {
            self.steps.record_violation(violation);
        }
    }

    /// Records which volume instances the state now refers to.
    fn note_volumes(&self, before: &Cluster, now: &Cluster) {
        let is_created = |name: &str| {
            now.volume(name)
                .is_some_and(|it| state_diff::is_created(it))
        };
        self.lock().confirmed.retain(|name, _| is_created(name));
        let position = self.history.position();
        for (node, name) in state_diff::new_volumes(before, now) {
            let all = self.volumes_named(&name).into_iter();
            let tracked = all.filter(|(at, ..)| *at == node);
            self.lock().tracked.extend(tracked);
            self.lock().confirmed.insert(name, position);
        }
    }

    /// Returns the position in the history at which the state last confirmed that the volume is on its node.
    pub(crate) fn volume_confirmed(&self, name: &str) -> Option<u64> {
        self.lock().confirmed.get(name).copied()
    }

    /// Notes that these volumes exist before a removal begins.
    pub(crate) fn note_seen(&self, volumes: &[VolumeKey]) {
        let position = self.history.position();
        let mut state = self.lock();
        for volume in volumes {
            state.first_seen.entry(volume.clone()).or_insert(position);
        }
    }

    /// Returns the position in the history at which a removal first found this instance, or `u64::MAX`.
    pub(crate) fn volume_first_seen(&self, volume: &VolumeKey) -> u64 {
        let seen = self.lock().first_seen.get(volume).copied();
        seen.unwrap_or(u64::MAX)
    }

    /// Returns whether the state ever referred to this instance, and whether its removal was acknowledged.
    pub(crate) fn was_tracked_and_removed(&self, volume: &VolumeKey) -> (bool, bool) {
        let state = self.lock();
        let tracked = &state.tracked;
        let removed = &state.removed;
        (tracked.contains(volume), removed.contains(volume))
    }

    /// Returns the position in the history at which a node was first down.
    pub(crate) fn first_down(&self) -> Option<u64> {
        self.lock().first_down
    }

    /// Returns the number of the last task that the service created while it was not exclusive, or 0.
    pub(crate) fn last_not_exclusive(&self, service: ServiceId) -> u64 {
        let last = self.lock().last_not_exclusive.get(&service).copied();
        last.unwrap_or_default()
    }

    /// Returns true if the task was created from a stop-first spec.
    pub(crate) fn is_stop_first(&self, task: &Task) -> bool {
        let last = self.lock().last_overlapping.get(&task.service).copied();
        last.is_none_or(|last| task.number > last)
    }

    /// Records that an operator wrongly confirmed a host's loss. Exclusive containers may then run twice.
    pub(crate) fn record_false_confirmation(&self) {
        self.lock().has_false_confirmation = true;
    }

    pub(crate) fn has_false_confirmation(&self) -> bool {
        self.lock().has_false_confirmation
    }

    /// Returns the volumes that engines have under this name now.
    pub(crate) fn volumes_named(&self, name: &str) -> Vec<VolumeKey> {
        let key = |host: &Arc<Host>| {
            let mut volumes = host.engine.volumes().into_iter();
            let volume = volumes.find(|volume| volume.name == name)?;
            Some((host.name.clone(), volume.name, volume.created_nanos))
        };
        self.hosts.iter().filter_map(key).collect()
    }

    /// Records an acknowledged removal. It covers only the instances that the state referred to.
    pub(crate) fn note_removed(&self, volumes: Vec<VolumeKey>) {
        let mut state = self.lock();
        let State {
            tracked, removed, ..
        } = &mut *state;
        removed.extend(
            volumes
                .into_iter()
                .filter(|volume| tracked.contains(volume)),
        );
    }
}
