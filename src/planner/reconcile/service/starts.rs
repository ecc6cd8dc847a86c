//! Decides when a task may have a node, and when it may start.
//!
//! **Invariant**: a task that replaces one which has to stop first does not start before that is out of the way.

use std::time::Duration;

use api_compat::swarm::task_state::TaskState;
use flotilla_model::TaskId;

use super::{Next, Scene, Seen, after, exclusive, failover, update};
use crate::view::Sight;

/// The time that engines have to stop a container, beyond the times that its service gives. After that the next task starts.
const STOPS_WITHIN: Duration = Duration::from_secs(60);
/// The pause between two looks at the services that a service waits for.
const DEPENDENCIES_AGAIN: Duration = Duration::from_millis(500);

/// Starts tasks whose time has come.
pub(super) fn due(scene: &Scene<'_>, next: &mut Next) {
    for tasks in scene.slots.values() {
        if failover::is_pending(tasks) {
            continue;
        }
        for (at, seen) in tasks.iter().enumerate().filter(|(_, seen)| seen.is_live()) {
            let task = seen.task;
            // Until its container exists, a move that spreads the service can be cancelled.
            let is_tentative = task.respread_target().is_some() && seen.sight != Sight::Made;
            if task.desired < scene.goal()
                && !is_tentative
                && task.not_before.is_none_or(|at| next.is_due(scene.view, at))
                && !has_to_wait(scene, &tasks[..at])
                && is_clear(scene, tasks, next)
            {
                next.want(task.id, scene.goal());
            }
        }
    }
}

/// Returns true if a task before this one in the slot still runs, and is to stop first.
fn has_to_wait(scene: &Scene<'_>, former: &[Seen<'_>]) -> bool {
    let mut live = former.iter().filter(|seen| seen.is_live());
    // A new leader may have missed the event of a start that the state has recorded.
    let may_run = |seen: &Seen<'_>| {
        seen.sight.may_run() || (seen.sight == Sight::Made && seen.task.ran_at.is_some())
    };
    live.any(may_run) && update::stops_first(scene, former)
}

/// The tasks that need a node now. One whose predecessor could not be made waits for its time first.
pub(super) fn to_place(scene: &Scene<'_>, next: &mut Next) -> Vec<TaskId> {
    let mut placed = Vec::new();
    for tasks in scene.slots.values() {
        let Some(waiting) = tasks.iter().rfind(|seen| seen.task.is_waiting()) else {
            continue;
        };
        let mut former = tasks.iter().rev().map(|seen| seen.task);
        let was_rejected = former
            .any(|task| task.number < waiting.task.number && task.state == TaskState::Rejected);
        let not_before = waiting.task.not_before.filter(|_| was_rejected);
        if not_before.is_none_or(|at| next.is_due(scene.view, at)) && is_clear(scene, tasks, next) {
            placed.push(waiting.task.id);
        }
    }
    if !placed.is_empty() && waits_for_others(scene) {
        next.look_again_in(DEPENDENCIES_AGAIN);
        placed.clear();
    }
    placed
}

/// Returns true while the service waits for another one. Its tasks must not take the room which that one needs.
fn waits_for_others(scene: &Scene<'_>) -> bool {
    let unmet = scene.view.unmet_dependency(scene.service, &scene.spec);
    unmet.is_some()
}

/// Returns true if no other task of the slot runs that is to stop. An engine that does not manage to stop one is not waited for
/// for ever, unless the service is exclusive.
fn is_clear(scene: &Scene<'_>, tasks: &[Seen<'_>], next: &mut Next) -> bool {
    if scene.spec.is_exclusive() {
        return exclusive::unconfirmed(scene.view, tasks).next().is_none();
    }
    let grace = scene.spec.task.container.stop_grace.unwrap_or_default() + scene.spec.drain();
    let leaving = tasks.iter().filter(|seen| {
        // A container that is shown as created may have a start in progress, or one whose event was missed.
        let is_unknown = matches!(seen.sight, Sight::Unseen | Sight::Made);
        let is_unsettled = !seen.task.has_ended() || seen.holds_resources;
        let may_run = seen.sight.is_up() || (is_unknown && is_unsettled);
        !seen.is_live() && (may_run || seen.may_linger())
    });
    let mut is_clear = true;
    for seen in leaving {
        let since = seen.task.desired_since.max(seen.task.state_since);
        is_clear &= next.is_due(scene.view, after(since, grace + STOPS_WITHIN));
    }
    is_clear
}
