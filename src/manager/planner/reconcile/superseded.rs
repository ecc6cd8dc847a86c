//! Handles superseded containers and volumes: those that reappear with a node after the cluster replaced or removed
//! them. They must not be mistaken for the current ones.
//!
//! A superseded container is renamed to `NAME.superseded`, so that any later manager recognises it. It is stopped, and
//! its cluster labels are hidden. If a user renames it, it becomes managed again.
//!
//! **Invariant**: nothing here removes or starts a container.

use std::collections::BTreeSet;

use flotilla_model::NodeId;
use flotilla_model::inventory::RunState;
use flotilla_state::{Cause, Command, superseded};

use super::{Action, Job, Progress};
use crate::view::{View, is_anonymous};

/// Records superseded containers in the state, then renames them. After that, the name alone identifies them.
pub(super) fn naming(view: &View<'_>, node: NodeId) -> Vec<Action> {
    let mut actions = Vec::new();
    for container in view.inventory.superseded_on(&node) {
        let Some(superseded) = &container.superseded else {
            continue;
        };
        let request = superseded.request;
        let tombstone = view.cluster.tombstone(request);
        let is_noted = tombstone.is_some_and(|tombstone| tombstone.cause == Cause::Superseded);
        match (superseded.is_renamed, is_noted) {
            (false, false) => actions.push(Action::Commit(Command::Supersede {
                request,
                container: container.id,
                node,
                name: superseded.name.to_string(),
            })),
            (false, true) => actions.push(Action::Run(node, Job::RenameSuperseded(container.id))),
            (true, true) if view.is_newly_kept(&container) => {}
            (true, true) => actions.push(Action::Commit(Command::ForgetTombstone { request })),
            (true, false) => {}
        }
    }
    let names = left_behind(view, node);
    if !names.is_empty() {
        let names = names.into_iter().collect();
        actions.push(Action::Commit(Command::SupersedeVolumes { node, names }));
    }
    actions
}

/// Stops superseded containers, except those that a user has started since.
pub(super) fn stopping(view: &View<'_>, progress: &Progress<'_>, node: NodeId) -> Vec<Action> {
    let mut running = view.inventory.superseded_on(&node);
    running.retain(|container| {
        matches!(container.state, RunState::Running | RunState::Restarting)
            && !progress.in_use.contains(&container.id)
    });
    let running = running.iter();
    running
        .map(|container| Action::Run(node, Job::StopSuperseded(container.id)))
        .collect()
}

/// Returns the node's volumes that only share a name with a cluster volume: the node joined with them although they are
/// recorded elsewhere, or only superseded containers mount them.
fn left_behind(view: &View<'_>, node: NodeId) -> BTreeSet<String> {
    let cluster = view.cluster;
    let inventory = view.inventory;
    let record = |name: &str| cluster.volume(name);
    let mut superseded = inventory.superseded_on(&node);
    // The move of a kept container has already superseded what it left behind.
    superseded.retain(|one| view.kept(one).is_none());
    let is_new = cluster.node(node).is_some_and(|node| !node.was_ready);
    let listed = inventory.node(node).filter(|_| is_new);
    let brought = listed.into_iter().flat_map(|node| node.volumes.names());
    let brought = brought.filter(|name| {
        let bound = record(name).and_then(|record| record.location.bound());
        bound.is_some_and(|bound| bound != node)
    });
    let mounted = superseded.iter().flat_map(|one| one.volumes.iter());
    let mounted = mounted.filter(|name| {
        let is_here = record(name).is_some_and(|it| it.location.nodes().any(|at| at == node));
        let users = inventory.mounting(&node, name);
        !is_here && users.iter().all(|user| user.superseded.is_some())
    });
    let all = brought
        .map(String::as_str)
        .chain(mounted.map(AsRef::as_ref));
    all.filter(|name| !is_anonymous(name) && !superseded::is_superseded_volume(cluster, node, name))
        .map(str::to_owned)
        .collect()
}
