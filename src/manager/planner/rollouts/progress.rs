//! Drives a rollout, and decides whether that of a stack has succeeded or failed.
//!
//! **Invariant**: it succeeds only if the tasks of all changed services are observed to run at the same time.

use std::collections::BTreeMap;
use std::time::Duration;

use api_compat::swarm::service_spec::{Mode, ServiceSpec};
use api_compat::swarm::task_state::TaskState;
use flotilla_model::deploy::ComposeService;
use flotilla_model::revision::ProjectKey;
use flotilla_model::{RequestId, Service, ServiceId, Task};
use flotilla_state::projects::{Awaited, Rollout};
use jiff::Timestamp;

use super::{RolloutFailure, pre_deploy};
use crate::deploys;
use crate::reconcile::{Action, Progress};
use crate::trial::{self, PERIOD};
use crate::view::{View, services};

/// The interval at which a rollout is reconciled, because it depends on the time.
const REQUEUE_DELAY: Duration = Duration::from_millis(250);
/// How long the rollback of a project waits until no manager of 0.4.0 is left. Those cannot apply its steps.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);

/// The outcome of a rollout, or of its reversal.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All services are ready.
    Succeeded,
    /// One has failed.
    Failed(RolloutFailure),
    /// These have made no progress for too long.
    TimedOut(Vec<ServiceId>),
}

/// The state of one service.
#[derive(Debug, PartialEq, Eq)]
enum State {
    Ready,
    Working(String),
    /// Its tasks keep ending. They may only be waiting for another service.
    Crashing(RolloutFailure),
    Failed(RolloutFailure),
}

/// Returns the next actions for a rollout.
pub(crate) fn actions(view: &View<'_>, progress: &Progress<'_>, id: RequestId) -> Vec<Action> {
    let Some((project, rollout)) = view.cluster.rollout_with(id) else {
        return Vec::new();
    };
    let mut actions = vec![Action::Requeue(REQUEUE_DELAY)];
    let service = ComposeService::any_of(project);
    if decide(view, project, rollout, (progress.term_age)()).is_some() {
        actions.push(Action::Conclude(id));
    } else if !project.is_stack && (rollout.is_complete || rollout.restores.is_none()) {
        match deploys::outcome::decide(view, progress, &service) {
            Some(action) => actions.push(action),
            None => actions.extend(deploys::starts::of_rollback(view, progress, &service)),
        }
    }
    actions
}

/// Returns the outcome, once there is one. `term_age` is how long this manager has been the leader.
pub fn decide(
    view: &View<'_>,
    project: &ProjectKey,
    rollout: &Rollout,
    term_age: Duration,
) -> Option<Verdict> {
    if !project.is_stack && !view.cluster.deploys_whole_projects() {
        let reason =
            "a manager of the previous release has begun it: finish the upgrade, and try again";
        return (term_age > UPGRADE_TIMEOUT)
            .then(|| Verdict::Failed(RolloutFailure::new(reason.to_owned())));
    }
    if !project.is_stack {
        let service = ComposeService::any_of(project);
        let has_ended = view.cluster.undecided_with(&service).next().is_none()
            && (rollout.is_complete || rollout.restores.is_none());
        return has_ended.then_some(Verdict::Succeeded);
    }
    let mut working = Vec::new();
    let mut crashing = None;
    for (id, awaited) in &rollout.awaited {
        match state(view, rollout, *id, awaited) {
            State::Ready => {}
            State::Working(_) => working.push(*id),
            State::Crashing(failure) => crashing = Some(failure),
            State::Failed(failure) => return Some(Verdict::Failed(failure)),
        }
    }
    let timeout = Duration::from_secs(rollout.timeout_seconds.into());
    let pause = Duration::try_from(view.now.duration_since(last_progress(view, rollout)))
        .unwrap_or_default();
    let is_overdue = pause.min(term_age) > timeout;
    match crashing {
        Some(failure) if is_overdue || (working.is_empty() && has_crashed_last(view, rollout)) => {
            Some(Verdict::Failed(failure))
        }
        None if working.is_empty() => Some(Verdict::Succeeded),
        _ => is_overdue.then_some(Verdict::TimedOut(working)),
    }
}

/// Describes the state of each service.
pub fn describe(view: &View<'_>, rollout: &Rollout) -> BTreeMap<String, String> {
    let existing = rollout.awaited.iter().filter(|(id, _)| {
        view.cluster
            .service(**id)
            .is_some_and(|it| !it.is_cancelled)
    });
    let text = |state| match state {
        State::Ready => "ready".to_owned(),
        State::Working(text) => text,
        State::Crashing(_) => "its tasks keep ending".to_owned(),
        State::Failed(_) => "failed".to_owned(),
    };
    existing
        .map(|(id, awaited)| {
            (
                awaited.name.clone(),
                text(state(view, rollout, *id, awaited)),
            )
        })
        .collect()
}

