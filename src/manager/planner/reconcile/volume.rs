//! Handles volumes that were removed on a node's engine itself, and deferred removals.

use flotilla_model::{NodeId, Volume, VolumeLocation};
use flotilla_state::{Cluster, DeferredJob, superseded};

use super::{Action, Job};
use crate::view::View;

/// Checks volumes that are missing from the node's list, which may predate the latest commands.
pub(super) fn confirmation(view: &View<'_>, node: NodeId) -> Option<Action> {
    let seen = view.inventory.node(node)?;
    let missing = missing_volumes(view.cluster, node, |name| seen.volumes.has(name));
    (!missing.is_empty()).then_some(Action::Run(node, Job::ConfirmVolumes))
}

/// Returns the volumes that should be on the node, that no placement mounts, and that the node does not have.
pub fn missing_volumes(cluster: &Cluster, node: NodeId, has: impl Fn(&str) -> bool) -> Vec<String> {
    let is_gone = |volume: &Volume| {
        let name = &volume.spec.name;
        let was_created = !matches!(
            volume.location,
            VolumeLocation::On {
                is_created: false,
                ..
            }
        );
        // Without its record, the standby copy could not be promoted.
        let own = &volume.protection;
        let has_copy = own.standby.is_some() || own.installing.is_some() || own.hold.is_some();
        was_created && !has_copy && cluster.volume_users(name) == 0 && !has(name)
    };
    let gone = cluster.volumes_on(node).filter(|volume| is_gone(volume));
    let gone = gone.map(|volume| volume.spec.name.as_str());
    let superseded = superseded::superseded_volumes_on(cluster, node);
    let superseded = superseded.filter(|name| !has(name));
    gone.chain(superseded).map(str::to_owned).collect()
}

/// Returns true if the deferred removal of a volume is obsolete: a new volume has taken over the old one with its
/// data.
pub(super) fn is_obsolete(view: &View<'_>, node: NodeId, job: &DeferredJob) -> bool {
    let DeferredJob::RemoveVolume { name } = job else {
        return false;
    };
    is_volume_recorded_on(view.cluster, node, name)
}

/// Returns true if the record of the volume with this name includes the node.
pub fn is_volume_recorded_on(cluster: &Cluster, node: NodeId, name: &str) -> bool {
    let record = cluster.volume(name);
    record.is_some_and(|volume| volume.location.nodes().any(|at| at == node))
}
