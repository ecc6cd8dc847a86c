//! Detects finished tasks and their outcomes from the observed containers.
//!
//! **Invariant**: a task ends only when its engine reports it or its node is lost, not when the node is merely
//! unreachable. A task stopped by an engine shutdown has neither completed nor failed.

use std::time::Duration;

use api_compat::extensions::labels::HOST_CONFIG;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{RequestId, Task};
use flotilla_state::{TaskStep, volume_moves};

use super::{NextSteps, ObservedTask, ServiceContext, after, failover, update};
use crate::reconcile::Progress;
use crate::view::{ExitCause, TaskObservation, View, services};

/// Requeue interval for a task that waits for its volumes to move.
const MOVE_REQUEUE_DELAY: Duration = Duration::from_secs(1);

/// A task's final state, error and exit code.
type Outcome = (TaskState, Option<String>, Option<i32>);

pub(super) fn detect(
    view: &View<'_>,
    progress: &Progress<'_>,
    context: Option<&ServiceContext<'_>>,
    seen: &[ObservedTask<'_>],
    next: &mut NextSteps,
) {
    for seen in seen.iter().filter(|seen| !seen.task.has_ended()) {
        let task = seen.task;
        let is_busy = task
            .request
            .is_some_and(|request| (progress.is_busy)(request));
        if seen.observation == TaskObservation::Running
            && task.state < TaskState::Running
            && task.is_wanted()
        {
            next.step(TaskStep::Runs { task: task.id });
        }
        if is_stopped_for_move(view, seen) {
            next.requeue_in(MOVE_REQUEUE_DELAY);
            continue;
        }
        let is_kept = seen.observation == TaskObservation::Lost
            && task.is_wanted()
            && context.is_some_and(|context| failover::keeps(context, task));
        let end = end(view, seen).filter(|_| !is_busy && !is_kept);
        if let (Some(context), Some((TaskState::Complete, ..))) = (context, &end) {
            failover::cancel_after_completion(context, task, next);
        }
        let is_excused = end
            .as_ref()
            .zip(context)
            .is_some_and(|((state, ..), context)| {
                matches!(state, TaskState::Failed | TaskState::Complete)
                    && is_excused(context, seen)
            });
        if is_excused {
            // Its successor then starts at once, and without using an attempt.
            next.want(task.id, TaskState::Shutdown);
        }
        match end {
            Some((state, error, exit_code)) => next.step(TaskStep::Ended {
                task: task.id,
                state,
                error,
                exit_code,
                still_runs: seen.observation.is_up(),
                is_observed: is_observed(seen),
                fails_update: !matches!(state, TaskState::Shutdown | TaskState::Orphaned)
                    && !is_excused
                    && context.is_some_and(|context| update::is_failed_by(context, task)),
            }),
            None => {
                let remaining = task.node.and_then(|node| view.lost_in(node));
                let remaining = remaining.filter(|remaining| *remaining > Duration::ZERO);
                remaining
                    .into_iter()
                    .for_each(|remaining| next.requeue_in(remaining));
            }
        }
    }
}

/// Returns true if something else has ended a task before it could show whether its spec works: a prune or a client
/// removed or stopped its container.
fn is_excused(context: &ServiceContext<'_>, seen: &ObservedTask<'_>) -> bool {
    let task = seen.task;
    let container = context.view.container_of_task(task);
    let is_removed = matches!(
        seen.observation,
        TaskObservation::Gone | TaskObservation::Ended(None)
    ) && !may_remove_itself(context);
    let is_unstarted = task.desired == TaskState::Ready && task.moved.is_none();
    let is_from_outside = is_removed || container.is_some_and(|it| it.was_stopped_by_signal());
    (is_removed && is_unstarted) || (is_from_outside && update::is_monitored(context, task))
}

/// Returns true if the engine may remove a task's container when it exits.
fn may_remove_itself(context: &ServiceContext<'_>) -> bool {
    let options = context.spec.labels.get(HOST_CONFIG);
    options.is_some_and(|it| it.to_ascii_lowercase().contains("autoremove"))
}

/// Returns true if a volume move has stopped the task. If the move fails, the same container starts again, because a
/// drained node would not take another task.
fn is_stopped_for_move(view: &View<'_>, seen: &ObservedTask<'_>) -> bool {
    let waits = |request| volume_moves::waits_for_volumes(view.cluster, request).is_some();
    matches!(seen.observation, TaskObservation::Ended(_))
        && seen.task.is_wanted()
        && seen.task.request.is_some_and(waits)
}

/// Returns true if the task's engine shows that its container has run. A node that returns is marked ready only later.
fn is_observed(seen: &ObservedTask<'_>) -> bool {
    seen.observation.is_up() || matches!(seen.observation, TaskObservation::Ended(_))
}

/// Returns the requests of ended tasks whose nodes were lost before their containers stopped. These are removed before
/// the nodes take work again, so that their slots need not wait for them.
pub(super) fn abandoned(
    view: &View<'_>,
    seen: &[ObservedTask<'_>],
    next: &mut NextSteps,
) -> Vec<RequestId> {
    let is_kept = |seen: &&ObservedTask<'_>| seen.task.desired != TaskState::Remove;
    let mut abandoned = Vec::new();
    for seen in seen.iter().filter(is_kept).filter(|seen| seen.may_linger()) {
        let remaining = seen.task.node.and_then(|node| view.lost_in(node));
        if seen.observation == TaskObservation::Lost {
            abandoned.extend(seen.task.request);
        } else if let Some(remaining) = remaining.filter(|remaining| !remaining.is_zero()) {
            next.requeue_in(remaining);
        }
    }
    abandoned
}

fn end(view: &View<'_>, seen: &ObservedTask<'_>) -> Option<Outcome> {
    let task = seen.task;
    let node = || {
        task.node
            .map_or_else(String::new, |node| view.node_name(node))
    };
    let still_serves = || {
        let placement = view.placement_of_task(task);
        placement.is_some_and(|placement| view.still_serves(placement))
    };
    // A successor may be waiting for this task to stop, so a node that is down but not lost is not enough.
    let is_abandoned = || {
        let is_gone = |node| match task.desired == TaskState::Remove {
            true => view.cluster.is_down(node),
            false => view.lost_in(node) == Some(Duration::ZERO) && !still_serves(),
        };
        task.node.is_some_and(is_gone) && !services::awaits_confirmed_loss(view, task)
    };
    let has_left = || {
        let node = task.node.and_then(|node| view.cluster.node(node));
        node.is_none()
    };
    let stopped = |code| Some((TaskState::Shutdown, None, code));
    let failed = |why: String, code| Some((TaskState::Failed, Some(why), code));
    match (seen.observation, task.is_wanted()) {
        (
            TaskObservation::Unplaced
            | TaskObservation::NotCreated
            | TaskObservation::Created
            | TaskObservation::Gone
            | TaskObservation::Lost,
            false,
        ) => stopped(None),
        (TaskObservation::Ended(code), false) => stopped(code),
        // Its container is removed once the node is back.
        (TaskObservation::Unreachable, false) if is_abandoned() => stopped(None),
        (TaskObservation::Ended(Some(code)), true) => {
            match view.exit_cause(view.container_of_task(task)?) {
                ExitCause::Own if code == 0 => Some((TaskState::Complete, None, Some(0))),
                ExitCause::Own => failed(format!("task: non-zero exit ({code})"), Some(code)),
                ExitCause::EngineShutdown => {
                    let why = format!("the engine of node {} was restarted", node());
                    Some((TaskState::Shutdown, Some(why), Some(code)))
                }
                ExitCause::Unknown => None,
            }
        }
        (TaskObservation::Ended(None), true) => {
            failed(format!("node {} has lost its container", node()), None)
        }
        (TaskObservation::Unhealthy, true) => failed("unhealthy container".to_owned(), None),
        (TaskObservation::Gone, true) if has_left() => {
            let why = "its node has left the cluster".to_owned();
            Some((TaskState::Orphaned, Some(why), None))
        }
        (TaskObservation::Gone, true) => failed("its container was removed".to_owned(), None),
        (TaskObservation::Lost, true) => {
            let why = format!("node {} is lost", node());
            Some((TaskState::Orphaned, Some(why), None))
        }
        (
            TaskObservation::Unplaced | TaskObservation::NotCreated | TaskObservation::Created,
            true,
        )
        | (
            TaskObservation::Starting | TaskObservation::Running | TaskObservation::Unreachable,
            _,
        )
        | (TaskObservation::Unhealthy, false) => None,
    }
}

/// Returns true if the task ended within the monitor period, so that its spec may be the cause.
pub(super) fn is_early(task: &Task, now: jiff::Timestamp, monitor: Duration) -> bool {
    task.ran_at
        .is_none_or(|ran_at| now <= after(ran_at, monitor))
}
