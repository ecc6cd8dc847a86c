//! Reconciles volume moves.
//!
//! **Invariant**: the source copy is removed only after the new copy has had time to reach the disk, on a node that has
//! stayed up.

use std::time::Duration;

use flotilla_model::{NodeId, VolumeMove};
use flotilla_state::{
    Command, DeferredJob, deferred, protection, retained_volumes, superseded, volume_holds,
    volume_moves,
};

use super::{Action, Job};
use crate::view::View;

/// Requeue interval while the destination is not known to have the data.
const INSTALLATION_REQUEUE_DELAY: Duration = Duration::from_secs(5);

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
        return Some(INSTALLATION_REQUEUE_DELAY);
    }
    let last = volume_moves::last_move_from(view.cluster, node, name)?;
    let until = volume_moves::source_copy_kept_until(view.cluster, node, name)?;
    let remaining = Duration::try_from(until.duration_since(view.now)).ok();
    // A destination that has just fallen silent is not marked down yet.
    let is_unsure = !view.is_observable(last.to) && !has_failed_since(view, last);
    let remaining = remaining.filter(|remaining| !remaining.is_zero());
    remaining.or(is_unsure.then_some(INSTALLATION_REQUEUE_DELAY))
}

/// Returns the command that keeps a node's former copy for good, as a superseded volume. Its destination has failed
/// since the move, and may have lost what was not on its disk yet. Otherwise, the original of an archive is retained.
pub(super) fn rescue(view: &View<'_>, node: NodeId, job: &DeferredJob) -> Option<Command> {
    let DeferredJob::RemoveVolume { name } = job else {
        return None;
    };
    let last = volume_moves::last_move_from(view.cluster, node, name)?;
    // Without a record on a node that is still there, a user has removed the volume.
    let is_wanted = view.cluster.volume(name).is_some() || view.cluster.node(last.to).is_none();
    if is_wanted
        && !has_failed_since(view, last)
        && last.archived.contains(name)
        && retained_volumes::is_enabled(view.cluster)
        && !superseded::is_superseded_volume(view.cluster, node, name)
    {
        let name = name.clone();
        return Some(Command::RetainMoveSource { node, name });
    }
    (is_wanted && has_failed_since(view, last)).then(|| {
        match superseded::is_superseded_volume(view.cluster, node, name) {
            true => Command::JobDone {
                node,
                job: job.clone(),
            },
            false => Command::SupersedeVolumes {
                node,
                names: vec![name.clone()],
            },
        }
    })
}

fn has_failed_since(view: &View<'_>, last: &VolumeMove) -> bool {
    (view.cluster.node(last.to)).is_none_or(|it| it.is_down() || it.since > last.since)
}
