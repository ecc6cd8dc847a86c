//! The host ports through which the ingress reaches tasks.
//!
//! A route is only a host and a port, and a node that was off or cut off has old routes. So a number belongs to one port
//! of one service, on all nodes, and an old route reaches that service or nothing.
//!
//! **Invariant**: a number keeps its owner for as long as that service exists.

use flotilla_model::{PortClaim, PortOrigin, Protocol, ServiceId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::refusal::Refusal;
use crate::{Cluster, services};

/// The owner of a number: a port in the containers of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskPort {
    /// The service or the group of routed containers, which may have been removed.
    pub service: ServiceId,
    /// The protocol.
    pub protocol: Protocol,
    /// The port in the containers.
    pub target: u16,
}

impl TaskPort {
    pub(super) const fn of(service: ServiceId, claim: &PortClaim) -> Self {
        Self {
            service,
            protocol: claim.port.protocol,
            target: claim.container_port,
        }
    }
}

/// Returns the last owner of a number.
pub fn owner(cluster: &Cluster, number: u16) -> Option<TaskPort> {
    cluster.task_ports.get(&number).copied()
}

/// Returns the numbers of an owner. It reads all numbers, of which there are a few thousand at most.
pub fn numbers_of(cluster: &Cluster, owner: TaskPort) -> impl Iterator<Item = u16> {
    let owned = cluster
        .task_ports
        .iter()
        .filter(move |(_, other)| **other == owner);
    owned.map(|(number, _)| *number)
}

/// Returns when a service was removed, unless many others have been removed since.
pub fn removed_at(cluster: &Cluster, service: ServiceId) -> Option<Timestamp> {
    cluster.removed_services.get(&service).copied()
}

pub(super) fn claims(ports: &[PortClaim]) -> impl Iterator<Item = &PortClaim> {
    ports
        .iter()
        .filter(|claim| claim.origin == PortOrigin::Task)
}

/// Fails if one of a task's numbers belongs to another port of a service that exists.
pub(super) fn check(
    cluster: &Cluster,
    service: ServiceId,
    ports: &[PortClaim],
) -> Result<(), Refusal> {
    let is_taken = |claim: &PortClaim| {
        owner(cluster, claim.port.number).is_some_and(|owner| {
            owner != TaskPort::of(service, claim) && cluster.has_service_or_group(owner.service)
        })
    };
    match claims(ports).any(is_taken) {
        true => Err(Refusal::StaleTasks { service }),
        false => Ok(()),
    }
}

/// Gives a task's numbers to its service.
pub(super) fn record(cluster: &mut Cluster, service: ServiceId, ports: &[PortClaim]) {
    for claim in claims(ports) {
        let number = claim.port.number;
        let owner = TaskPort::of(service, claim);
        if cluster.task_ports.insert(number, owner) != Some(owner) {
            services::edit_service(cluster, service, |service| service.task_ports.push(number));
        }
    }
}
