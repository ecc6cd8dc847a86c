//! Checks that the services and containers that share a port have different routes.

use api_compat::extensions::labels::LISTEN;
use api_compat::swarm::ingress_spec::IngressSpec;
use flotilla_model::{ContainerIngress, Protocol, Service, ServiceId, TeamName, UpdateState};
use flotilla_state::Cluster;

use crate::access::conflicts::describe;

/// The routes that a service or a container wants on one TCP port.
pub(crate) struct WantedRoutes<'a> {
    /// The team of the client, which learns no names of other owners' objects.
    pub(crate) reader: Option<&'a TeamName>,
    /// The owner of the service or container.
    pub(crate) owner: Option<&'a TeamName>,
    pub(crate) port: u16,
    pub(crate) spec: &'a IngressSpec,
}

/// Returns why a container of this owner cannot have its routes.
pub(crate) fn of_container(
    cluster: &Cluster,
    owner: Option<&TeamName>,
    ingress: &ContainerIngress,
) -> Option<String> {
    let spec = ingress.spec();
    let group = ingress.group_id(owner);
    let mut ports = ingress.ports.iter().filter(|port| port.is_routed);
    ports.find_map(|port| {
        let wanted = WantedRoutes {
            reader: owner,
            owner,
            port: port.published,
            spec: &spec,
        };
        wanted.conflict(cluster, |_| true, Some(group))
    })
}

impl WantedRoutes<'_> {
    /// Describes the first conflict with a service that `counts`, or with a container outside `own_group`.
    pub(crate) fn conflict(
        &self,
        cluster: &Cluster,
        counts: impl Fn(&Service) -> bool,
        own_group: Option<ServiceId>,
    ) -> Option<String> {
        let services = cluster.services_at(Protocol::Tcp, self.port);
        let with_services = services
            .filter(|service| counts(service))
            .filter_map(|service| {
                let holder = describe(self.reader, service.team.as_ref(), "service", &service.name);
                self.conflict_with(&self.held_by(service), &holder)
            });
        let same_route = self
            .spec
            .routes
            .iter()
            .flat_map(|route| cluster.with_route(self.port, route));
        let with_containers = same_route
            .filter(|other| other.ingress_group() != own_group)
            .chain(cluster.other_group_at(Protocol::Tcp, self.port, own_group))
            .filter_map(|other| {
                let holder = describe(self.reader, other.team.as_ref(), "container", &other.name);
                self.conflict_with(&other.ingress.as_ref()?.spec(), &holder)
            });
        with_services.chain(with_containers).next()
    }

    fn held_by(&self, service: &Service) -> IngressSpec {
        let mut held = service.spec.entry();
        // Another owner's update may still roll back by itself.
        let update = service.update.as_ref();
        if let Some(previous) = &service.previous
            && update.is_some_and(|update| update.state == UpdateState::Updating)
            && service.team.as_ref() != self.owner
        {
            held.routes.extend(previous.entry().routes);
        }
        held
    }

    fn conflict_with(&self, held: &IngressSpec, holder: &str) -> Option<String> {
        let port = self.port;
        match self
            .spec
            .routes
            .iter()
            .find(|route| held.routes.contains(route))
        {
            Some(route) => Some(format!(
                "the route {route} on port {port} is already in use by {holder}"
            )),
            None if held.listen == self.spec.listen || held.routes.is_empty() => None,
            None => Some(format!(
                "port {port} is shared with {holder}, so both need the same {LISTEN}"
            )),
        }
    }
}
