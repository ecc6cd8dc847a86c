//! Applies the restart policy: decides whether an empty slot gets a new task, and when it may start.
//!
//! **Invariant**: all inputs are in the slot's task records, so a leader change neither forgets an attempt nor shortens
//! a delay.

use std::time::Duration;

use api_compat::swarm::task_spec::{RestartCondition, RestartPolicy};
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Attempts, Backoff, NodeId, Slot, Task, TaskMove};
use flotilla_state::TaskStep;
use jiff::Timestamp;

use super::{ObservedTask, ServiceContext, after};

/// A task that runs for this long resets the backoff.
const BACKOFF_RESET: Duration = Duration::from_secs(300);
/// The number of consecutive early exits before the backoff starts.
const BACKOFF_THRESHOLD: u32 = 5;
/// The minimum base delay of the backoff.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum backoff.
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// Returns the next task for an empty slot, or `None` if the restart policy allows none.
pub(super) fn next_in(
    context: &ServiceContext<'_>,
    slot: Slot,
    tasks: &[ObservedTask<'_>],
) -> Option<TaskStep> {
    let last = tasks.last().map(|seen| seen.task);
    // A slot that was scaled away starts afresh, even if its former tasks are still being removed.
    let has_history = tasks
        .iter()
        .any(|seen| seen.task.desired < TaskState::Remove);
    let fallback = fallback(context, tasks);
    let over =
        last.filter(|last| has_history && is_repeated(context, last, fallback) && !last.is_live());
    let (not_before, attempts) = match over {
        Some(last) => after_end(context, last, tasks)?,
        None => (None, Attempts::default()),
    };
    let must_wait = not_before.is_some() || tasks.iter().any(|seen| seen.observation.may_run());
    Some(TaskStep::Add {
        slot,
        desired: match must_wait {
            true => TaskState::Ready,
            false => context.goal(),
        },
        not_before,
        attempts,
        moved: last.and_then(|last| displacement(context, last)),
        uses_previous: fallback.is_some(),
    })
}

/// Returns the spec version from before a paused or waiting update, if the update has not stopped the slot's task.
pub(super) fn fallback(context: &ServiceContext<'_>, tasks: &[ObservedTask<'_>]) -> Option<u64> {
    let previous = context.view.fallback(context.service)?;
    let kept = || {
        let tasks = tasks.iter().map(|seen| seen.task);
        tasks.filter(|task| task.desired < TaskState::Remove)
    };
    let is_unreached = match kept().next_back() {
        Some(last) if context.is_current(last) => {
            let former = kept().rfind(|task| !context.is_current(task));
            // One that had ended before was replaced, not kept.
            let is_kept = |it: &Task| {
                it.state_since > last.created_at && after_end(context, it, tasks).is_some()
            };
            former.is_some_and(|it| it.is_live() || (it.is_wanted() && is_kept(it)))
        }
        _ => true,
    };
    let has_new_task = kept().any(|task| task.is_live() && context.is_current(task));
    (is_unreached && !has_new_task).then_some(previous.version)
}

/// Returns true if the next task has the same spec as `last`, so that the restart policy applies.
fn is_repeated(context: &ServiceContext<'_>, last: &Task, fallback: Option<u64>) -> bool {
    fallback.map_or_else(
        || context.is_current(last),
        |version| last.spec_version == version,
    )
}

