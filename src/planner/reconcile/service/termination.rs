//! Decides which tasks have ended, and how, from what is seen of their containers.
//!
//! **Invariant**: silence is no end. A task ends when its engine says so, or once its node is lost. A task that its
//! engine stopped in order to shut down has neither completed nor failed.

use std::time::Duration;

use api_compat::swarm::task_state::TaskState;
use flotilla_model::{RequestId, Task};
use flotilla_state::{SAFE_MOVES, TaskStep};

use super::{Next, Scene, Seen, after, failover, update};
use crate::reconcile::Progress;
use crate::view::{ExitCause, Sight, View};

/// An end: the state, what went wrong, and the exit code.
type End = (TaskState, Option<String>, Option<i32>);

pub(super) fn noticed(
    view: &View<'_>,
    progress: &Progress<'_>,
    scene: Option<&Scene<'_>>,
    seen: &[Seen<'_>],
    next: &mut Next,
) {
    for seen in seen.iter().filter(|seen| !seen.task.has_ended()) {
        let task = seen.task;
        let is_busy = task
            .request
            .is_some_and(|request| (progress.is_busy)(request));
        if seen.sight == Sight::Running && task.state < TaskState::Running && task.is_wanted() {
            next.step(TaskStep::Runs { task: task.id });
        }
        let is_kept = seen.sight == Sight::Lost
            && task.is_wanted()
            && scene.is_some_and(|scene| failover::keeps(scene, task));
        let end = end(view, seen).filter(|_| !is_busy && !is_kept);
        if let (Some(scene), Some((TaskState::Complete, ..))) = (scene, &end) {
            failover::cancel_after_completion(scene, task, next);
        }
        match end {
            Some((state, error, exit_code)) => next.step(TaskStep::Ended {
                task: task.id,
                state,
                error,
                exit_code,
                still_runs: seen.sight.is_up(),
                is_observed: is_observed(view, seen),
                fails_update: state != TaskState::Shutdown
                    && scene.is_some_and(|scene| update::is_failed_by(scene, task)),
            }),
            None => {
                let rest = task.node.and_then(|node| view.lost_in(node));
                let rest = rest.filter(|rest| *rest > Duration::ZERO);
                rest.into_iter().for_each(|rest| next.look_again_in(rest));
            }
        }
    }
}

/// Returns true if the task's engine shows that its container has run. A node that returns is marked ready only later.
fn is_observed(view: &View<'_>, seen: &Seen<'_>) -> bool {
    let has_run = seen.sight.is_up() || matches!(seen.sight, Sight::Ended(_));
    has_run && view.cluster.feature_level() >= SAFE_MOVES
}

/// The requests of ended tasks whose nodes were lost before their containers stopped. These are removed before the nodes take
/// work again, so that their slots need not wait for them.
pub(super) fn abandoned(view: &View<'_>, seen: &[Seen<'_>], next: &mut Next) -> Vec<RequestId> {
    let is_kept = |seen: &&Seen<'_>| seen.task.desired != TaskState::Remove;
    let mut abandoned = Vec::new();
    for seen in seen.iter().filter(is_kept).filter(|seen| seen.may_linger()) {
        let rest = seen.task.node.and_then(|node| view.lost_in(node));
        if seen.sight == Sight::Lost {
            abandoned.extend(seen.task.request);
        } else if let Some(rest) = rest.filter(|rest| !rest.is_zero()) {
            next.look_again_in(rest);
        }
    }
    abandoned
}

fn end(view: &View<'_>, seen: &Seen<'_>) -> Option<End> {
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
    let is_given_up = || {
        let is_gone = |node| match task.desired == TaskState::Remove {
            true => view.cluster.is_down(node),
            false => view.lost_in(node) == Some(Duration::ZERO) && !still_serves(),
        };
        task.node.is_some_and(is_gone) && !view.awaits_confirmed_loss(task)
    };
    let has_left = || {
        let node = task.node.and_then(|node| view.cluster.node(node));
        node.is_none()
    };
    let stopped = |code| Some((TaskState::Shutdown, None, code));
    let failed = |why: String, code| Some((TaskState::Failed, Some(why), code));
    match (seen.sight, task.is_wanted()) {
        (Sight::Unplaced | Sight::Unmade | Sight::Made | Sight::Gone | Sight::Lost, false) => {
            stopped(None)
        }
        (Sight::Ended(code), false) => stopped(code),
        // Its container is removed once the node is back.
        (Sight::Unseen, false) if is_given_up() => stopped(None),
        (Sight::Ended(Some(code)), true) => match view.exit_cause(view.container_of_task(task)?) {
            ExitCause::Own if code == 0 => Some((TaskState::Complete, None, Some(0))),
            ExitCause::Own => failed(format!("task: non-zero exit ({code})"), Some(code)),
            ExitCause::EngineShutdown => {
                let why = format!("the engine of node {} was restarted", node());
                Some((TaskState::Shutdown, Some(why), Some(code)))
            }
            ExitCause::Unknown => None,
        },
        (Sight::Ended(None), true) => {
            failed(format!("node {} has lost its container", node()), None)
        }
        (Sight::Unhealthy, true) => failed("unhealthy container".to_owned(), None),
        (Sight::Gone, true) if has_left() => {
            let why = "its node has left the cluster".to_owned();
            Some((TaskState::Orphaned, Some(why), None))
        }
        (Sight::Gone, true) => failed("its container was removed".to_owned(), None),
        (Sight::Lost, true) => {
            let why = format!("node {} is lost", node());
            Some((TaskState::Orphaned, Some(why), None))
        }
        (Sight::Unplaced | Sight::Unmade | Sight::Made, true)
        | (Sight::Starting | Sight::Running | Sight::Unseen, _)
        | (Sight::Unhealthy, false) => None,
    }
}

/// Returns true if the task ended so soon after its start that its spec may be why.
pub(super) fn is_early(task: &Task, now: jiff::Timestamp, monitor: Duration) -> bool {
    task.ran_at
        .is_none_or(|ran_at| now <= after(ran_at, monitor))
}
