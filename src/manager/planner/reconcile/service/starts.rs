//! Decides when a task may be placed, and when it may start.
//!
//! **Invariant**: a `stop-first` replacement does not start before its predecessor has stopped.

use std::time::Duration;

use api_compat::swarm::task_state::TaskState;
use flotilla_model::TaskId;

use super::{NextSteps, ObservedTask, ServiceContext, after, exclusive, failover, update};
use crate::view::TaskObservation;

/// How long an engine may take to stop a container, beyond the service's grace and drain periods. The next task then
/// starts anyway.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Requeue interval for a service that waits for its dependencies.
pub(super) const DEPENDENCY_REQUEUE_DELAY: Duration = Duration::from_millis(500);

/// Starts the tasks that are due.
pub(super) fn start_due(context: &ServiceContext<'_>, next: &mut NextSteps) {
    for tasks in context.slots.values() {
        if failover::is_pending(tasks) {
            continue;
        }
        for (at, seen) in tasks.iter().enumerate().filter(|(_, seen)| seen.is_live()) {
            let task = seen.task;
            // Until its container exists, a move that spreads the service can be cancelled.
            let is_tentative =
                task.respread_target().is_some() && seen.observation != TaskObservation::Created;
            if task.desired < context.goal()
                && !is_tentative
                && task
                    .not_before
                    .is_none_or(|at| next.is_due(context.view, at))
                && !has_to_wait(context, &tasks[..at])
                && is_clear(context, tasks, next)
            {
                next.want(task.id, context.goal());
            }
        }
    }
}

/// Returns true if an earlier task in the slot is still running and must stop first.
fn has_to_wait(context: &ServiceContext<'_>, former: &[ObservedTask<'_>]) -> bool {
    let mut live = former.iter().filter(|seen| seen.is_live());
    // A new leader may have missed the event of a start that the state has recorded.
    let may_run = |seen: &ObservedTask<'_>| {
        seen.observation.may_run()
            || (seen.observation == TaskObservation::Created && seen.task.ran_at.is_some())
    };
    live.any(may_run) && update::stops_first(context, former)
}

/// Returns the tasks to place now. A task whose predecessor was rejected first waits for its restart delay.
pub(super) fn to_place(context: &ServiceContext<'_>, next: &mut NextSteps) -> Vec<TaskId> {
    let mut placed = Vec::new();
    for tasks in context.slots.values() {
        let Some(waiting) = tasks.iter().rfind(|seen| seen.task.is_waiting()) else {
            continue;
        };
        let mut former = tasks.iter().rev().map(|seen| seen.task);
        let was_rejected = former
            .any(|task| task.number < waiting.task.number && task.state == TaskState::Rejected);
        let not_before = waiting.task.not_before.filter(|_| was_rejected);
        if not_before.is_none_or(|at| next.is_due(context.view, at))
            && is_clear(context, tasks, next)
        {
            placed.push(waiting.task);
        }
    }
    if !placed.is_empty() && waits_for_others(context) {
        next.requeue_in(DEPENDENCY_REQUEUE_DELAY);
        let old = context
            .view
            .fallback(context.service)
            .map(|previous| previous.version);
        placed.retain(|task| Some(task.spec_version) == old);
    }
    placed.into_iter().map(|task| task.id).collect()
}

/// Returns true while a dependency is unmet. The tasks must not take capacity that the dependency needs.
fn waits_for_others(context: &ServiceContext<'_>) -> bool {
    let unmet = context
        .view
        .unmet_dependency(context.service, &context.spec);
    unmet.is_some()
}

/// Returns true if no other task in the slot is still stopping. The wait times out, unless the service is exclusive.
fn is_clear(
    context: &ServiceContext<'_>,
    tasks: &[ObservedTask<'_>],
    next: &mut NextSteps,
) -> bool {
    if context.is_exclusive() {
        return exclusive::unconfirmed(context.view, tasks).next().is_none();
    }
    let grace = context.spec.task.container.stop_grace.unwrap_or_default() + context.spec.drain();
    let leaving = tasks.iter().filter(|seen| {
        // A container that is shown as created may have a start in progress, or one whose event was missed.
        let is_unknown = matches!(
            seen.observation,
            TaskObservation::Unreachable | TaskObservation::Created
        );
        let is_unsettled = !seen.task.has_ended() || seen.holds_resources;
        let may_run = seen.observation.is_up() || (is_unknown && is_unsettled);
        !seen.is_live() && (may_run || seen.may_linger())
    });
    let timeout = grace + STOP_TIMEOUT;
    // Nobody stops a container while there is no leader, and a new one's clock may be ahead.
    let earliest = after(context.view.now, timeout.saturating_sub(context.term_age));
    let mut is_clear = true;
    for seen in leaving {
        let since = seen.task.desired_since.max(seen.task.state_since);
        is_clear &= next.is_due(context.view, after(since, timeout).max(earliest));
    }
    is_clear
}
