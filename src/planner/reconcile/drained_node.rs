//! Decides which containers leave a drained node, and when they stop there.
//!
//! **Invariant**: a container runs on until the one that takes its place runs, unless they share a volume.

use std::time::Duration;

use flotilla_model::inventory::RunState;
use flotilla_model::{NodeId, OnNodeLoss};
use flotilla_state::{DeferredJob, MoveReason};

use super::Action;
use crate::view::View;

/// The time after which a node is looked at again whose containers wait for those that take their places.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

pub(super) fn moving(view: &View<'_>, node: NodeId) -> Vec<Action> {
    let mut there = view.cluster.placements_on(node);
    let mut actions = Vec::new();
    if view.cluster.is_drained(node) && there.any(|placement| placement.moves(OnNodeLoss::Move)) {
        actions.push(Action::MoveAway(node, MoveReason::Planned));
    }
    let mut jobs = view.cluster.deferred_on(node);
    if jobs.any(|job| must_run_on(view, node, job)) {
        actions.push(Action::LookAgain(LOOK_AGAIN));
    }
    actions
}

/// Returns true if the job would remove a container whose replacement does not run yet.
pub(super) fn must_run_on(view: &View<'_>, node: NodeId, job: &DeferredJob) -> bool {
    let DeferredJob::RemoveContainer { request } = job else {
        return false;
    };
    // What a node brings back that was lost has been replaced long ago.
    let was_there = view.cluster.is_ready(node);
    let replaced = view.cluster.tombstone(*request);
    let replaced = replaced.and_then(|stone| stone.container);
    let new = replaced.and_then(|old| view.cluster.replacement_of(old));
    let seen = replaced.and_then(|old| view.inventory.get(&old));
    let never_ran = seen.is_some_and(|seen| seen.state == RunState::Created);
    was_there
        && !never_ran
        && new
            .is_some_and(|new| new.is_meant_to_run() && !view.leaves_first(new) && !view.runs(new))
}
