//! Commands for retained volumes: [superseded] ones that are deleted after `keep-replaced`.
//!
//! **Invariant**: only a superseded volume is retained, so one that is taken into use again never expires.

use flotilla_model::{Name, NodeId};
use jiff::Timestamp;

use crate::envelope::RETAINED_VOLUMES;
use crate::{Change, Cluster, DeferredJob, Refusal, deferred, nodes, superseded, volume_moves};

/// Returns true if the cluster retains volumes.
pub fn is_enabled(cluster: &Cluster) -> bool {
    cluster.feature_level() >= RETAINED_VOLUMES && !cluster.policy().keep_replaced.is_zero()
}

/// Returns the retained volumes of a node, each with the time at which its retention began.
pub fn on(cluster: &Cluster, node: NodeId) -> impl Iterator<Item = (&str, Timestamp)> {
    cluster
        .retained_volumes
        .range((node, String::new())..)
        .take_while(move |((on, _), _)| *on == node)
        .map(|((_, name), since)| (name.as_str(), *since))
}

/// Returns true if the node's volume of this name is retained.
pub fn is_retained(cluster: &Cluster, node: NodeId, name: &str) -> bool {
    on(cluster, node).any(|(it, _)| it == name)
}

/// Removes a volume's record, if it has one, and retains its data.
pub(super) fn remove(cluster: &mut Cluster, node: NodeId, name: String) -> Result<Change, Refusal> {
    nodes::expect_node(cluster, node)?;
    volume_moves::check_not_moving(cluster, &name)?;
    let users = cluster.volume_users(&name);
    if users > 0 {
        return Err(Refusal::VolumeInUse {
            volume: name,
            users,
        });
    }
    if let Some(volume) = cluster.volume(&name) {
        if volume.primary() != Some(node) {
            return Err(Refusal::VolumeInstalling { volume: name });
        }
        cluster.take_volume(&Name::volume(&name));
    }
    retain(cluster, node, name.clone());
    Ok(Change::VolumeRemoved(name))
}

/// Retains the source copy of a volume that was moved as an archive, unless it is in use again.
pub(super) fn keep_source(cluster: &mut Cluster, node: NodeId, name: String) -> Change {
    let is_due = deferred::deferred_volumes_on(cluster, node).any(|it| it == name);
    let is_recorded = cluster.volumes_on(node).any(|it| it.spec.name == name);
    if volume_moves::settle_archived(cluster, node, &name) && is_due && !is_recorded {
        retain(cluster, node, name);
    }
    Change::Node(node)
}

/// Has a node delete a volume, unless it is no longer retained.
pub(super) fn expire(cluster: &mut Cluster, node: NodeId, name: String) -> Change {
    if is_retained(cluster, node, &name) {
        superseded::forget_volume(cluster, node, &name);
        deferred::defer(cluster, node, DeferredJob::RemoveVolume { name });
    }
    Change::Node(node)
}

/// Retains a node's volume, whose record must not include that node.
fn retain(cluster: &mut Cluster, node: NodeId, name: String) {
    let removal = DeferredJob::RemoveVolume { name: name.clone() };
    cluster.deferred.remove(&(node, removal));
    cluster.superseded_volumes.insert((node, name.clone()));
    cluster.retained_volumes.insert((node, name), cluster.now);
}
