//! Reconciles a node: its status, its deferred jobs and garbage collection.

use std::time::Duration;

use flotilla_model::inventory::{Container, Facts, Liveness};
use flotilla_model::{ApiRange, EngineFacts, Node, NodeId, Platform, Policy};
use flotilla_state::{Command, DeferredJob, deferred};

use super::{
    Action, Job, Progress, drained_node, image, lost_node, network, replaced, stray_volume,
    superseded, task_files, volume, volume_move,
};
use crate::protection::retention;
use crate::view::View;

pub(super) fn node(view: &View<'_>, progress: &Progress<'_>, id: NodeId) -> Vec<Action> {
    let Some(known) = view.cluster.node(id) else {
        return Vec::new();
    };
    let Some(seen) = view.inventory.node(id) else {
        return Vec::new();
    };
    if !seen.is_up() {
        if known.is_down() {
            return lost_node::moving(view, id);
        }
        let reason = seen.health.reason.clone();
        return vec![Action::Commit(Command::MarkNodeDown { node: id, reason })];
    }
    if known.confirmed_lost && seen.health.liveness == Liveness::Ready {
        let node = id;
        let is_off = false;
        return vec![Action::Commit(Command::ConfirmLost { node, is_off })];
    }
    if !seen.is_listed {
        return Vec::new();
    }
    // These come first, because the deferred jobs would stop the originals.
    let cancellations = replaced::cancellations(view, id);
    if !cancellations.is_empty() {
        return cancellations;
    }
    let mut actions = due(view, id);
    if !known.is_ready() {
        actions.extend(unconfirmed(view, id));
    }
    let leftovers = view.leftover_tasks(id);
    actions.extend(leftovers.iter().map(|one| Action::Run(id, cleanup(one))));
    // A node accepts work once its resource usage is known, no former task runs, and its deferred jobs have been tried.
    let is_clear = !leftovers.iter().any(|one| one.state.is_up());
    if seen.usage_known && is_clear && actions.iter().all(|action| was_tried(progress, action)) {
        actions.extend(new_facts(view, known, &seen.facts));
        if !known.is_ready() {
            actions.push(Action::Commit(Command::MarkNodeReady { node: id }));
        }
    }
    if known.is_ready() {
        if known.losses > 0 && known.has_stabilised(view.now) {
            actions.push(Action::Commit(Command::ResetNodeLosses { node: id }));
        }
        actions.extend(end_of_maintenance(view, known));
        actions.extend(volume_move::leaving(view, id));
        actions.extend(drained_node::moving(view, id));
        actions.extend(superseded::stopping(view, progress, id));
        actions.extend(replaced::retention(view, id));
        actions.extend(network::orphans(view, id));
        actions.extend(volume::confirmation(view, id));
        actions.extend(retention::expiry(view, id));
        actions.extend(stray_volume::actions(view, progress, known));
        actions.extend(task_files::leftovers(view, id));
        actions.extend(image::untagging(view, progress, id));
    }
    actions
}

/// Clears a maintenance window once it has ended, which gives the node's containers their traffic back.
fn end_of_maintenance(view: &View<'_>, known: &Node) -> Option<Action> {
    let remaining = known.maintained_until?.duration_since(view.now);
    Some(match Duration::try_from(remaining) {
        Ok(remaining) if !remaining.is_zero() => Action::Requeue(remaining),
        _ => Action::Commit(Command::Maintain {
            node: known.id,
            until: None,
        }),
    })
}

/// Returns the jobs that must run before the node gets new work.
fn due(view: &View<'_>, id: NodeId) -> Vec<Action> {
    let mut actions = superseded::naming(view, id);
    // An engine refuses to remove a volume or image that is in use, and the removal is not retried.
    let mut jobs = deferred::deferred_on(view.cluster, id);
    let has_containers = deferred::deferred_removals_on(view.cluster, id)
        .next()
        .is_some()
        || jobs.any(|job| *job == DeferredJob::RemoveHelpers);
    let must_wait = |job: &DeferredJob| match job {
        DeferredJob::RemoveVolume { .. } | DeferredJob::RemoveImage { .. } => {
            has_containers || volume_move::is_kept(view, id, job)
        }
        DeferredJob::RemoveContainer { .. }
        | DeferredJob::Disconnect { .. }
        | DeferredJob::RemoveHelpers => false,
    };
    let jobs = deferred::deferred_on(view.cluster, id);
    let jobs =
        jobs.filter(|job| !must_wait(job) && !drained_node::must_keep_running(view, id, job));
    for job in jobs {
        actions.push(
            if image::is_obsolete(view, id, job) || volume::is_obsolete(view, id, job) {
                let job = job.clone();
                Action::Commit(Command::JobDone { node: id, job })
            } else if let Some(command) = volume_move::rescue(view, id, job) {
                Action::Commit(command)
            } else {
                Action::Run(id, Job::Deferred(job.clone()))
            },
        );
    }
    actions
}

/// Returns the next job for the container of a former task.
fn cleanup(leftover: &Container) -> Job {
    match (leftover.superseded.is_some(), leftover.state.is_up()) {
        (true, _) => Job::StopSuperseded(leftover.id),
        (false, true) => Job::StopTask(leftover.id),
        (false, false) => Job::RemoveOrphan(leftover.id),
    }
}

/// Checks the containers that are placed on the node but missing from its list.
fn unconfirmed(view: &View<'_>, id: NodeId) -> impl Iterator<Item = Action> {
    let placements = view.cluster.placements_on(id);
    let gone = placements.filter(|one| view.is_gone(one));
    let gone = gone.filter_map(|placement| placement.container);
    gone.map(move |container| Action::Run(id, Job::ConfirmContainer(container)))
}

fn was_tried(progress: &Progress<'_>, action: &Action) -> bool {
    matches!(action, Action::Run(node, job) if (progress.was_tried)(*node, job))
}

/// Records the engine's facts if they have changed.
fn new_facts(view: &View<'_>, known: &Node, facts: &Facts) -> Option<Action> {
    let node = known.id;
    let engine = engine_facts(facts, view.policy());
    let is_new = known.engine.as_ref() != Some(&engine);
    is_new.then_some(Action::Commit(Command::ReportNode { node, engine }))
}

/// Returns the part of an engine's report that the state keeps.
pub fn engine_facts(facts: &Facts, policy: &Policy) -> EngineFacts {
    let allocatable = policy.allocatable(facts.capacity);
    EngineFacts {
        engine_id: facts.engine_id.clone(),
        capacity: facts.capacity,
        allocatable: (allocatable != facts.capacity).then_some(allocatable),
        generic: facts.generic.clone(),
        platform: Platform {
            os: facts.os.clone(),
            arch: facts.arch.clone(),
        },
        engine_version: facts.version.clone(),
        api: ApiRange {
            min: facts.window.min,
            max: facts.window.max,
        },
    }
}
