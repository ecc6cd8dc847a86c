//! The containers of the Compose project, as the engines and their ingress agents have them.

use std::collections::BTreeSet;

use api_compat::extensions::labels;
use flotilla_model::inventory::superseded::name_without_suffix;

use crate::client::{COMPOSE_PORT, COMPOSE_PROJECT};
use crate::world::World;

/// A container of the project.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Replica {
    pub(crate) name: String,
    pub(crate) version: u64,
    pub(crate) is_running: bool,
    /// As the ingress shortens it.
    pub(crate) id: String,
}

/// Returns the project's containers by name, without those that were kept after a rescheduling.
pub(crate) fn replicas(world: &World) -> BTreeSet<Replica> {
    let all = world.hosts.iter().flat_map(|host| host.engine.containers());
    let own = all.filter(|container| {
        container.name.contains(COMPOSE_PROJECT) && name_without_suffix(&container.name).is_none()
    });
    let replicas = own.filter_map(|container| {
        let (_, version) = container
            .labels
            .iter()
            .find(|(name, _)| name == labels::COMPOSE_CONFIG)?;
        Some(Replica {
            version: version.parse().ok()?,
            is_running: container.phase.is_up(),
            id: format!("{:.16}", container.id),
            name: container.name,
        })
    });
    replicas.collect()
}

/// Returns the containers to which each running ingress sends the project's new clients.
pub(crate) fn routed(world: &World) -> Vec<BTreeSet<String>> {
    let all = world.hosts.iter().flat_map(|host| host.engine.containers());
    let running = all.filter(|container| container.phase.is_up());
    let configurations = running.filter_map(|container| container.agent?.ingress());
    let backends = configurations.map(|configuration| {
        let ports = configuration
            .ports
            .into_iter()
            .filter(|port| port.id.number == COMPOSE_PORT);
        let backends = ports
            .flat_map(|port| port.services)
            .flat_map(|service| service.backends);
        backends
            .filter(|backend| backend.accepts)
            .map(|backend| backend.container.to_string())
            .collect()
    });
    backends.collect()
}
