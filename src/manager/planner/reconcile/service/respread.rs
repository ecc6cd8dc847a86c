//! Moves tasks that a node loss displaced back to their node, once it is stable and if that spreads the service better.
//!
//! This stage only adds the new task. It then replaces the displaced one like any other, in the service's update order.
//!
//! **Invariant**: only a displaced task moves, only to the node that its slot lost, and at most once for each loss.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use api_compat::swarm::service_spec::Mode;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{
    Attempts, Backoff, NodeId, Resources, Strategy, Task, TaskMove, VolumeLocation,
};
use flotilla_state::TaskStep;

use super::{NextSteps, ObservedTask, ServiceContext, after};
use crate::scheduler::Distribution;
use crate::view::TaskObservation;

/// How long a node must be ready before tasks return to it. Doubles with each further loss in a row.
const STABLE_AFTER: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(600));
/// A move is abandoned if the scheduler does not accept its task within this time.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Cancels moves whose new task has not started and cannot run on its node. The displaced task keeps running.
pub(super) fn cancel_failed(context: &ServiceContext<'_>, next: &mut NextSteps) {
    for tasks in context.slots.values() {
        let Some((new, former)) = tasks.split_last() else {
            continue;
        };
        let task = new.task;
        let target = task.respread_target();
        let Some(target) = target.filter(|_| task.desired == TaskState::Ready) else {
            continue;
        };
        let displaced = former.iter().rfind(|seen| seen.is_live());
        let is_needed_elsewhere = task.is_waiting()
            && displaced.is_none_or(|seen| seen.observation == TaskObservation::Lost);
        let deadline = after(task.created_at, PLACEMENT_TIMEOUT);
        if is_needed_elsewhere || (displaced.is_some() && !accepts_tasks(context, target)) {
            next.step(TaskStep::Cancel { task: task.id });
        } else if let Some(displaced) = displaced
            && (task.has_ended() || (task.is_waiting() && next.is_due(context.view, deadline)))
        {
            next.step(TaskStep::Settle {
                task: displaced.task.id,
            });
            next.step(TaskStep::Cancel { task: task.id });
        }
    }
}

/// Begins as many moves as the service's update policy allows.
pub(super) fn begin(context: &ServiceContext<'_>, next: &mut NextSteps) {
    let update = context.service.update.as_ref();
    let is_updating = update.is_some_and(|it| it.state.is_in_progress() || it.state.is_paused());
    if is_updating || !matches!(context.spec.mode, Mode::Replicated { .. }) {
        return;
    }
    let mut displaced = displaced_tasks(context, next);
    if displaced.is_empty() {
        return;
    }
    let slots = context.slots.values();
    let busy = slots.filter(|tasks| is_busy(context, tasks, next)).count();
    let mut permits = match context.spec.update.parallelism {
        0 => usize::MAX,
        some => usize::try_from(some).unwrap_or(usize::MAX),
    }
    .saturating_sub(busy);
    let (mut spread, mut incoming) = distribution(context);
    displaced.sort_by_key(|one| Reverse(spread.count_on(one.node)));
    let is_binpack = context.view.policy().strategy == Strategy::Binpack;
    let mut settled = Vec::new();
    for Displaced { seen, node, home } in displaced {
        let task = seen.task;
        let pending = incoming.entry(home).or_default();
        if is_binpack || !can_move(context, task) || !spread.is_improved_by(node, home) {
            let is_final = task.home() == Some(home);
            settled.extend(is_final.then_some(TaskStep::Settle { task: task.id }));
        } else if permits > 0 && has_capacity(context, home, spread.count_on(home), *pending) {
            permits -= 1;
            *pending += 1;
            spread.shift(node, home);
            next.step(TaskStep::Add {
                slot: task.slot,
                desired: TaskState::Ready,
                not_before: None,
                attempts: Attempts::default(),
                moved: Some(TaskMove::Respread { to: home }),
                uses_previous: false,
            });
        }
    }
    // Once the service has converged, the remaining tasks stay put: a later imbalance is unrelated to the loss.
    if busy == 0 && next.steps.is_empty() {
        next.steps = settled;
    }
}

/// A running task whose slot lost the node `home`.
struct Displaced<'a> {
    seen: ObservedTask<'a>,
    node: NodeId,
    home: NodeId,
}

