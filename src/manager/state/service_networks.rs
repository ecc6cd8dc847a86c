//! The networks that service specs refer to.
//!
//! The leader checks these references when it decides on a command. Applying a command does not, so that the log of an earlier
//! release replays to the same state.
//!
//! **Invariant**: a service needs its networks whether or not it has a task.

use std::sync::Arc;

use api_compat::swarm::service_spec::FailureAction;
use flotilla_model::{NetworkId, Service, ServiceId, UpdateState, VersionedSpec};

use crate::Cluster;

/// Returns a service that prevents the removal of a network.
pub fn service_using_network(cluster: &Cluster, network: NetworkId) -> Option<&Arc<Service>> {
    let first = (network, ServiceId::from_number(0));
    let from = cluster.index.service_networks.range(first..);
    from.take_while(|(of, _)| *of == network)
        .filter_map(|(_, id)| cluster.service(*id))
        .find(|service| needs(service, network))
}

/// Returns the networks of a spec that no longer exist.
pub fn missing_networks(cluster: &Cluster, spec: &VersionedSpec) -> Vec<NetworkId> {
    let missing = network_ids(spec).filter(|id| cluster.network(*id).is_none());
    missing.collect()
}

/// Returns the networks of a service's current and previous spec.
pub(super) fn referenced_networks(service: &Service) -> impl Iterator<Item = NetworkId> {
    let specs = std::iter::once(&service.spec).chain(&service.previous);
    specs.flat_map(network_ids)
}

/// Specs refer to the cluster's networks by ID. Other targets are the predefined networks, which cannot be removed.
fn network_ids(spec: &VersionedSpec) -> impl Iterator<Item = NetworkId> {
    let targets = spec.networks.iter();
    targets.filter_map(|joined| joined.target.parse().ok())
}

/// As in swarm mode, the previous spec does not hold a network, unless the running update may still roll back to it by itself.
fn needs(service: &Service, network: NetworkId) -> bool {
    let update = service.update.as_ref();
    let is_updating = update.is_some_and(|update| update.state == UpdateState::Updating);
    let rolls_back = || {
        let spec = service.spec.read();
        spec.is_ok_and(|spec| spec.update.failure_action == FailureAction::Rollback)
    };
    network_ids(&service.spec).any(|id| id == network) || (is_updating && rolls_back())
}
