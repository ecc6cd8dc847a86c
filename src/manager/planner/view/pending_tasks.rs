//! Explains why a task is pending although a node would fit.
//!
//! **Invariant**: a task that has been pending for more than a moment has a reason.

use flotilla_model::Task;
use jiff::SignedDuration;

use super::View;
use crate::view::services;

/// Tasks are normally assigned within this time. Clients show a reason as an error, so there is none before.
const NORMAL_DELAY: SignedDuration = SignedDuration::from_secs(2);

impl View<'_> {
    /// Returns why a task has no node yet, for the case that the scheduler has no objection.
    pub fn why_pending(&self, task: &Task) -> Option<String> {
        if !task.is_waiting() || self.now.duration_since(task.created_at) < NORMAL_DELAY {
            return None;
        }
        let mut same_slot = self.cluster.tasks_in(task.service, task.slot);
        let stopping =
            same_slot.find(|other| !other.is_live() && services::observe(self, other).may_run());
        if let Some((other, node)) = stopping.and_then(|other| Some((other.id, other.node?))) {
            let node = self.node_name(node);
            return Some(format!("waiting for task {other} to stop on node {node}"));
        }
        let why = match task.not_before.is_some_and(|at| at > self.now) {
            true => "waiting for the restart delay",
            false => "waiting for its image to be pulled, or for its turn to be scheduled",
        };
        Some(why.to_owned())
    }
}