/// Returns the task that replaces one on a lost node. It does not start by itself. Returns `None` if the restart policy
/// allows none.
pub(super) fn standby_for(
    context: &ServiceContext<'_>,
    slot: Slot,
    tasks: &[ObservedTask<'_>],
    lost: &Task,
) -> Option<TaskStep> {
    if context.service.is_cancelled {
        return None;
    }
    let orphaned = Task {
        state: TaskState::Orphaned,
        state_since: context.view.now,
        ..lost.clone()
    };
    // An earlier standby may have failed.
    let failed = tasks.last().map(|seen| seen.task);
    let last = failed
        .filter(|last| last.id != lost.id)
        .unwrap_or(&orphaned);
    let fallback = fallback(context, tasks);
    let (not_before, attempts) = match is_repeated(context, last, fallback) {
        true => after_end(context, last, tasks)?,
        false => (None, Attempts::default()),
    };
    let from = lost.node?;
    let home = lost.home().unwrap_or(from);
    Some(TaskStep::Add {
        slot,
        desired: TaskState::Ready,
        not_before,
        attempts,
        moved: Some(TaskMove::Displaced { from, home }),
        uses_previous: fallback.is_some(),
    })
}

/// Marks the successor of `last` as displaced if a node that the slot has lost cannot take it.
fn displacement(context: &ServiceContext<'_>, last: &Task) -> Option<TaskMove> {
    let is_replica = matches!(last.slot, Slot::Replica(_));
    if !is_replica || last.desired == TaskState::Remove {
        return None;
    }
    let is_away = |node: &NodeId| {
        let node = context.view.cluster.node(*node);
        node.is_some_and(|node| !node.is_ready())
    };
    let lost = last.node.filter(|node| !last.is_live() && is_away(node));
    let from = lost.or(last.home().filter(is_away))?;
    let home = last.home().unwrap_or(from);
    Some(TaskMove::Displaced { from, home })
}

/// Returns the earliest start time and the attempt counts for the successor of `last`.
fn after_end(
    context: &ServiceContext<'_>,
    last: &Task,
    tasks: &[ObservedTask<'_>],
) -> Option<(Option<Timestamp>, Attempts)> {
    if !last.is_wanted() {
        // The cluster stopped the task in order to replace it.
        return Some((None, last.attempts));
    }
    // A slot that a paused update has not reached keeps its restart policy too.
    let previous = context
        .view
        .fallback(context.service)
        .filter(|previous| previous.version == last.spec_version);
    let previous = previous.and_then(|previous| previous.read().ok());
    let policy = previous
        .as_ref()
        .map_or(&context.spec.task.restart, |spec| &spec.task.restart);
    let restarts = match condition(context, policy) {
        RestartCondition::None => false,
        RestartCondition::OnFailure => last.state != TaskState::Complete,
        RestartCondition::Any => true,
    };
    if !restarts {
        return None;
    }
    if matches!(last.state, TaskState::Orphaned | TaskState::Shutdown) {
        // Its node or its engine went away. That is not the task's failure, so it costs no attempt and no delay.
        return Some((None, last.attempts));
    }
    if is_exhausted(policy, last, tasks) {
        return None;
    }
    let ran = last.ran_at.map(|at| last.state_since.duration_since(at));
    let ran = ran.and_then(|ran| Duration::try_from(ran).ok());
    let consecutive = match ran {
        Some(ran) if ran >= BACKOFF_RESET => 1,
        _ => last.attempts.consecutive.saturating_add(1),
    };
    let not_before = after(last.state_since, backoff(policy.delay, consecutive));
    let attempts = Attempts {
        all: last.attempts.all.saturating_add(1),
        consecutive,
    };
    Some((Some(not_before), attempts))
}

/// Returns the effective restart condition. A completed job is never restarted.
fn condition(context: &ServiceContext<'_>, policy: &RestartPolicy) -> RestartCondition {
    let condition = policy.condition;
    match context.spec.mode.is_job() && condition == RestartCondition::Any {
        true => RestartCondition::OnFailure,
        false => condition,
    }
}

/// Returns true if the slot has been restarted as often as its policy allows.
fn is_exhausted(policy: &RestartPolicy, last: &Task, tasks: &[ObservedTask<'_>]) -> bool {
    let counted = match policy.window.is_zero() {
        true => u64::from(last.attempts.all),
        false => {
            let is_counted = |task: &Task| {
                task.spec_version == last.spec_version
                    && task.attempts.all > 0
                    && after(task.created_at, policy.window) > last.state_since
            };
            // A task that replaces one without a failure continues the same attempt.
            let key = |seen: &ObservedTask<'_>| {
                (
                    seen.task.spec_version,
                    seen.task.job_iteration,
                    seen.task.attempts.all,
                )
            };
            let attempts = tasks.chunk_by(|one, next| key(one) == key(next));
            attempts.filter(|same| is_counted(same[0].task)).count() as u64
        }
    };
    policy.max_attempts > 0 && counted >= policy.max_attempts
}

/// Returns the restart delay, which backs off exponentially after repeated early exits.
fn backoff(delay: Duration, consecutive: u32) -> Duration {
    let times = consecutive.saturating_sub(BACKOFF_THRESHOLD);
    if times == 0 {
        return delay;
    }
    let backoff = Backoff::new(delay.max(MIN_BACKOFF), MAX_BACKOFF);
    backoff.delay(times + 1).max(delay)
}
