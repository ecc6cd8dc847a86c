//! Decides when a job with a schedule runs.
//!
//! **Invariant**: a planned time is committed with the first tasks of its run, so no leader repeats it. Between two runs a job
//! gets no task, not even on a node that joins.

use std::time::Duration;

use api_compat::swarm::schedule::Schedule;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::Service;
use flotilla_state::TaskStep;
use jiff::Timestamp;

use super::{Next, Scene, Seen, slots};
use crate::view::Sight;

/// Fills the slots of a service. Those of a job with a schedule wait for its time.
pub(super) fn slots_in_time(scene: &Scene<'_>, next: &mut Next) {
    let Some(schedule) = Schedule::of(&scene.spec) else {
        return slots::changed(scene, next);
    };
    // One long pause would miss a step of the wall clock.
    next.look_again_in(until_next_minute(scene.view.now));
    let tasks = scene.slots.values().flatten().copied();
    let live: Vec<_> = tasks.filter(Seen::is_live).collect();
    match scene.service.is_in_run {
        true => go_on(scene, &live, next),
        false => give_up_waiting(&live, next),
    }
    if next.steps.is_empty() {
        begin_or_skip(scene, &schedule, &live, next);
    }
}

fn go_on(scene: &Scene<'_>, live: &[Seen<'_>], next: &mut Next) {
    slots::changed(scene, next);
    if next.steps.is_empty() && live.is_empty() {
        next.step(TaskStep::EndRun);
    }
}

/// Removes the tasks of a former spec that have found no node. They could hold up all further runs.
fn give_up_waiting(live: &[Seen<'_>], next: &mut Next) {
    for seen in live.iter().filter(|seen| seen.task.is_waiting()) {
        next.want(seen.task.id, TaskState::Remove);
    }
}

fn begin_or_skip(scene: &Scene<'_>, schedule: &Schedule, live: &[Seen<'_>], next: &mut Next) {
    let job = scene.service;
    let since = job.job_planned.max(job.job_began).unwrap_or(job.created_at);
    let Some(planned) = schedule.due(since, scene.view.now) else {
        return;
    };
    // A task that a new leader has not seen yet may have ended long ago.
    if live.iter().any(|seen| seen.sight != Sight::Unseen) {
        next.step(TaskStep::SkipRun { planned });
    } else if live.is_empty() {
        next.step(TaskStep::BeginRun { planned });
        add_first_tasks(scene, next);
    }
}

fn add_first_tasks(scene: &Scene<'_>, next: &mut Next) {
    let begun = Service {
        job_iteration: scene.service.job_iteration.saturating_add(1),
        ..scene.service.clone()
    };
    let seen: Vec<_> = scene.slots.values().flatten().copied().collect();
    if let Some(scene) = Scene::of(scene.view, &begun, &seen) {
        slots::changed(&scene, next);
    }
}

fn until_next_minute(now: Timestamp) -> Duration {
    let passed = now.as_millisecond().rem_euclid(60_000).unsigned_abs();
    Duration::from_millis(60_000 - passed)
}
