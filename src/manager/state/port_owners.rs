//! The owner of each published port: a team, or the admins, who also own the managers' listeners.
//!
//! The managers and the nodes' ingress serve a port for the whole cluster, so a number has one owner on all nodes and
//! addresses. A container keeps its ports while it is stopped, so that it can start again.
//!
//! **Invariant**: no command gives a port a second owner, except among services and containers that share it by host name.

use std::collections::BTreeSet;

use flotilla_model::{
    ManagerId, Placement, PortClaim, PortOrigin, Protocol, Service, ServicePort, TeamName,
};
use imbl::OrdMap;

use crate::index::{decrement, published};
use crate::{Change, Cluster, OWNERS, Object, Refusal, task_ports};

/// The number of containers and services that make each claim.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct PortOwners(OrdMap<Claim, u32>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    protocol: Protocol,
    number: u16,
    team: Option<TeamName>,
    /// The owner gets only the requests for its routes.
    is_routed: bool,
    /// A container on its host's network exposes the port. That claim was never checked, so it renews no other.
    is_exposed: bool,
}

impl Cluster {
    /// Fails if a container of this owner may not publish the port.
    pub fn check_port_owner(
        &self,
        team: Option<&TeamName>,
        protocol: Protocol,
        number: u16,
    ) -> Result<(), Refusal> {
        self.check_claim(&Claim::exclusive(team, protocol, number))
    }

    /// Fails if one of a container's ports has another owner.
    pub fn check_container_ports(
        &self,
        team: Option<&TeamName>,
        ports: &[PortClaim],
    ) -> Result<(), Refusal> {
        // A container on its host's network may never listen on the ports that it exposes.
        let published = ports.iter().filter(|it| it.origin != PortOrigin::Exposed);
        claims_of_container(team, published).try_for_each(|claim| self.check_claim(&claim))
    }

    /// Fails if one of a service's ports has another owner.
    pub fn check_service_ports(
        &self,
        team: Option<&TeamName>,
        ports: &[ServicePort],
    ) -> Result<(), Refusal> {
        let mut numbered = ports.iter().filter(|port| port.published != 0);
        numbered.try_for_each(|port| self.check_claim(&Claim::of_service(team, port)))
    }

    /// Returns true if one of the team's containers or services publishes the port.
    pub fn publishes(&self, team: &TeamName, protocol: Protocol, number: u16) -> bool {
        let mut claims = self.index.port_owners.on(protocol, number);
        claims.any(|claim| claim.team.as_ref() == Some(team))
    }

    /// Returns true if a container, a service or a manager has the port.
    pub fn is_port_owned(&self, protocol: Protocol, number: u16) -> bool {
        self.index.port_owners.on(protocol, number).next().is_some()
            || self.is_listener(protocol, number)
    }

    /// Returns the managers that listen on TCP ports for clients and browsers, with those ports.
    pub fn listeners(&self) -> &OrdMap<ManagerId, BTreeSet<u16>> {
        &self.listeners
    }

    fn is_listener(&self, protocol: Protocol, number: u16) -> bool {
        protocol == Protocol::Tcp && self.listeners.values().any(|ports| ports.contains(&number))
    }

    fn check_claim(&self, claim: &Claim) -> Result<(), Refusal> {
        if self.feature_level() < OWNERS {
            return Ok(());
        }
        // Owners that shared a port before this feature level keep it, and can replace their containers.
        let is_renewed = self.index.port_owners.0.contains_key(claim);
        let is_listener = claim.team.is_some() && self.is_listener(claim.protocol, claim.number);
        if is_renewed && !is_listener {
            return Ok(());
        }
        self.check_exclusive(claim)
    }

