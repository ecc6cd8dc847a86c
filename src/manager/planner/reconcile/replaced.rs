//! Handles rescheduled containers that still exist on their former node.
//!
//! **Invariant**: a move is cancelled for all containers that moved together, or for none.

use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_model::NodeId;
use flotilla_state::{Command, cancelled_moves, deferred};

use super::{Action, Job};
use crate::view::View;

/// Maximum requeue delay for a node that retains replaced containers.
const MAX_REQUEUE_DELAY: Duration = Duration::from_mins(1);

/// Cancels the moves off a node that has returned, if no replacement may have started and the originals are intact.
pub(super) fn cancellations(view: &View<'_>, node: NodeId) -> Vec<Action> {
    let cluster = view.cluster;
    if cluster.is_ready(node) || cluster.is_drained(node) {
        return Vec::new();
    }
    let mut groups = BTreeSet::new();
    let mut actions = Vec::new();
    for request in deferred::deferred_removals_on(cluster, node).map(|it| it.request) {
        let Some(replacement) = cancelled_moves::unconfirmed_replacement(cluster, request) else {
            continue;
        };
        let group = replacement.original.as_ref().map(|original| original.group);
        let mut members = cancelled_moves::moved_together(cluster, replacement);
        if groups.insert(group)
            && members.all(|member| view.is_original_intact(member))
            && cancelled_moves::can_cancel_move(cluster, request)
        {
            actions.push(Action::Commit(Command::CancelMove { request }));
        }
    }
    actions
}

/// Checks the kept containers that have expired, are no longer listed, or are in a network of the cluster.
pub(super) fn retention(view: &View<'_>, node: NodeId) -> Vec<Action> {
    let mut actions = Vec::new();
    let mut waits = Vec::new();
    for record in view.cluster.replaced_on(node) {
        if record.since.is_none() {
            continue;
        }
        let remaining = view.expires_in(record).unwrap_or(MAX_REQUEUE_DELAY);
        let seen = view.inventory.get(&record.container);
        match remaining.is_zero() || seen.is_none_or(|seen| !seen.networks.is_empty()) {
            true => actions.push(Action::Run(node, Job::CheckReplaced(record.request))),
            false => waits.push(remaining.min(MAX_REQUEUE_DELAY)),
        }
    }
    actions.extend(waits.into_iter().min().map(Action::Requeue));
    actions
}
