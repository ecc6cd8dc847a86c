//! Decides which ended tasks are kept. Their containers have their output.
//!
//! **Invariant**: each slot keeps a limited number of them, so engines keep a limited number of containers. The last task of a slot
//! stays, since its end decides whether there is another one.

use std::collections::BTreeSet;

use api_compat::swarm::task_state::TaskState;
use flotilla_model::{RequestId, TaskId};
use flotilla_state::TaskStep;

use super::{Next, Scene, Seen};
use crate::view::View;

/// Gives up the oldest tasks of slots that have too many.
pub(super) fn over(scene: &Scene<'_>, next: &mut Next) {
    let swarm = scene.view.cluster.swarm();
    let Some(limit) = swarm.map_or(Some(5), |swarm| swarm.task_history()) else {
        return;
    };
    let attempts = scene.spec.task.restart.max_attempts;
    let attempts = usize::try_from(attempts).unwrap_or(usize::MAX);
    let limit = match attempts {
        0 => limit,
        some => limit.max(some.saturating_add(1)),
    };
    for tasks in scene.slots.values() {
        let is_kept =
            |seen: &&Seen<'_>| seen.task.has_ended() && seen.task.desired < TaskState::Remove;
        let last = tasks.last().map(|seen| seen.task.id);
        let ended = tasks.iter().rev().filter(is_kept);
        let over = ended.skip(limit).filter(|seen| Some(seen.task.id) != last);
        over.for_each(|seen| next.want(seen.task.id, TaskState::Remove));
    }
}

/// Forgets tasks whose containers are gone. Returns the requests of those that are on nodes that are down: they are removed once
/// their nodes are back. The `unconfirmed` tasks of an exclusive service stay, because their slots wait for them.
pub(super) fn forgotten(
    view: &View<'_>,
    seen: &[Seen<'_>],
    unconfirmed: &BTreeSet<TaskId>,
    next: &mut Next,
) -> Vec<RequestId> {
    let over = seen.iter().map(|seen| seen.task);
    let over = over.filter(|task| task.has_ended() && task.desired == TaskState::Remove);
    let over = over.filter(|task| !unconfirmed.contains(&task.id));
    let mut due = Vec::new();
    for task in over {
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
