//! Containers with ingress labels. The containers of one group share their ports, like the tasks of a service.
//!
//! **Invariant**: an ingress port belongs to one service or group, unless all that have it have routes. As for services, it is
//! the leader that rejects duplicate routes.

use std::sync::Arc;

use api_compat::swarm::ingress_spec::Route;
use flotilla_model::{
    AdoptedIngress, ContainerIngress, Placement, Protocol, RequestId, ServiceId, ServicePort,
    TeamName,
};
use imbl::OrdSet;

use crate::task_ports::TaskPort;
use crate::{Cluster, Refusal, placements, removals};

const FIRST_REQUEST: RequestId = RequestId::from_bytes([0; 16]);

/// The index of routed containers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct RoutedContainers {
    by_group: OrdSet<(ServiceId, RequestId)>,
    by_port: OrdSet<((Protocol, u16), ServiceId, RequestId)>,
    /// By TCP port and route.
    by_route: OrdSet<((u16, Route), RequestId)>,
}

impl Cluster {
    /// Returns the placements that have ingress labels, with their configuration.
    pub fn routed_containers(&self) -> impl Iterator<Item = (&Arc<Placement>, &ContainerIngress)> {
        self.index
            .routed
            .by_group
            .iter()
            .filter_map(|(_, request)| {
                let placement = self.placement(*request)?;
                Some((placement, placement.ingress.as_deref()?))
            })
    }

    /// Returns the placements behind an ingress port, each with its group. They are sorted by group.
    pub fn routed_at(
        &self,
        protocol: Protocol,
        number: u16,
    ) -> impl Iterator<Item = (ServiceId, &Arc<Placement>)> {
        let port = (protocol, number);
        let first = (port, ServiceId::from_number(0), FIRST_REQUEST);
        let from = self.index.routed.by_port.range(first..);
        from.take_while(move |(other, ..)| *other == port)
            .filter_map(|(_, group, request)| Some((*group, self.placement(*request)?)))
    }

    /// Returns the placements of one group behind a port, other than `own`. If several groups share the port, they agree on all
    /// but their routes, so any of them stands for all.
    pub fn other_group_at(
        &self,
        protocol: Protocol,
        number: u16,
        own: Option<ServiceId>,
    ) -> impl Iterator<Item = &Arc<Placement>> {
        let mut others = self
            .routed_at(protocol, number)
            .filter(move |(group, _)| Some(*group) != own)
            .peekable();
        let first = others.peek().map(|(group, _)| *group);
        others
            .take_while(move |(group, _)| Some(*group) == first)
            .map(|(_, placement)| placement)
    }

    /// Returns the placements that have a route on a TCP port.
    pub fn with_route<'a>(
        &'a self,
        number: u16,
        route: &'a Route,
    ) -> impl Iterator<Item = &'a Arc<Placement>> {
        let from = self
            .index
            .routed
            .by_route
            .range(((number, route.clone()), FIRST_REQUEST)..);
        from.take_while(move |((port, other), _)| (*port, other) == (number, route))
            .filter_map(|(_, request)| self.placement(*request))
    }

    /// Returns one of the placements in an ingress group.
    pub fn member_of_group(&self, group: ServiceId) -> Option<&Arc<Placement>> {
        let mut from = self.index.routed.by_group.range((group, FIRST_REQUEST)..);
        let (_, request) = from.next().filter(|(other, _)| *other == group)?;
        self.placement(*request)
    }

    /// Returns true if a service or an ingress group has this ID.
    pub fn has_service_or_group(&self, id: ServiceId) -> bool {
        self.service(id).is_some() || self.member_of_group(id).is_some()
    }

    /// Returns true if a service or a routed container has this ingress port.
    pub fn is_ingress_port(&self, protocol: Protocol, number: u16) -> bool {
        self.service_at(protocol, number).is_some()
            || self.routed_at(protocol, number).next().is_some()
    }

    /// Returns the placements whose label names this secret as their TLS certificate. The secret need not exist.
    pub fn containers_with_certificate<'a>(
        &'a self,
        secret: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Placement>> {
        self.routed_containers()
            .filter(move |(_, ingress)| ingress.certificate_secret().as_deref() == Some(secret))
            .map(|(placement, _)| placement)
    }
}

