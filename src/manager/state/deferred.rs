//! Deferred jobs: engine operations that run when a node returns. One set holds them for all kinds of objects.
//!
//! **Invariant**: every job belongs to a node of the cluster. A container's job belongs to a placement or a tombstone.

use flotilla_model::{NetworkId, NodeId, Placement, RequestId};
use serde::{Deserialize, Serialize};

use crate::command::ImageRemoval;
use crate::refusal::{Change, Refusal};
use crate::tombstones::{Cause, Tombstone};
use crate::{Cluster, nodes, replaced};

/// An engine operation that runs when the node returns.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "job", rename_all = "snake_case")]
pub enum DeferredJob {
    /// Removes a container, or stops and renames one that is kept after its replacement.
    RemoveContainer {
        /// The request that the container was created for. Its tombstone has the rest.
        request: RequestId,
    },
    /// Disconnects a container from a network. The cluster may have forgotten the network by then.
    Disconnect {
        /// The request that the container was created for.
        request: RequestId,
        /// The network.
        network: NetworkId,
    },
    /// Removes a volume.
    RemoveVolume {
        /// The volume's name.
        name: String,
    },
    /// Removes an image, or one of its names.
    RemoveImage {
        /// The tag or ID that the user gave.
        image: String,
        /// The options of the removal.
        removal: ImageRemoval,
    },
    /// Removes the unused helpers of volume copies.
    RemoveHelpers,
}

impl Cluster {
    /// Returns true if a container will be disconnected from a network once its node is back.
    pub fn is_leaving(&self, placement: &Placement, network: NetworkId) -> bool {
        let request = placement.request;
        let job = DeferredJob::Disconnect { request, network };
        self.deferred.contains(&(placement.node, job))
    }
}

/// Returns true if any node has deferred jobs.
pub fn has_deferred(cluster: &Cluster) -> bool {
    !cluster.deferred.is_empty()
}

/// Returns the deferred jobs of a node.
pub fn deferred_on(cluster: &Cluster, node: NodeId) -> impl Iterator<Item = &DeferredJob> {
    // The first job in the order.
    let first = DeferredJob::RemoveContainer {
        request: RequestId::from_bytes([0; 16]),
    };
    cluster
        .deferred
        .range((node, first)..)
        .take_while(move |(on, _)| *on == node)
        .map(|(_, job)| job)
}

/// Returns the tombstones of the containers to remove from a node once it is back.
pub fn deferred_removals_on(cluster: &Cluster, node: NodeId) -> impl Iterator<Item = &Tombstone> {
    deferred_on(cluster, node).filter_map(|job| match job {
        DeferredJob::RemoveContainer { request } => cluster.tombstone(*request),
        DeferredJob::Disconnect { .. }
        | DeferredJob::RemoveVolume { .. }
        | DeferredJob::RemoveImage { .. }
        | DeferredJob::RemoveHelpers => None,
    })
}

/// Returns the images to remove from a node once it is back, by the tag or ID that the user gave.
pub fn deferred_images_on(
    cluster: &Cluster,
    node: NodeId,
) -> impl Iterator<Item = (&str, ImageRemoval)> {
    deferred_on(cluster, node).filter_map(|job| match job {
        DeferredJob::RemoveImage { image, removal } => Some((image.as_str(), *removal)),
        DeferredJob::RemoveContainer { .. }
        | DeferredJob::Disconnect { .. }
        | DeferredJob::RemoveVolume { .. }
        | DeferredJob::RemoveHelpers => None,
    })
}

/// Returns the volumes to remove from a node once it is back.
pub fn deferred_volumes_on(cluster: &Cluster, node: NodeId) -> impl Iterator<Item = &str> {
    deferred_on(cluster, node).filter_map(|job| match job {
        DeferredJob::RemoveVolume { name } => Some(name.as_str()),
        DeferredJob::RemoveContainer { .. }
        | DeferredJob::Disconnect { .. }
        | DeferredJob::RemoveImage { .. }
        | DeferredJob::RemoveHelpers => None,
    })
}

/// Deletes a job that is done or no longer needed.
pub(super) fn job_done(cluster: &mut Cluster, node: NodeId, job: DeferredJob) -> Change {
    if let DeferredJob::RemoveContainer { request } = &job
        && let Some(tombstone) = cluster.tombstones.get(*request).cloned()
        && tombstone.cause == Cause::RemovalDeferred
    {
        // Keep the tombstone: a delayed message about the container may still arrive, and if no container was
        // known, the engine may still create one.
        let cause = match tombstone.container {
            Some(_) if replaced::begin_retention(cluster, node, *request) => Cause::Superseded,
            Some(_) => Cause::Removed,
            None => Cause::Released,
        };
        cluster
            .tombstones
            .add(cluster.now, Tombstone { cause, ..tombstone });
    }
    cluster.deferred.remove(&(node, job));
    Change::Node(node)
}

pub(super) fn defer(cluster: &mut Cluster, node: NodeId, job: DeferredJob) {
    cluster.deferred.insert((node, job));
}

pub(super) fn defer_image_removal(
    cluster: &mut Cluster,
    image: String,
    nodes: &[NodeId],
    removal: ImageRemoval,
) -> Result<Change, Refusal> {
    for node in nodes {
        nodes::expect_node(cluster, *node)?;
    }
    for node in nodes {
        forget_image_removal(cluster, *node, &image);
        let image = image.clone();
        defer(cluster, *node, DeferredJob::RemoveImage { image, removal });
    }
    Ok(Change::ImageRemoval(image))
}

/// Cancels a deferred removal, because the name now refers to another image or the options changed.
pub(super) fn forget_image_removal(cluster: &mut Cluster, node: NodeId, image: &str) {
    let known = deferred_images_on(cluster, node).find(|(due, _)| *due == image);
    if let Some((_, removal)) = known {
        let image = image.to_owned();
        let job = DeferredJob::RemoveImage { image, removal };
        cluster.deferred.remove(&(node, job));
    }
}

/// Returns the deferred disconnects of a container.
pub(super) fn disconnects_of(
    cluster: &Cluster,
    placement: &Placement,
) -> Vec<(NodeId, DeferredJob)> {
    let network = NetworkId::from_bytes([0; 32]);
    let request = placement.request;
    let first = (placement.node, DeferredJob::Disconnect { request, network });
    let jobs = cluster.deferred.range(first..);
    let is_match = |job: &DeferredJob| matches!(job, DeferredJob::Disconnect { request: of, .. } if *of == request);
    let jobs = jobs.take_while(|(node, job)| *node == placement.node && is_match(job));
    jobs.cloned().collect()
}

/// Deletes the deferred disconnects of a container that is gone.
pub(super) fn forget_disconnects(cluster: &mut Cluster, placement: &Placement) {
    for job in disconnects_of(cluster, placement) {
        cluster.deferred.remove(&job);
    }
}

/// Deletes all jobs of a node that leaves the cluster.
pub(super) fn forget_deferred_on(cluster: &mut Cluster, node: NodeId) {
    for job in deferred_on(cluster, node).cloned().collect::<Vec<_>>() {
        cluster.deferred.remove(&(node, job));
    }
}
