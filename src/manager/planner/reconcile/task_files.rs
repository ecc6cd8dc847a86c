//! Cleans up leftover secrets and configs of tasks. They are normally removed with the container.

use std::collections::BTreeSet;

use flotilla_model::{NodeId, Owner, TaskId};

use super::{Action, Job};
use crate::view::View;

const TASK_ID: &str = "com.docker.swarm.task.id";

/// Removes the volumes of tasks that have no container on the node.
pub(super) fn leftovers(view: &View<'_>, node: NodeId) -> Vec<Action> {
    let seen = view.inventory.node(node);
    let managed = seen.into_iter().flat_map(|seen| &seen.volumes.with_files);
    let mut managed = managed
        .filter(|(_, cluster)| *cluster == view.settings.cluster)
        .map(|(task, _)| *task)
        .peekable();
    if managed.peek().is_none() {
        return Vec::new();
    }
    let on_node = view.cluster.placements_on(node);
    let on_node = on_node.filter_map(|placement| match &placement.owner {
        Owner::Task { task, .. } => Some(*task),
        Owner::Plain => None,
    });
    let on_node: BTreeSet<_> = on_node.collect();
    managed
        .filter(|task| !on_node.contains(task) && !is_forgotten(view, *task))
        .map(|task| Action::Run(node, Job::RemoveFiles(task)))
        .collect()
}

fn is_forgotten(view: &View<'_>, task: TaskId) -> bool {
    let containers = view.inventory.labelled(TASK_ID, Some(&task.to_string()));
    containers.iter().any(|it| view.is_forgotten_task(it))
}
