//! The virtual IPs of swarm services and Compose services in overlay networks.
//!
//! **Invariant**: an address in a network belongs to at most one service.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use flotilla_model::{NetworkId, Overlay, Service, ServiceId};

use crate::{Change, Cluster, key, networks, services};

/// Returns the services with a virtual IP in a network, sorted by address.
pub fn services_in(
    cluster: &Cluster,
    network: NetworkId,
) -> impl Iterator<Item = (Ipv4Addr, &Arc<Service>)> {
    let first = (network, Ipv4Addr::UNSPECIFIED);
    let all = cluster.index.service_addresses.range(first..);
    all.take_while(move |((of, _), _)| *of == network)
        .filter_map(|((_, address), id)| Some((*address, cluster.service(*id)?)))
}

/// Returns true if a service has this address in a network.
pub fn is_service_address(cluster: &Cluster, network: NetworkId, address: Ipv4Addr) -> bool {
    let taken = &cluster.index.service_addresses;
    let mut of_compose = overlay(cluster, network)
        .into_iter()
        .flat_map(|it| it.compose_addresses.values());
    taken.contains_key(&(network, address)) || of_compose.any(|own| *own == address)
}

/// Returns the networks in which the address of a service, or a task behind it, may have changed since `before`.
/// Linear in the number of changes.
pub(super) fn service_networks_changed_since(
    cluster: &Cluster,
    before: &Cluster,
) -> BTreeSet<NetworkId> {
    let services = before.services.diff(&cluster.services);
    let tasks = before.tasks.diff(&cluster.tasks).map(|item| key(&item).0);
    let changed: BTreeSet<_> = services.map(|item| key(&item)).chain(tasks).collect();
    let known = |id| [before, cluster].map(|cluster| cluster.service(id));
    let known = changed.into_iter().flat_map(known).flatten();
    known
        .flat_map(|service| service.addresses.keys().copied())
        .collect()
}

/// Assigns or releases a virtual IP. An assignment is ignored if the service has one, or the address is taken.
pub(super) fn set_address(
    cluster: &mut Cluster,
    id: ServiceId,
    network: NetworkId,
    address: Option<Ipv4Addr>,
) {
    let Some(service) = cluster.service(id) else {
        return;
    };
    let has_one = service.addresses.contains_key(&network);
    let is_taken = |address| is_service_address(cluster, network, address);
    if address.is_some_and(|address| has_one || is_taken(address)) {
        return;
    }
    let mut service = Service::clone(service);
    match address {
        Some(address) => service.addresses.insert(network, address),
        None => service.addresses.remove(&network),
    };
    services::put_service(cluster, service);
}

/// The same for a Compose service.
pub(super) fn set_compose_address(
    cluster: &mut Cluster,
    network: NetworkId,
    service: String,
    address: Option<Ipv4Addr>,
) -> Change {
    if let Some(mut overlay) = overlay(cluster, network).cloned() {
        let all = &mut overlay.compose_addresses;
        match address {
            Some(address) if is_service_address(cluster, network, address) => {}
            Some(address) => _ = all.entry(service).or_insert(address),
            None => _ = all.remove(&service),
        }
        networks::change_overlay(cluster, network, overlay);
    }
    Change::Network(network)
}

fn overlay(cluster: &Cluster, network: NetworkId) -> Option<&Overlay> {
    cluster.network(network)?.overlay.as_ref()
}