    fn check_exclusive(&self, claim: &Claim) -> Result<(), Refusal> {
        let Claim {
            protocol, number, ..
        } = *claim;
        let others = self.index.port_owners.on(protocol, number);
        let others = others.filter(|other| !(other.is_routed && claim.is_routed));
        let of_tasks = task_ports::owner(self, number).filter(|it| it.protocol == protocol);
        let of_tasks = of_tasks.and_then(|it| self.service(it.service));
        let is_health_port =
            protocol == Protocol::Tcp && number == self.policy().ingress_health_port;
        let of_cluster = (is_health_port || self.is_listener(protocol, number)).then_some(None);
        let mut owners = others
            .map(|other| other.team.as_ref())
            .chain(of_tasks.map(|service| service.team.as_ref()))
            .chain(of_cluster);
        match owners.find(|owner| *owner != claim.team.as_ref()) {
            None => Ok(()),
            Some(owner) => Err(Refusal::PortOwned {
                protocol,
                number,
                // A team does not learn who else is in the cluster.
                owner: owner.filter(|_| claim.team.is_none()).cloned(),
            }),
        }
    }
}

/// Returns a port of a container or service that another owner has too.
pub(super) fn shared_port(cluster: &Cluster, object: &Object) -> Option<u16> {
    let claims: Vec<_> = match object {
        Object::Container(request) => claims_of_placement(cluster.placement(*request)?).collect(),
        Object::Service(id) => claims_of_service(cluster.service(*id)?).collect(),
        Object::Network(_) | Object::Volume(_) | Object::File(_) => return None,
    };
    let shared = claims
        .iter()
        .find(|claim| cluster.check_exclusive(claim).is_err());
    shared.map(|claim| claim.number)
}

pub(super) fn set_listeners(
    cluster: &mut Cluster,
    manager: ManagerId,
    ports: BTreeSet<u16>,
) -> Change {
    if ports.is_empty() {
        cluster.listeners.remove(&manager);
    } else {
        cluster.listeners.insert(manager, ports);
    }
    Change::Manager(manager)
}

impl PortOwners {
    pub(super) fn add_placement(&mut self, placement: &Placement) {
        self.add(claims_of_placement(placement));
    }

    pub(super) fn remove_placement(&mut self, placement: &Placement) {
        claims_of_placement(placement).for_each(|claim| decrement(&mut self.0, claim));
    }

    pub(super) fn add_service(&mut self, service: &Service) {
        self.add(claims_of_service(service));
    }

    pub(super) fn remove_service(&mut self, service: &Service) {
        claims_of_service(service).for_each(|claim| decrement(&mut self.0, claim));
    }

    fn add(&mut self, claims: impl Iterator<Item = Claim>) {
        claims.for_each(|claim| *self.0.entry(claim).or_insert(0) += 1);
    }

    fn on(&self, protocol: Protocol, number: u16) -> impl Iterator<Item = &Claim> {
        let from = self.0.range(Claim::exclusive(None, protocol, number)..);
        from.map(|(claim, _)| claim)
            .take_while(move |claim| (claim.protocol, claim.number) == (protocol, number))
    }
}

impl Claim {
    fn exclusive(team: Option<&TeamName>, protocol: Protocol, number: u16) -> Self {
        Self {
            protocol,
            number,
            team: team.cloned(),
            is_routed: false,
            is_exposed: false,
        }
    }

    fn of_service(team: Option<&TeamName>, port: &ServicePort) -> Self {
        Self {
            is_routed: port.is_routed,
            ..Self::exclusive(team, port.protocol, port.published)
        }
    }
}

fn claims_of_placement(placement: &Placement) -> impl Iterator<Item = Claim> {
    let team = placement.team.as_ref();
    let of_ingress = placement.ingress.iter().flat_map(|ingress| &ingress.ports);
    claims_of_container(team, placement.ports.iter())
        .chain(of_ingress.map(move |port| Claim::of_service(team, port)))
}

/// Leaves out the ports behind the ingress, which [`task_ports`] gives to the task's service.
fn claims_of_container<'a>(
    team: Option<&'a TeamName>,
    ports: impl Iterator<Item = &'a PortClaim>,
) -> impl Iterator<Item = Claim> {
    let ports = ports.filter(|claim| claim.origin != PortOrigin::Task);
    ports.flat_map(move |claim| {
        let numbers = std::iter::once(claim.port.number).chain(claim.substitutes);
        numbers.map(move |number| Claim {
            is_exposed: claim.origin == PortOrigin::Exposed,
            ..Claim::exclusive(team, claim.port.protocol, number)
        })
    })
}

fn claims_of_service(service: &Service) -> impl Iterator<Item = Claim> {
    published(service).map(|port| Claim::of_service(service.team.as_ref(), port))
}
