//! Decides which slots a service has, and gives a task to those that lack one.
//!
//! **Invariant**: a slot keeps its number for as long as the service needs it, whatever becomes of its tasks.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::swarm::service_spec::Mode;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Availability, Node, NodeId, Slot, Task};

use super::{Next, Scene, Seen, restarts};

pub(super) fn changed(scene: &Scene<'_>, next: &mut Next) {
    match scene.spec.mode {
        Mode::Replicated { replicas } => replicated(scene, replicas, next),
        Mode::ReplicatedJob {
            max_concurrent,
            total,
        } => replicated_job(scene, max_concurrent, total, next),
        Mode::Global | Mode::GlobalJob => global(scene, next),
    }
}

fn replicated(scene: &Scene<'_>, replicas: u64, next: &mut Next) {
    let is_kept = |tasks: &[Seen<'_>]| {
        tasks
            .iter()
            .any(|seen| seen.task.desired < TaskState::Remove)
    };
    let kept = scene.slots.iter().filter(|(_, tasks)| is_kept(tasks));
    let kept: BTreeMap<_, _> = kept
        .map(|(slot, tasks)| (*slot, tasks.as_slice()))
        .collect();
    let has = kept.len() as u64;
    if has > replicas {
        let surplus = usize::try_from(has - replicas).unwrap_or(usize::MAX);
        for slot in least_needed(&kept).into_iter().take(surplus) {
            remove(&scene.slots[&slot], next);
        }
        return;
    }
    let free = (1..)
        .map(Slot::Replica)
        .filter(|slot| !kept.contains_key(slot));
    let missing = usize::try_from(replicas - has).unwrap_or(usize::MAX);
    let slots: BTreeSet<_> = free.take(missing).chain(kept.keys().copied()).collect();
    slots.into_iter().for_each(|slot| fill(scene, slot, next));
}

/// The slots in the order in which a service gives them up: those that do not run first, then those on the fullest nodes.
fn least_needed(kept: &BTreeMap<Slot, &[Seen<'_>]>) -> Vec<Slot> {
    let mut on_node: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
    let ranked = kept.iter().map(|(slot, tasks)| {
        let runs = tasks
            .iter()
            .find(|seen| seen.is_live() && seen.sight.is_up());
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

/// Runs a job until so many of its slots have completed.
fn replicated_job(scene: &Scene<'_>, at_once: u64, total: u64, next: &mut Next) {
    let has_slot = |task: &Task| matches!(task.slot, Slot::Replica(number) if number <= total);
    end_former_runs(scene, has_slot, next);
    let mut slots: Vec<_> = (1..=total).map(Slot::Replica).collect();
    slots.retain(|slot| !has_completed(scene, *slot));
    let is_live = |slot: &Slot| scene.tasks_in(*slot).iter().any(Seen::is_live);
    let live = slots.iter().filter(|slot| is_live(slot)).count() as u64;
    let room = usize::try_from(at_once.saturating_sub(live)).unwrap_or(usize::MAX);
    slots.retain(|slot| !is_live(slot));
    let before = next.steps.len();
    for slot in slots {
        if next.steps.len() - before < room {
            fill(scene, slot, next);
        }
    }
}

/// Has one task on each node that fits.
fn global(scene: &Scene<'_>, next: &mut Next) {
    if scene.spec.mode.is_job() {
        end_former_runs(scene, |_| true, next);
    }
    for (slot, tasks) in &scene.slots {
        let Slot::OnNode(id) = slot else {
            continue;
        };
        let Some(node) = scene.view.cluster.node(*id) else {
            remove(tasks, next);
            continue;
        };
        if node.availability == Availability::Drain || !scene.fits(node) {
            let live = tasks.iter().filter(|seen| seen.is_live());
            live.for_each(|seen| next.want(seen.task.id, TaskState::Shutdown));
        }
    }
    let nodes = scene.view.cluster.nodes();
    let ready = nodes.filter(|node| node.is_ready() && node.takes_new_work() && scene.fits(node));
    for node in ready {
        let slot = Slot::OnNode(node.id);
        if !(scene.spec.mode.is_job() && has_completed(scene, slot)) {
            fill(scene, slot, next);
        }
    }
}

/// Gives a task to a slot that has none, if it gets one.
fn fill(scene: &Scene<'_>, slot: Slot, next: &mut Next) {
    let tasks = scene.tasks_in(slot);
    if !tasks.iter().any(Seen::is_live) {
        let step = restarts::next_in(scene, slot, tasks);
        step.into_iter().for_each(|step| next.step(step));
    }
}

fn has_completed(scene: &Scene<'_>, slot: Slot) -> bool {
    let mut tasks = scene.tasks_in(slot).iter().map(|seen| seen.task);
    tasks.any(|task| scene.is_current(task) && task.state == TaskState::Complete)
}

/// Ends what a former run of the job has left to do. What that run has done stays in the history of the slots that there still are.
fn end_former_runs(scene: &Scene<'_>, has_slot: impl Fn(&Task) -> bool, next: &mut Next) {
    let tasks = scene.slots.values().flatten();
    let is_over = |task: &Task| task.has_ended() && has_slot(task);
    let former = tasks.filter(|seen| !scene.is_current(seen.task) && !is_over(seen.task));
    remove(&former.copied().collect::<Vec<_>>(), next);
}

fn remove(tasks: &[Seen<'_>], next: &mut Next) {
    let tasks = tasks.iter().map(|seen| seen.task);
    let kept = tasks.filter(|task| task.desired < TaskState::Remove);
    kept.for_each(|task| next.want(task.id, TaskState::Remove));
}

impl<'a> Scene<'a> {
    /// The tasks of a slot, oldest first.
    pub(super) fn tasks_in(&self, slot: Slot) -> &[Seen<'a>] {
        self.slots.get(&slot).map_or(&[], Vec::as_slice)
    }

    /// Returns true if the node meets the service's constraints.
    pub(super) fn fits(&self, node: &Node) -> bool {
        !self.unfit.contains(&node.id)
    }
}
