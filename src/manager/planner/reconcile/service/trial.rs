//! Keeps a bad version from replacing good tasks.
//!
//! A version is *proven* once one of its tasks has run for the trial period. Until then an update replaces one batch. A
//! slot is *failing* from the failure of its new task until a later one has run for that period.
//!
//! **Invariant**: no other good task stops while a slot is failing, unless the update's settings tolerate the failure.

use api_compat::swarm::task_spec::RestartCondition;
use std::collections::BTreeSet;
use std::time::Duration;

use api_compat::swarm::service_spec::FailureAction;
use flotilla_model::{Slot, Task, Update};
use flotilla_state::TaskStep;
use jiff::Timestamp;

use super::{NextSteps, ObservedTask, ServiceContext, restarts, termination, update};
use crate::trial::{self, Trial};
use crate::view::TaskObservation;

/// The trial period is the update's monitor period, up to this limit.
const MAX_PERIOD: Duration = Duration::from_secs(10);

/// What an update may do in one pass.
#[derive(Debug)]
pub(super) struct Limit {
    /// The slots in which the new version fails.
    pub(super) failing: BTreeSet<Slot>,
    /// True if the update has to wait for those slots.
    pub(super) is_held: bool,
    /// The number of other slots whose running tasks may be replaced.
    pub(super) replacements: usize,
}

impl Limit {
    /// `serving` is the number of slots with a running task.
    pub(super) fn of(context: &ServiceContext<'_>, serving: usize, next: &mut NextSteps) -> Self {
        let slots = context.slots.iter();
        let failing = slots.filter(|(_, tasks)| failure(context, tasks, next).is_some());
        let failing: BTreeSet<_> = failing.map(|(slot, _)| *slot).collect();
        let is_held =
            guarded(context).is_some_and(|update| !context.tolerates(update, failing.len() as u64));
        let is_on_trial = |(slot, tasks): (&Slot, &Vec<ObservedTask<'_>>)| {
            !failing.contains(slot) && has_candidate(context, *slot, tasks)
        };
        // The new version can be tried in a slot that serves nobody.
        let is_spare = |(slot, tasks): (&Slot, &Vec<ObservedTask<'_>>)| {
            let is_outdated =
                |seen: &ObservedTask<'_>| seen.is_live() && !context.is_current(seen.task);
            !failing.contains(slot)
                && !tasks.iter().any(update::serves)
                && tasks.iter().any(is_outdated)
                && is_available(context, *slot, tasks)
        };
        let replacements = if is_held && !failing.is_empty() {
            0
        } else if is_proven(context) || context.update_config().parallelism == 0 {
            usize::MAX
        } else if context.slots.iter().any(is_on_trial)
            || (serving == 1 && context.slots.iter().any(is_spare))
        {
            0
        } else {
            serving.saturating_sub(1).max(1)
        };
        Self {
            is_held: is_held && !failing.is_empty(),
            failing,
            replacements,
        }
    }
}

/// Returns the service's unfinished update, unless it is to continue whatever happens.
fn guarded<'a>(context: &ServiceContext<'a>) -> Option<&'a Update> {
    let update = context.service.update.as_ref()?;
    let is_guarded = (update.state.is_in_progress() || update.state.is_paused())
        && context.update_config().failure_action != FailureAction::Continue;
    is_guarded.then_some(update)
}

/// Returns true during an update that stops when its tasks fail.
pub(super) fn is_guarded(context: &ServiceContext<'_>) -> bool {
    guarded(context).is_some()
}

/// Returns true if the current version needs no more trial.
pub(super) fn is_proven(context: &ServiceContext<'_>) -> bool {
    guarded(context).is_none_or(|update| update.is_proven)
}

/// Returns true while an update has neither proved its version nor paused.
pub(super) fn is_undecided(context: &ServiceContext<'_>) -> bool {
    guarded(context).is_some_and(|update| update.state.is_in_progress() && !update.is_proven)
}

/// Records that the version is proven.
pub(super) fn record(context: &ServiceContext<'_>, next: &mut NextSteps) {
    if is_proven(context) {
        return;
    }
    let tasks = context.slots.values().flatten();
    let current = tasks.filter(|seen| context.is_current(seen.task));
    let first = current.filter_map(|seen| passes_at(context, seen)).min();
    if first.is_some_and(|at| next.is_due(context.view, at)) {
        let spec_version = context.service.spec.version;
        next.step(TaskStep::Proven { spec_version });
    }
}

