//! Assigns a service a virtual IP in each overlay network that it joins.
//!
//! **Invariant**: the address is stable across updates and task changes. If the network has none left, the service name
//! resolves to the tasks.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use flotilla_model::{Network, ServiceId, SubnetLayout};
use flotilla_state::{Cluster, TaskStep, service_addresses};

use super::{NextSteps, ServiceContext};

/// Addresses skipped at the start of a subnet: the network address and the conventional gateway.
const RESERVED_ADDRESSES: u32 = 2;

pub(super) fn assign(context: &ServiceContext<'_>, next: &mut NextSteps) {
    let cluster = context.view.cluster;
    let service = context.service;
    let joined: Vec<_> = context.view.networks_with_address(&context.spec).collect();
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

/// Returns the first free address at or after the hash of the service ID. A service that rejoins gets the same address,
/// and a removed service's address, which clients may have cached, is not reused next.
fn free_address(cluster: &Cluster, network: &Network, service: ServiceId) -> Option<Ipv4Addr> {
    let block = SubnetLayout::of(network.overlay.as_ref()?)?.services();
    let first = u32::from(block.first()) + RESERVED_ADDRESSES;
    let count = u32::from(block.last()) - first + 1;
    let begin = hash_id(service) % count;
    let addresses = (0..count).map(|step| Ipv4Addr::from(first + (begin + step) % count));
    let mut free = addresses
        .filter(|address| !service_addresses::is_service_address(cluster, network.id, *address));
    free.next()
}

/// Hashes a service ID with FNV-1a.
fn hash_id(service: ServiceId) -> u32 {
    let id = service.to_string();
    id.bytes().fold(0x811c_9dc5, |hash: u32, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    })
}