fn state(view: &View<'_>, rollout: &Rollout, id: ServiceId, awaited: &Awaited) -> State {
    let name = &awaited.name;
    let is_reverted = rollout.failure.is_some();
    let found = view
        .cluster
        .service(id)
        .and_then(|service| Some((service, service.spec.read().ok()?)));
    let Some((service, spec)) = found else {
        return if is_reverted {
            State::Ready
        } else {
            State::Failed(RolloutFailure::new(format!("{name} was removed")))
        };
    };
    if spec.mode.is_job() && (is_reverted || !spec.runs_once()) {
        return State::Ready;
    }
    if let Some(reason) = view
        .cluster
        .pre_deploy(id)
        .and_then(|command| command.failure.clone())
    {
        // After a reversal, this is the failure that the service had before.
        return if is_reverted {
            State::Ready
        } else {
            State::Failed(RolloutFailure::new(reason))
        };
    }
    let version = if is_reverted {
        service.spec.version
    } else {
        awaited.version
    };
    let failure = |otherwise: &str| {
        let ended = view
            .cluster
            .tasks_of(id)
            .filter(|task| task.spec_version == version && has_ended_by_itself(task));
        let last = ended.max_by_key(|task| task.number);
        last.map_or_else(
            || RolloutFailure::new(format!("{name} {otherwise}")),
            |task| RolloutFailure::of_task(view, name, task),
        )
    };
    if service.spec.version != version {
        return State::Failed(failure("was changed or rolled back meanwhile"));
    }
    if service
        .update
        .as_ref()
        .is_some_and(|update| update.state.is_paused())
    {
        return State::Failed(failure("has paused its update"));
    }
    if let Some(reason) = view.unmet_dependency(service, &spec) {
        return State::Working(reason);
    }
    match readiness(view, rollout, service, &spec) {
        State::Working(_) if view.why_failing(service).is_some() => {
            State::Crashing(failure("keeps failing"))
        }
        other => other,
    }
}

fn readiness(view: &View<'_>, rollout: &Rollout, service: &Service, spec: &ServiceSpec) -> State {
    let current = view.cluster.tasks_of(service.id).filter(|task| {
        service.is_current(task)
            && task.desired != TaskState::Remove
            && !services::is_global_on_down_node(view, task)
    });
    let mut tasks: Vec<_> = current.collect();
    tasks.sort_by_key(|task| task.number);
    let newest: BTreeMap<_, _> = tasks.into_iter().map(|task| (task.slot, task)).collect();
    let has_lasted = |since: Timestamp| since + PERIOD <= view.now;
    let is_ready = |task: &Task| match task.state {
        // A task that is to be restarted has a successor by now.
        TaskState::Complete => spec.mode.is_job() || has_lasted(task.state_since),
        _ => {
            let trial = trial::of_task(task, services::observe(view, task), PERIOD, false);
            !spec.mode.is_job() && task.is_live() && trial.has_passed(view.now)
        }
    };
    let ready = newest.values().filter(|task| is_ready(task)).count() as u64;
    let (wanted, is_known) = match spec.mode {
        Mode::Replicated { replicas: wanted } | Mode::ReplicatedJob { total: wanted, .. } => {
            (wanted, true)
        }
        Mode::Global | Mode::GlobalJob => {
            let wanted = newest
                .values()
                .filter(|task| task.is_wanted() || is_ready(task));
            (wanted.count() as u64, has_lasted(rollout.since))
        }
    };
    let is_updating = service
        .update
        .as_ref()
        .is_some_and(|update| update.state.is_in_progress());
    if is_known && ready >= wanted && !is_updating {
        return State::Ready;
    }
    State::Working(format!("{ready} of {wanted} tasks ready"))
}

fn has_ended_by_itself(task: &Task) -> bool {
    matches!(
        task.state,
        TaskState::Failed | TaskState::Rejected | TaskState::Complete
    )
}

/// Returns true if a task has failed although it began after all others were running, or gets no further attempt.
fn has_crashed_last(view: &View<'_>, rollout: &Rollout) -> bool {
    let all = rollout
        .awaited
        .keys()
        .filter_map(|id| view.cluster.service(*id));
    let (failing, others): (Vec<_>, Vec<_>) =
        all.partition(|service| view.why_failing(service).is_some());
    let last_start = others
        .iter()
        .flat_map(|service| view.cluster.tasks_of(service.id))
        .filter_map(|task| task.ran_at)
        .max();
    failing.iter().any(|service| {
        let tasks = || view.cluster.tasks_of(service.id);
        !tasks().any(|task| task.is_live())
            || tasks().any(|task| has_ended_by_itself(task) && Some(task.created_at) > last_start)
    })
}

/// Returns the time from which the timeout counts. A migration that is running counts as progress, and so do an update's delays.
fn last_progress(view: &View<'_>, rollout: &Rollout) -> Timestamp {
    let of_service = |id: &ServiceId| {
        let service = view.cluster.service(*id)?;
        let spec = service.spec.read().ok()?;
        let current = || {
            view.cluster
                .tasks_of(*id)
                .filter(|task| service.is_current(task))
        };
        // A job that keeps failing must not hold the rollout for ever.
        let is_in_time = |task: &Task| {
            task.attempts.all == 0
                || task.created_at.duration_since(rollout.since).as_secs()
                    < rollout.timeout_seconds.into()
        };
        let is_migrating = view
            .cluster
            .pre_deploy(*id)
            .is_some_and(|command| pre_deploy::is_running(view.cluster, command))
            || (spec.runs_once()
                && current().any(|task| task.state == TaskState::Running && is_in_time(task)));
        if is_migrating && rollout.failure.is_none() {
            return Some(view.now);
        }
        let config = if rollout.failure.is_some() {
            &spec.rollback
        } else {
            &spec.update
        };
        let started = current()
            .filter(|task| task.attempts.all == 0)
            .filter_map(|task| task.ran_at)
            .max()
            .filter(|at| *at >= rollout.since);
        let completed = view
            .cluster
            .tasks_of(*id)
            .filter(|task| spec.runs_once() && task.state == TaskState::Complete);
        started
            .max(completed.map(|task| task.state_since).max())?
            .saturating_add(config.delay.saturating_add(config.monitor))
            .ok()
    };
    rollout
        .awaited
        .keys()
        .filter_map(of_service)
        .fold(rollout.since, Timestamp::max)
}