/// Returns true while the predecessor of this running task has to run on, because the task may yet fail.
pub(super) fn is_pending(
    context: &ServiceContext<'_>,
    seen: &ObservedTask<'_>,
    next: &mut NextSteps,
) -> bool {
    let is_retry = guarded(context).is_some() && seen.task.attempts.all > 0;
    context.is_current(seen.task)
        && (is_retry || !is_proven(context))
        && !has_passed(context, seen, next)
}

/// Returns the last failed task of a failing slot.
pub(super) fn failure<'a>(
    context: &ServiceContext<'_>,
    tasks: &[ObservedTask<'a>],
    next: &mut NextSteps,
) -> Option<&'a Task> {
    guarded(context)?;
    let current = tasks.iter().rev();
    let mut current = current.take_while(|seen| context.is_current(seen.task));
    let from_end = current.position(|seen| evaluate(context, seen) == Trial::Failed)?;
    let (until_failure, later) = tasks.split_at(tasks.len() - from_end);
    let failed = until_failure.last()?.task;
    let is_failing = is_available(context, failed.slot, tasks)
        && (is_early(context, failed) || later.iter().any(ObservedTask::is_live))
        && !later.iter().any(|seen| has_passed(context, seen, next));
    is_failing.then_some(failed)
}

/// Returns the early failures that an update cannot wait out: they have happened again since it began or was resumed, or
/// the restart policy allows no other attempt.
pub(super) fn confirmed_failures<'a>(
    context: &ServiceContext<'a>,
    update: &Update,
) -> Vec<&'a Task> {
    let failures = context.slots.iter().filter_map(|(slot, tasks)| {
        let failed = failure(context, tasks, &mut NextSteps::default())?;
        let is_final = || {
            tasks.last().is_some_and(|seen| seen.task.id == failed.id)
                && restarts::next_in(context, *slot, tasks).is_none()
        };
        let is_confirmed = failed.state_since > update.started_at || is_final();
        (is_early(context, failed) && is_confirmed).then_some(failed)
    });
    failures.collect()
}

/// Returns true if the slot has a new task whose result is worth waiting for.
fn has_candidate(context: &ServiceContext<'_>, slot: Slot, tasks: &[ObservedTask<'_>]) -> bool {
    // An additional replica may fit only after the update has freed capacity.
    let is_candidate = |seen: &ObservedTask<'_>| {
        seen.is_live()
            && context.is_current(seen.task)
            && !(seen.lacks_capacity.is_some() && tasks.len() == 1)
    };
    is_available(context, slot, tasks) && tasks.iter().any(is_candidate)
}

/// Returns false if the slot depends on a node that is away or takes no task. An update never waits for one.
fn is_available(context: &ServiceContext<'_>, slot: Slot, tasks: &[ObservedTask<'_>]) -> bool {
    let takes_tasks = match slot {
        Slot::Replica(_) => true,
        Slot::OnNode(id) => {
            let node = context.view.cluster.node(id);
            node.is_some_and(|node| node.is_ready() && node.is_schedulable() && context.fits(node))
        }
    };
    let is_away = |seen: &ObservedTask<'_>| {
        seen.is_live()
            && matches!(
                seen.observation,
                TaskObservation::Unreachable | TaskObservation::Lost
            )
    };
    takes_tasks && !tasks.iter().any(is_away)
}

fn evaluate(context: &ServiceContext<'_>, seen: &ObservedTask<'_>) -> Trial {
    let may_complete = context.spec.task.restart.condition != RestartCondition::Any
        || !is_early(context, seen.task);
    let period = context.update_config().monitor.min(MAX_PERIOD);
    trial::of_task(seen.task, seen.observation, period, may_complete)
}

fn is_early(context: &ServiceContext<'_>, task: &Task) -> bool {
    termination::is_early(task, task.state_since, context.update_config().monitor)
}

fn has_passed(context: &ServiceContext<'_>, seen: &ObservedTask<'_>, next: &mut NextSteps) -> bool {
    passes_at(context, seen).is_some_and(|at| next.is_due(context.view, at))
}

/// Returns the end of the task's trial period, if it has run until then or is still running.
fn passes_at(context: &ServiceContext<'_>, seen: &ObservedTask<'_>) -> Option<Timestamp> {
    match evaluate(context, seen) {
        Trial::PassesAt(end) => Some(end),
        Trial::Waiting | Trial::Completed | Trial::Failed => None,
    }
}
