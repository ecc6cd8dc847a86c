//! Limits the history of finished tasks, whose containers are kept for their logs.
//!
//! **Invariant**: each slot keeps a bounded number of tasks and containers. The last task always stays, because its
//! outcome decides whether the slot restarts.

use std::collections::BTreeSet;

use api_compat::swarm::task_state::TaskState;
use flotilla_model::{RequestId, TaskId};
use flotilla_state::TaskStep;

use super::{NextSteps, ObservedTask, ServiceContext};
use crate::view::View;

/// Marks the oldest tasks for removal in slots that exceed the limit.
pub(super) fn prune(context: &ServiceContext<'_>, next: &mut NextSteps) {
    let swarm = context.view.cluster.swarm();
    let Some(limit) = swarm.map_or(Some(5), |swarm| swarm.task_history()) else {
        return;
    };
    let previous = context.view.fallback(context.service).and_then(|previous| {
        let attempts = previous.read().ok()?.task.restart.max_attempts;
        Some((previous.version, attempts))
    });
    for tasks in context.slots.values() {
        // A slot that a paused update has not reached counts its attempts by the previous restart policy.
        let last_version = tasks.last().map(|seen| seen.task.spec_version);
        let attempts = match previous {
            Some((version, attempts)) if last_version == Some(version) => attempts,
            _ => context.spec.task.restart.max_attempts,
        };
        let limit = match usize::try_from(attempts).unwrap_or(usize::MAX) {
            0 => limit,
            some => limit.max(some.saturating_add(1)),
        };
        let is_kept = |seen: &&ObservedTask<'_>| {
            seen.task.has_ended() && seen.task.desired < TaskState::Remove
        };
        let last = tasks.last().map(|seen| seen.task.id);
        let ended = tasks.iter().rev().filter(is_kept);
        let expired = ended.skip(limit).filter(|seen| Some(seen.task.id) != last);
        expired.for_each(|seen| next.want(seen.task.id, TaskState::Remove));
    }
}

/// Forgets tasks whose containers are gone. Returns the requests of those that are on nodes that are down: they are
/// removed once their nodes are back. The `unconfirmed` tasks of an exclusive service stay, because their slots wait
/// for them.
pub(super) fn forget_removed(
    view: &View<'_>,
    seen: &[ObservedTask<'_>],
    unconfirmed: &BTreeSet<TaskId>,
    next: &mut NextSteps,
) -> Vec<RequestId> {
    let expired = seen.iter().map(|seen| seen.task);
    let expired = expired.filter(|task| task.has_ended() && task.desired == TaskState::Remove);
    let expired = expired.filter(|task| !unconfirmed.contains(&task.id));
    let mut due = Vec::new();
    for task in expired {
        let Some(placement) = view.placement_of_task(task) else {
            next.step(TaskStep::Forget { task: task.id });
            continue;
        };
        let node = view.cluster.node(placement.node);
        let is_down = node.is_some_and(|node| node.is_down());
        due.extend(is_down.then_some(placement.request));
    }
    due
}
