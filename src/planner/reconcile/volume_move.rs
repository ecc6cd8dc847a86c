//! Decides what a volume move needs now.
//!
//! **Invariant**: a former copy is removed only once the new one is old enough to be on its host's disk.

use std::time::Duration;

use flotilla_model::NodeId;
use flotilla_state::DeferredJob;

use super::{Action, Job};
use crate::view::View;

/// The actions for the volumes that leave a node, or have left it.
pub(super) fn leaving(view: &View<'_>, node: NodeId) -> Vec<Action> {
    let open = view.cluster.volume_moves().filter(|one| one.is_open());
    let open = open.filter(|one| one.from == node);
    let mut actions: Vec<_> = open
        .map(|one| Action::Run(node, Job::MoveVolumes(one.id)))
        .collect();
    let due = view.cluster.deferred_volumes_on(node);
    let rest = due.filter_map(|name| kept_for(view, node, name)).min();
    actions.extend(rest.map(Action::LookAgain));
    actions
}

/// Returns true if a node keeps its former copy of a volume for a while longer.
pub(super) fn is_kept(view: &View<'_>, node: NodeId, job: &DeferredJob) -> bool {
    matches!(job, DeferredJob::RemoveVolume { name } if kept_for(view, node, name).is_some())
}

fn kept_for(view: &View<'_>, node: NodeId, name: &str) -> Option<Duration> {
    let until = view.cluster.former_copy_kept_until(node, name)?;
    let rest = Duration::try_from(until.duration_since(view.now)).ok();
    rest.filter(|rest| !rest.is_zero())
}