/// Fails if a container of this owner may not have these ingress ports. One that `takes_over` is a successor in a deploy, and may
/// have a port of another service of its project until the outcome.
pub(super) fn check(
    cluster: &Cluster,
    team: Option<&TeamName>,
    ingress: &ContainerIngress,
    takes_over: bool,
) -> Result<(), Refusal> {
    let mut ports = ingress.ports.clone();
    ports.retain(|port| {
        let mut holders = cluster.routed_at(port.protocol, port.published).peekable();
        let is_passed_on = takes_over
            && holders.peek().is_some()
            && cluster.service_at(port.protocol, port.published).is_none()
            && holders.all(|(_, holder)| holder.may_give_way_to(ingress, team));
        !is_passed_on
    });
    cluster.check_published_free(ingress.group_id(team), team, &ports)
}

/// Fails if the service or group `id` cannot have a port, because of the containers of another group.
pub(super) fn check_port(
    cluster: &Cluster,
    id: ServiceId,
    port: &ServicePort,
) -> Result<(), Refusal> {
    let shares = |holder: &Placement| {
        let ingress = holder.ingress.as_ref();
        let held = ingress.and_then(|ingress| ingress.port(port.protocol, port.published));
        port.is_routed && held.is_some_and(|held| held.is_routed)
    };
    let mut holders = cluster.other_group_at(port.protocol, port.published, Some(id));
    match holders.find(|holder| !shares(holder)) {
        Some(holder) => Err(Refusal::IngressTakenByContainer {
            port: port.published,
            name: holder.name.clone(),
        }),
        None => Ok(()),
    }
}

/// Gives the numbers of a placement's backend ports to its group, unless their owner still exists.
pub(super) fn record_backend_ports(cluster: &mut Cluster, placement: &Placement) {
    let Some(group) = placement.ingress_group() else {
        return;
    };
    for claim in placement.backend_ports() {
        let owner = cluster.task_ports.get(&claim.port.number);
        if owner.is_none_or(|owner| !cluster.has_service_or_group(owner.service)) {
            cluster
                .task_ports
                .insert(claim.port.number, TaskPort::of(group, claim));
        }
    }
}

/// Routes to an adopted container again, unless something else has taken one of its ports meanwhile.
pub(super) fn adopt(cluster: &mut Cluster, placement: &mut Placement, adopted: &AdoptedIngress) {
    let is_free = check(cluster, placement.team.as_ref(), &adopted.ingress, false).is_ok()
        && placements::check_chosen_unique(cluster, placement.request, &adopted.backends).is_ok();
    if is_free && placement.ingress.is_none() {
        placement.ingress = Some(Box::new(adopted.ingress.clone()));
        placement.ports.extend(adopted.backends.iter().cloned());
        record_backend_ports(cluster, placement);
    }
}

/// Records when a group has lost its last container, which begins the quarantine of its backend ports.
pub(super) fn note_removal(cluster: &mut Cluster, removed: &Placement) {
    if let Some(group) = removed.ingress_group()
        && cluster.member_of_group(group).is_none()
    {
        removals::record(&mut cluster.removed_services, group, cluster.now);
    }
}

impl RoutedContainers {
    pub(super) fn add(&mut self, placement: &Placement) {
        if let Some(group) = placement.ingress_group() {
            self.by_group.insert((group, placement.request));
            self.by_port
                .extend(ports(placement).map(|port| (port, group, placement.request)));
            self.by_route
                .extend(routes(placement).map(|route| (route, placement.request)));
        }
    }

    pub(super) fn remove(&mut self, placement: &Placement) {
        if let Some(group) = placement.ingress_group() {
            self.by_group.remove(&(group, placement.request));
            for port in ports(placement) {
                self.by_port.remove(&(port, group, placement.request));
            }
            for route in routes(placement) {
                self.by_route.remove(&(route, placement.request));
            }
        }
    }
}

/// Returns the ports that the ingress opens for a placement.
pub(super) fn ports(placement: &Placement) -> impl Iterator<Item = (Protocol, u16)> {
    let ports = placement.ingress.iter().flat_map(|ingress| &ingress.ports);
    ports.map(|port| (port.protocol, port.published))
}

fn routes(placement: &Placement) -> impl Iterator<Item = (u16, Route)> {
    let all = placement
        .ingress
        .iter()
        .flat_map(|ingress| ingress.spec().routes);
    all.flat_map(|route| {
        let numbers = ports(placement).filter(|(protocol, _)| *protocol == Protocol::Tcp);
        numbers.map(move |(_, number)| (number, route.clone()))
    })
}
