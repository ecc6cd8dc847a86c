//! Decides when a job with a schedule runs.
//!
//! **Invariant**: a planned time is committed with the first tasks of its run, so no leader repeats it. Between two
//! runs a job gets no task, not even on a node that joins.

use std::time::Duration;

use api_compat::swarm::schedule::Schedule;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::Service;
use flotilla_state::TaskStep;
use jiff::Timestamp;

use super::{NextSteps, ObservedTask, ServiceContext, slots};
use crate::view::TaskObservation;

/// Fills the slots of a service. A scheduled job's slots are filled only during a run.
pub(super) fn fill_slots(context: &ServiceContext<'_>, next: &mut NextSteps) {
    let Some(schedule) = Schedule::of(&context.spec) else {
        return slots::reconcile(context, next);
    };
    // A single long timer would miss a jump of the wall clock.
    next.requeue_in(until_next_minute(context.view.now));
    let tasks = context.slots.values().flatten().copied();
    let live: Vec<_> = tasks.filter(ObservedTask::is_live).collect();
    match context.service.is_in_run {
        true => continue_run(context, &live, next),
        false => remove_pending(&live, next),
    }
    if next.steps.is_empty() {
        begin_or_skip(context, &schedule, &live, next);
    }
}

fn continue_run(context: &ServiceContext<'_>, live: &[ObservedTask<'_>], next: &mut NextSteps) {
    slots::reconcile(context, next);
    if next.steps.is_empty() && live.is_empty() {
        next.step(TaskStep::EndRun);
    }
}

/// Removes unplaced tasks of an earlier spec, which could block all future runs.
fn remove_pending(live: &[ObservedTask<'_>], next: &mut NextSteps) {
    for seen in live.iter().filter(|seen| seen.task.is_waiting()) {
        next.want(seen.task.id, TaskState::Remove);
    }
}

fn begin_or_skip(
    context: &ServiceContext<'_>,
    schedule: &Schedule,
    live: &[ObservedTask<'_>],
    next: &mut NextSteps,
) {
    let job = context.service;
    let since = job.job_planned.max(job.job_began).unwrap_or(job.created_at);
    let Some(planned) = schedule.due(since, context.view.now) else {
        return;
    };
    // A task that a new leader has not seen yet may have ended long ago.
    if live
        .iter()
        .any(|seen| seen.observation != TaskObservation::Unreachable)
    {
        next.step(TaskStep::SkipRun { planned });
    } else if live.is_empty() {
        next.step(TaskStep::BeginRun { planned });
        add_first_tasks(context, next);
    }
}

fn add_first_tasks(context: &ServiceContext<'_>, next: &mut NextSteps) {
    let begun = Service {
        job_iteration: context.service.job_iteration.saturating_add(1),
        ..context.service.clone()
    };
    let seen: Vec<_> = context.slots.values().flatten().copied().collect();
    if let Some(context) = ServiceContext::of(context.view, &begun, &seen) {
        slots::reconcile(&context, next);
    }
}

fn until_next_minute(now: Timestamp) -> Duration {
    let passed = now.as_millisecond().rem_euclid(60_000).unsigned_abs();
    Duration::from_millis(60_000 - passed)
}
