//! Gives a service an address of its own in each network that crosses hosts, for as long as it joins the network.
//!
//! **Invariant**: a service keeps its address through updates and changes of its tasks. If a network has none left, the service's
//! name leads to its tasks there.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use flotilla_model::{Division, Network, ServiceId};
use flotilla_state::{Cluster, TaskStep};

use super::{Next, Scene};

/// The first addresses of a subnet: its own, and the one that people take for its gateway.
const KEPT_FREE: u32 = 2;

pub(super) fn given(scene: &Scene<'_>, next: &mut Next) {
    let (cluster, service) = (scene.view.cluster, scene.service);
    let joined: Vec<_> = scene.view.networks_with_address(&scene.spec).collect();
    let joined_ids: BTreeSet<_> = joined.iter().map(|network| network.id).collect();
    let has = &service.addresses;
    for network in has.keys().copied().filter(|id| !joined_ids.contains(id)) {
        let address = None;
        next.step(TaskStep::Address { network, address });
    }
    for network in joined.iter().filter(|one| !has.contains_key(&one.id)) {
        let address = free_address(cluster, network, service.id);
        let network = network.id;
        if address.is_some() {
            next.step(TaskStep::Address { network, address });
        }
    }
}

/// The free address nearest to the one that the service's id stands for. So a service that joins a network again finds its address
/// again, and the address of a removed service, which clients may remember, is not the next one's.
fn free_address(cluster: &Cluster, network: &Network, service: ServiceId) -> Option<Ipv4Addr> {
    let block = Division::of(network.overlay.as_ref()?)?.services();
    let first = u32::from(block.first()) + KEPT_FREE;
    let count = u32::from(block.last()) - first + 1;
    let begin = number(service) % count;
    let addresses = (0..count).map(|step| Ipv4Addr::from(first + (begin + step) % count));
    let mut free = addresses.filter(|address| !cluster.is_service_address(network.id, *address));
    free.next()
}

/// A number that differs between services (FNV-1a).
fn number(service: ServiceId) -> u32 {
    let id = service.to_string();
    id.bytes().fold(0x811c_9dc5, |hash: u32, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    })
}
