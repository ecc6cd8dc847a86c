//! Adds and removes the slots of a service, and fills empty ones with tasks.
//!
//! **Invariant**: a slot keeps its number for as long as the service needs it, regardless of its tasks.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::swarm::service_spec::Mode;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Availability, Node, NodeId, Slot, Task};

use super::{NextSteps, ObservedTask, ServiceContext, restarts};

pub(super) fn reconcile(context: &ServiceContext<'_>, next: &mut NextSteps) {
    if context.service.is_cancelled {
        let tasks = context.slots.values().flatten().copied();
        let unstarted = tasks.filter(|seen| {
            seen.is_live() && seen.task.state < TaskState::Running && !seen.observation.is_up()
        });
        remove(&Vec::from_iter(unstarted), next);
        if !next.steps.is_empty() {
            return;
        }
    }
    match context.spec.mode {
        Mode::Replicated { replicas } => replicated(context, replicas, next),
        Mode::ReplicatedJob {
            max_concurrent,
            total,
        } => replicated_job(context, max_concurrent, total, next),
        Mode::Global | Mode::GlobalJob => global(context, next),
    }
}

fn replicated(context: &ServiceContext<'_>, replicas: u64, next: &mut NextSteps) {
    let is_kept = |tasks: &[ObservedTask<'_>]| {
        tasks
            .iter()
            .any(|seen| seen.task.desired < TaskState::Remove)
    };
    let kept = context.slots.iter().filter(|(_, tasks)| is_kept(tasks));
    let kept: BTreeMap<_, _> = kept
        .map(|(slot, tasks)| (*slot, tasks.as_slice()))
        .collect();
    // The service had the right number of slots when its backlog was made.
    if context.is_partial {
        return kept.into_keys().for_each(|slot| fill(context, slot, next));
    }
    let has = kept.len() as u64;
    if has > replicas {
        let surplus = usize::try_from(has - replicas).unwrap_or(usize::MAX);
        for slot in scale_down_order(&kept).into_iter().take(surplus) {
            remove(&context.slots[&slot], next);
        }
        return;
    }
    let free = (1..)
        .map(Slot::Replica)
        .filter(|slot| !kept.contains_key(slot));
    let missing = usize::try_from(replicas - has).unwrap_or(usize::MAX);
    let slots: BTreeSet<_> = free.take(missing).chain(kept.keys().copied()).collect();
    slots.into_iter().for_each(|slot| fill(context, slot, next));
}

/// Returns the slots in scale-down order: those that are not running, then those on the fullest nodes.
fn scale_down_order(kept: &BTreeMap<Slot, &[ObservedTask<'_>]>) -> Vec<Slot> {
    let mut on_node: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
    let ranked = kept.iter().map(|(slot, tasks)| {
        let runs = tasks
            .iter()
            .find(|seen| seen.is_live() && seen.observation.is_up());
        let count = on_node
            .entry(runs.and_then(|seen| seen.task.node))
            .or_default();
        *count += 1;
        (runs.is_none(), *count, *slot)
    });
    let mut ranked: Vec<_> = ranked.collect();
    ranked.sort_unstable();
    ranked.into_iter().rev().map(|(_, _, slot)| slot).collect()
}

/// Runs a job until `total` slots have completed.
fn replicated_job(context: &ServiceContext<'_>, at_once: u64, total: u64, next: &mut NextSteps) {
    let has_slot = |task: &Task| matches!(task.slot, Slot::Replica(number) if number <= total);
    end_former_runs(context, has_slot, next);
    let mut slots: Vec<_> = (1..=total).map(Slot::Replica).collect();
    slots.retain(|slot| !has_completed(context, *slot));
    let is_live = |slot: &Slot| context.tasks_in(*slot).iter().any(ObservedTask::is_live);
    let live = slots.iter().filter(|slot| is_live(slot)).count() as u64;
    let capacity = usize::try_from(at_once.saturating_sub(live)).unwrap_or(usize::MAX);
    slots.retain(|slot| !is_live(slot));
    let before = next.steps.len();
    for slot in slots {
        if next.steps.len() - before < capacity {
            fill(context, slot, next);
        }
    }
}

/// Maintains one task on each eligible node.
fn global(context: &ServiceContext<'_>, next: &mut NextSteps) {
    if context.spec.mode.is_job() {
        end_former_runs(context, |_| true, next);
    }
    for (slot, tasks) in &context.slots {
        let Slot::OnNode(id) = slot else {
            continue;
        };
        let Some(node) = context.view.cluster.node(*id) else {
            remove(tasks, next);
            continue;
        };
        if node.availability == Availability::Drain || !context.fits(node) {
            let live = tasks.iter().filter(|seen| seen.is_live());
            live.for_each(|seen| next.want(seen.task.id, TaskState::Shutdown));
        }
    }
    let nodes = context.view.cluster.nodes();
    let ready = nodes.filter(|node| node.is_ready() && node.is_schedulable() && context.fits(node));
    for node in ready {
        let slot = Slot::OnNode(node.id);
        if !(context.spec.mode.is_job() && has_completed(context, slot)) {
            fill(context, slot, next);
        }
    }
}

/// Adds a task to an empty slot, if the restart policy allows it.
fn fill(context: &ServiceContext<'_>, slot: Slot, next: &mut NextSteps) {
    let tasks = context.tasks_in(slot);
    if !context.service.is_cancelled && !tasks.iter().any(ObservedTask::is_live) {
        let step = restarts::next_in(context, slot, tasks);
        step.into_iter().for_each(|step| next.step(step));
    }
}

fn has_completed(context: &ServiceContext<'_>, slot: Slot) -> bool {
    let mut tasks = context.tasks_in(slot).iter().map(|seen| seen.task);
    tasks.any(|task| context.is_current(task) && task.state == TaskState::Complete)
}

/// Removes the unfinished tasks of earlier runs. Finished tasks stay in the history of slots that still exist.
fn end_former_runs(
    context: &ServiceContext<'_>,
    has_slot: impl Fn(&Task) -> bool,
    next: &mut NextSteps,
) {
    let tasks = context.slots.values().flatten();
    let is_over = |task: &Task| task.has_ended() && has_slot(task);
    let former = tasks.filter(|seen| !context.is_current(seen.task) && !is_over(seen.task));
    remove(&former.copied().collect::<Vec<_>>(), next);
}

fn remove(tasks: &[ObservedTask<'_>], next: &mut NextSteps) {
    let tasks = tasks.iter().map(|seen| seen.task);
    let kept = tasks.filter(|task| task.desired < TaskState::Remove);
    kept.for_each(|task| next.want(task.id, TaskState::Remove));
}

impl<'a> ServiceContext<'a> {
    /// Returns the tasks of a slot, oldest first.
    pub(super) fn tasks_in(&self, slot: Slot) -> &[ObservedTask<'a>] {
        self.slots.get(&slot).map_or(&[], Vec::as_slice)
    }

    /// Returns true if the node meets the service's constraints.
    pub(super) fn fits(&self, node: &Node) -> bool {
        self.eligibility.fits(self.view, node.id)
    }
}
