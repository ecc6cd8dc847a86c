//! Reconciles volume moves.
//!
//! **Invariant**: the source copy is removed only after the new copy has had time to reach the disk.

use std::time::Duration;

use flotilla_model::NodeId;
use flotilla_state::{DeferredJob, deferred, protection, volume_holds, volume_moves};

use super::{Action, Job};
use crate::view::View;

/// Requeue interval while the destination is not known to have the data.
const INSTALLATION_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the actions for the volumes that leave a node, or have left it.
pub(super) fn leaving(view: &View<'_>, node: NodeId) -> Vec<Action> {
    let open = view.cluster.volume_moves().filter(|one| one.is_open());
    let open = open.filter(|one| one.from == node);
    let mut actions: Vec<_> = open
        .map(|one| Action::Run(node, Job::MoveVolumes(one.id)))
        .collect();
    let due = deferred::deferred_volumes_on(view.cluster, node);
    let remaining = due.filter_map(|name| kept_for(view, node, name)).min();
    actions.extend(remaining.map(Action::Requeue));
    actions
}

/// Returns true if a node keeps its former copy of a volume for a while longer.
pub(super) fn is_kept(view: &View<'_>, node: NodeId, job: &DeferredJob) -> bool {
    matches!(job, DeferredJob::RemoveVolume { name } if kept_for(view, node, name).is_some())
}

fn kept_for(view: &View<'_>, node: NodeId, name: &str) -> Option<Duration> {
    if protection::is_installing(view.cluster, name)
        || volume_holds::check_all(view.cluster, [name]).is_err()
    {
        return Some(INSTALLATION_POLL_INTERVAL);
    }
    let until = volume_moves::source_copy_kept_until(view.cluster, node, name)?;
    let remaining = Duration::try_from(until.duration_since(view.now)).ok();
    remaining.filter(|remaining| !remaining.is_zero())
}
