//! Replaces the tasks of a lost node, and cancels the replacement if the node returns first.
//!
//! The original task stays live while a standby is placed and its container is created. One commit then decides: either
//! the original is orphaned and the standby may start, or the standby is cancelled.
//!
//! **Invariant**: a standby never starts while its original is live.

use api_compat::swarm::schedule::Schedule;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Slot, Task};
use flotilla_state::TaskStep;

use super::{NextSteps, ObservedTask, ServiceContext, restarts};
use crate::view::TaskObservation;

/// Returns true if a task of a lost node is kept until its replacement is ready to start.
pub(super) fn keeps(context: &ServiceContext<'_>, task: &Task) -> bool {
    let view = context.view;
    let may_run = view.placement_of_task(task).is_some_and(|placement| {
        let node = view.cluster.node(placement.node);
        placement.container.is_some()
            && !context.is_unwanted(placement.node)
            && node.is_some_and(|node| !node.confirmed_lost)
    });
    // Only the current run of a job gets replacements.
    let is_replaceable = !context.spec.mode.is_job()
        || (context.is_current(task)
            && (context.service.is_in_run || Schedule::of(&context.spec).is_none()));
    may_run && task.desired >= TaskState::Running && is_replaceable
}

/// Returns true while a failover is undecided in the slot. No other stage starts or stops its tasks until then.
pub(super) fn is_pending(tasks: &[ObservedTask<'_>]) -> bool {
    let mut live = tasks.iter().filter(|seen| seen.is_live());
    live.any(|seen| {
        seen.observation == TaskObservation::Lost || standbys(tasks, seen.task).any(Task::is_live)
    })
}

/// Takes the next step of each failover.
pub(super) fn advance(context: &ServiceContext<'_>, next: &mut NextSteps) {
    for (slot, tasks) in &context.slots {
        match tasks.iter().rfind(|seen| is_lost(seen)) {
            Some(lost) if keeps(context, lost.task) => {
                replace(context, *slot, tasks, lost.task, next)
            }
            // It ends as soon as the leader's last request to its engine has failed.
            Some(_) => {}
            None => cancel_if_back(context, tasks, next),
        }
    }
}

fn is_lost(seen: &ObservedTask<'_>) -> bool {
    seen.is_live() && seen.observation == TaskObservation::Lost
}

/// Returns the tasks that were added because the node of `original` was lost, and that were never allowed to start.
fn standbys<'a>(
    tasks: &'a [ObservedTask<'a>],
    original: &'a Task,
) -> impl Iterator<Item = &'a Task> {
    let tasks = tasks.iter().map(|seen| seen.task);
    tasks.filter(move |task| task.is_standby_for(original))
}

fn replace(
    context: &ServiceContext<'_>,
    slot: Slot,
    tasks: &[ObservedTask<'_>],
    lost: &Task,
    next: &mut NextSteps,
) {
    let successor = tasks.iter().rfind(|seen| seen.is_live());
    let Some(successor) = successor.filter(|seen| seen.task.number > lost.number) else {
        match restarts::standby_for(context, slot, tasks, lost) {
            Some(step) => next.step(step),
            // A job has to finish. The task of any other service may still run when its node returns.
            None if context.spec.mode.is_job() => orphan(context, tasks, next),
            None => {}
        }
        return;
    };
    let task = successor.task;
    let fallback = restarts::fallback(context, tasks);
    let is_outdated = !context.is_current(task) && fallback != Some(task.spec_version);
    let is_unstarted = task.desired == TaskState::Ready;
    if is_outdated && is_unstarted {
        next.step(TaskStep::Cancel { task: task.id });
    } else if is_outdated && task.is_waiting() {
        next.want(task.id, TaskState::Shutdown);
    } else if successor.observation.is_up()
        || (successor.observation == TaskObservation::Created
            && task
                .not_before
                .is_none_or(|at| next.is_due(context.view, at)))
    {
        orphan(context, tasks, next);
    }
}

/// Marks the lost tasks of a slot as orphaned. Their containers are removed when their nodes return.
fn orphan(context: &ServiceContext<'_>, tasks: &[ObservedTask<'_>], next: &mut NextSteps) {
    for seen in tasks.iter().filter(|seen| is_lost(seen)) {
        let node = seen.task.node.map(|node| context.view.node_name(node));
        next.step(TaskStep::Ended {
            task: seen.task.id,
            state: TaskState::Orphaned,
            error: node.map(|node| format!("node {node} is lost")),
            exit_code: None,
            fails_update: false,
            still_runs: false,
            is_observed: false,
        });
    }
}

fn cancel_if_back(context: &ServiceContext<'_>, tasks: &[ObservedTask<'_>], next: &mut NextSteps) {
    let is_back = |seen: &&ObservedTask<'_>| {
        let is_ready = |node| context.view.cluster.is_ready(node);
        seen.is_live()
            && (seen.observation.is_up() || seen.observation == TaskObservation::Created)
            && seen.task.node.is_some_and(is_ready)
    };
    for original in tasks.iter().filter(is_back) {
        for standby in standbys(tasks, original.task) {
            next.step(TaskStep::Cancel { task: standby.id });
        }
    }
}

/// Cancels the standbys of a task that has completed. Its restart policy decides whether the slot needs another task.
pub(super) fn cancel_after_completion(
    context: &ServiceContext<'_>,
    original: &Task,
    next: &mut NextSteps,
) {
    for standby in standbys(context.tasks_in(original.slot), original) {
        next.step(TaskStep::Cancel { task: standby.id });
    }
}