/// Returns the displaced tasks whose former node is stable again, and that nothing replaces yet.
fn displaced_tasks<'a>(context: &ServiceContext<'a>, next: &mut NextSteps) -> Vec<Displaced<'a>> {
    let slots = context.slots.values();
    let displaced = slots.filter_map(|tasks| {
        let seen = *tasks.iter().rfind(|seen| seen.is_live())?;
        let (node, TaskMove::Displaced { from, home }) = (seen.task.node?, seen.task.moved?) else {
            return None;
        };
        // A slot that has lost two nodes may return to the later one while the first is away.
        let home = if accepts_tasks(context, home) {
            home
        } else {
            from
        };
        let is_due =
            accepts_tasks(context, home) && is_stable(context, home, next) && is_steady(tasks);
        (is_due && context.is_current(seen.task)).then_some(Displaced { seen, node, home })
    });
    displaced.collect()
}

fn accepts_tasks(context: &ServiceContext<'_>, id: NodeId) -> bool {
    let node = context.view.cluster.node(id);
    node.is_some_and(|node| node.is_ready() && node.is_schedulable() && context.fits(node))
}

fn is_stable(context: &ServiceContext<'_>, id: NodeId, next: &mut NextSteps) -> bool {
    context.view.cluster.node(id).is_some_and(|node| {
        let stable_at = after(node.since, STABLE_AFTER.delay(node.losses));
        next.is_due(context.view, stable_at) && context.view.is_observable(id)
    })
}

/// Returns true if one task of the slot runs, and no other one is starting or stopping.
fn is_steady(tasks: &[ObservedTask<'_>]) -> bool {
    let mut active = tasks
        .iter()
        .filter(|seen| !seen.task.has_ended() || seen.observation.is_up());
    let runs =
        |seen: &ObservedTask<'_>| seen.is_live() && seen.observation == TaskObservation::Running;
    active.next().is_some_and(runs) && active.next().is_none()
}

/// Returns true if the slot counts against the parallelism: it is not in service, or its move ended less than the delay
/// ago.
fn is_busy(context: &ServiceContext<'_>, tasks: &[ObservedTask<'_>], next: &mut NextSteps) -> bool {
    let Some(newest) = tasks.iter().rfind(|seen| seen.is_live()) else {
        return false;
    };
    let task = newest.task;
    let moved_at = task.respread_target().and(task.ran_at);
    let delay = context.spec.update.delay;
    // A task that is waiting for its own node must not block other moves.
    let is_held = task
        .node
        .is_some_and(|node| context.view.cluster.is_down(node));
    (!is_steady(tasks) && !is_held)
        || moved_at.is_some_and(|at| !next.is_due(context.view, after(at, delay)))
}

/// Returns false if the task would leave data behind, or if an attempt to move it has failed.
fn can_move(context: &ServiceContext<'_>, task: &Task) -> bool {
    let view = context.view;
    let is_last = context.tasks_in(task.slot).last().map(|seen| seen.task.id) == Some(task.id);
    let has_no_local_data = view.placement_of_task(task).is_some_and(|placement| {
        placement.volumes.iter().all(|name| {
            let volume = view.cluster.volume(name);
            volume.is_some_and(|volume| matches!(volume.location, VolumeLocation::Shared { .. }))
        })
    });
    is_last && has_no_local_data
}

/// Returns where the slots will be once all moves are done, and how many tasks of those moves each node has yet to
/// reserve.
fn distribution<'a>(context: &'a ServiceContext<'a>) -> (Distribution<'a>, BTreeMap<NodeId, u64>) {
    let mut spread = Distribution::new(context.view, &context.spec.task.placement);
    let mut incoming = BTreeMap::new();
    let slots = context.slots.values();
    for seen in slots.filter_map(|tasks| tasks.iter().rfind(|seen| seen.is_live())) {
        match (seen.task.node, seen.task.respread_target()) {
            (Some(node), _) if !context.view.cluster.is_down(node) => spread.add(node),
            (None, Some(target)) => {
                spread.add(target);
                *incoming.entry(target).or_default() += 1;
            }
            (Some(_), _) | (None, None) => {}
        }
    }
    (spread, incoming)
}

/// Returns true if the node fits one more task. It has `count` of them, of which `pending` hold no reservation yet.
fn has_capacity(context: &ServiceContext<'_>, node: NodeId, count: u64, pending: u64) -> bool {
    let spec = &context.spec.task;
    let tasks = pending + 1;
    let claim = Resources::new(
        spec.resources.reserved_cpu_nanos.saturating_mul(tasks),
        spec.resources.reserved_memory_bytes.saturating_mul(tasks),
    );
    let limit = spec.placement.max_replicas_per_node;
    (limit == 0 || count < limit) && claim.fits_in(context.view.cluster.free(node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flapping_node_must_be_stable_for_longer() {
        let seconds =
            [0, 1, 2, 3, 4, 5, u32::MAX].map(|losses| STABLE_AFTER.delay(losses).as_secs());
        assert_eq!(seconds, [60, 60, 120, 240, 480, 600, 600]);
    }
}
