//! Decides whether a slot without a task gets another one, and when that may start.
//!
//! **Invariant**: what decides is in the records of the slot's last tasks, so that a change of leaders neither forgets an
//! attempt nor shortens a pause.

use std::time::Duration;

use api_compat::swarm::task_spec::{RestartCondition, RestartPolicy};
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Attempts, NodeId, Slot, Task, TaskMove};
use flotilla_state::TaskStep;
use jiff::Timestamp;

use super::{Scene, Seen, after};

/// A task that ran for so long did not end soon.
const LONG_RUN: Duration = Duration::from_secs(300);
/// The number of tasks that may end soon in a row before the pauses grow.
const SOON: u32 = 5;
/// The shortest pause that grows.
const PAUSE: Duration = Duration::from_secs(1);
/// Limit for pauses that have grown.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// The next task of a slot that has none. `None` if it gets none.
pub(super) fn next_in(scene: &Scene<'_>, slot: Slot, tasks: &[Seen<'_>]) -> Option<TaskStep> {
    let last = tasks.last().map(|seen| seen.task);
    // A slot that was scaled away starts afresh, even if its former tasks are still being removed.
    let has_history = tasks
        .iter()
        .any(|seen| seen.task.desired < TaskState::Remove);
    let over = last.filter(|last| has_history && scene.is_current(last) && !last.is_live());
    let (not_before, attempts) = match over {
        Some(last) => after_end(scene, last, tasks)?,
        None => (None, Attempts::default()),
    };
    let must_wait = not_before.is_some() || tasks.iter().any(|seen| seen.sight.may_run());
    Some(TaskStep::Add {
        slot,
        desired: match must_wait {
            true => TaskState::Ready,
            false => scene.goal(),
        },
        not_before,
        attempts,
        moved: last.and_then(|last| displacement(scene, last)),
    })
}

/// The task that replaces one on a lost node. It does not start by itself. `None` if the restart policy allows none.
pub(super) fn standby_for(
    scene: &Scene<'_>,
    slot: Slot,
    tasks: &[Seen<'_>],
    lost: &Task,
) -> Option<TaskStep> {
    let orphaned = Task {
        state: TaskState::Orphaned,
        state_since: scene.view.now,
        ..lost.clone()
    };
    // An earlier standby may have failed.
    let failed = tasks.last().map(|seen| seen.task);
    let last = failed
        .filter(|last| last.id != lost.id)
        .unwrap_or(&orphaned);
    let (not_before, attempts) = match scene.is_current(last) {
        true => after_end(scene, last, tasks)?,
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
    })
}

/// Marks the successor of `last` as displaced if a node that the slot has lost cannot take it.
fn displacement(scene: &Scene<'_>, last: &Task) -> Option<TaskMove> {
    let is_replica = matches!(last.slot, Slot::Replica(_));
    if !scene.has_safe_moves() || !is_replica || last.desired == TaskState::Remove {
        return None;
    }
    let is_away = |node: &NodeId| {
        let node = scene.view.cluster.node(*node);
        node.is_some_and(|node| !node.is_ready())
    };
    let lost = last.node.filter(|node| !last.is_live() && is_away(node));
    let from = lost.or(last.home().filter(is_away))?;
    let home = last.home().unwrap_or(from);
    Some(TaskMove::Displaced { from, home })
}

/// When the task after this one may start, and what is counted against it.
fn after_end(
    scene: &Scene<'_>,
    last: &Task,
    tasks: &[Seen<'_>],
) -> Option<(Option<Timestamp>, Attempts)> {
    if !last.is_wanted() {
        // The cluster has ended it, to have another one.
        return Some((None, last.attempts));
    }
    let policy = &scene.spec.task.restart;
    let restarts = match condition(scene) {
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
    if is_used_up(policy, last, tasks) {
        return None;
    }
    let ran = last.ran_at.map(|at| last.state_since.duration_since(at));
    let ran = ran.and_then(|ran| Duration::try_from(ran).ok());
    let in_a_row = match ran {
        Some(ran) if ran >= LONG_RUN => 1,
        _ => last.attempts.in_a_row.saturating_add(1),
    };
    let not_before = after(last.state_since, pause(policy.delay, in_a_row));
    let attempts = Attempts {
        all: last.attempts.all.saturating_add(1),
        in_a_row,
    };
    Some((Some(not_before), attempts))
}

/// A job that has done its work is not repeated.
fn condition(scene: &Scene<'_>) -> RestartCondition {
    let condition = scene.spec.task.restart.condition;
    match scene.spec.mode.is_job() && condition == RestartCondition::Any {
        true => RestartCondition::OnFailure,
        false => condition,
    }
}

/// Returns true if the slot has been restarted as often as its policy allows.
fn is_used_up(policy: &RestartPolicy, last: &Task, tasks: &[Seen<'_>]) -> bool {
    let counted = match policy.window.is_zero() {
        true => u64::from(last.attempts.all),
        false => {
            let is_counted = |task: &Task| {
                task.spec_version == last.spec_version
                    && task.attempts.all > 0
                    && after(task.created_at, policy.window) > last.state_since
            };
            // A task that replaces one without a failure continues the same attempt.
            let key = |seen: &Seen<'_>| {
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

/// The pause before the next start. It grows if tasks end soon again and again.
fn pause(delay: Duration, in_a_row: u32) -> Duration {
    let times = in_a_row.saturating_sub(SOON).min(16);
    if times == 0 {
        return delay;
    }
    let grown = delay.max(PAUSE).saturating_mul(1 << times);
    grown.min(LONGEST_PAUSE).max(delay)
}
