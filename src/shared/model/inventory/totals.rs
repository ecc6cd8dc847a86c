//! Totals over the containers of one node.
//!
//! **Invariant**: the totals are the sum of all containers that were added and not removed.

use std::collections::{BTreeMap, BTreeSet};

use super::Container;
use crate::generic::GenericUsage;
use crate::{ContainerId, NetworkId, Resources};

/// The containers of one node, and their totals.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeTotals {
    /// The containers' IDs.
    pub containers: BTreeSet<ContainerId>,
    /// The ports that containers publish or may listen on.
    pub(super) ports: BTreeSet<(u16, ContainerId)>,
    /// The generic resources that running unmanaged containers use.
    pub(super) generic: GenericUsage,
    /// The counts.
    pub counts: NodeCounts,
    /// The number of containers created from each image, by the hash of its ID.
    pub(super) images: BTreeMap<u64, usize>,
    /// The containers that mount images.
    pub(super) image_mounts: BTreeSet<ContainerId>,
    /// The cluster's networks, with the containers that join them.
    pub(super) networks: BTreeSet<(NetworkId, ContainerId)>,
}

/// Counts over the containers of one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeCounts {
    /// All containers.
    pub containers: usize,
    /// Running containers, paused ones included.
    pub running: usize,
    /// Paused containers.
    pub paused: usize,
    /// Unmanaged containers.
    pub unmanaged: usize,
    /// Unmanaged containers that another cluster created.
    pub of_another_cluster: usize,
    /// The CPU and memory that running unmanaged containers use.
    pub unmanaged_claims: Resources,
}

impl NodeTotals {
    pub(super) fn add(&mut self, container: &Container) {
        self.containers.insert(container.id);
        *self.images.entry(container.image).or_default() += 1;
        if container.mounts_images {
            self.image_mounts.insert(container.id);
        }
        let joined = container.networks.iter();
        self.networks
            .extend(joined.map(|network| (*network, container.id)));
        let published = container.published.iter();
        let ports = published.chain(container.exposed());
        self.ports
            .extend(ports.map(|port| (port.number, container.id)));
        let counts = &mut self.counts;
        let claim = container.unmanaged_claim();
        counts.containers += 1;
        counts.unmanaged += usize::from(container.request.is_none());
        counts.of_another_cluster += usize::from(container.is_of_another_cluster);
        if container.state.is_up() {
            counts.running += 1;
            counts.unmanaged_claims = counts.unmanaged_claims.saturating_add(claim);
            if let Some(details) = container.unmanaged() {
                self.generic.add(&details.generic);
            }
        }
        counts.paused += usize::from(container.state.is_paused());
    }

    pub(super) fn drop(&mut self, container: &Container) {
        self.containers.remove(&container.id);
        self.image_mounts.remove(&container.id);
        for network in &container.networks {
            self.networks.remove(&(*network, container.id));
        }
        for port in container.published.iter().chain(container.exposed()) {
            self.ports.remove(&(port.number, container.id));
        }
        if let Some(count) = self.images.get_mut(&container.image) {
            *count -= 1;
            if *count == 0 {
                self.images.remove(&container.image);
            }
        }
        let counts = &mut self.counts;
        let claim = container.unmanaged_claim();
        counts.containers -= 1;
        counts.unmanaged -= usize::from(container.request.is_none());
        counts.of_another_cluster -= usize::from(container.is_of_another_cluster);
        if container.state.is_up() {
            counts.running -= 1;
            counts.unmanaged_claims = counts.unmanaged_claims.saturating_sub(claim);
            if let Some(details) = container.unmanaged() {
                self.generic.remove(&details.generic);
            }
        }
        counts.paused -= usize::from(container.state.is_paused());
    }
}
