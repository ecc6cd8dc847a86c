//! Finds what is left of the secrets and configs of tasks. Usually they go with their containers.

use std::collections::BTreeSet;

use flotilla_model::{NodeId, Owner};

use super::{Action, Job};
use crate::view::View;

/// Removes the volumes of tasks that have no container on the node.
pub(super) fn left(view: &View<'_>, node: NodeId) -> Vec<Action> {
    let seen = view.inventory.node(node);
    let ours = seen.into_iter().flat_map(|seen| &seen.volumes.with_files);
    let mut ours = ours
        .filter(|(_, cluster)| *cluster == view.settings.cluster)
        .map(|(task, _)| *task)
        .peekable();
    if ours.peek().is_none() {
        return Vec::new();
    }
    let there = view.cluster.placements_on(node);
    let there = there.filter_map(|placement| match &placement.owner {
        Owner::Task { task, .. } => Some(*task),
        Owner::Plain => None,
    });
    let there: BTreeSet<_> = there.collect();
    ours.filter(|task| !there.contains(task))
        .map(|task| Action::Run(node, Job::RemoveFiles(task)))
        .collect()
}
