//! Assigns a service a virtual IP in each overlay network that it joins.
//!
//! **Invariant**: the address is stable across updates and task changes. If the network has none left, the service name
//! resolves to the tasks.

use std::collections::BTreeSet;

use flotilla_state::TaskStep;

use super::{NextSteps, ServiceContext};

pub(super) fn assign(context: &ServiceContext<'_>, next: &mut NextSteps) {
    let service = context.service;
    let joined: Vec<_> = context.view.networks_with_address(&context.spec).collect();
    let joined_ids: BTreeSet<_> = joined.iter().map(|network| network.id).collect();
    let has = &service.addresses;
    for network in has.keys().copied().filter(|id| !joined_ids.contains(id)) {
        let address = None;
        next.step(TaskStep::Address { network, address });
    }
    for network in joined.iter().filter(|one| !has.contains_key(&one.id)) {
        let address = context
            .view
            .free_virtual_address(network, &service.id.to_string());
        let network = network.id;
        if address.is_some() {
            next.step(TaskStep::Address { network, address });
        }
    }
}
