//! Chooses the host ports through which the ingress reaches a task. See [`flotilla_state::task_ports`].
//!
//! **Invariant**: the number of a removed service gets a new owner only if every node has had time to drop its routes.

use api_compat::containers::create::{Body, HostPort, PortChoice};
use api_compat::protocol::error_text::{ErrorText, named_ports};
use api_compat::swarm::service_spec::{PublishMode, ServiceSpec};
use flotilla_model::{
    NodeId, PortClaim, PortOrigin, Protocol, PublishedPort, Service, Task, TeamName,
};
use flotilla_protocol::tunnel::WITHOUT_ENCRYPTION;
use flotilla_state::task_ports::{self, TaskPort};
use flotilla_state::{Cluster, Reservation};
use jiff::SignedDuration;

use crate::access::conflicts::describe;
use crate::agents::encryption;
use crate::scheduler::{Pin, Random, Unplaceable};
use crate::view::View;

/// The numbers are the odd ones from here to 60999. Firewalls are open there because it is the end of the engines' range.
/// Engines allocate from its start, and Linux gives even numbers to outgoing connections.
const FIRST: u16 = 52_001;
const COUNT: u16 = 4500;
/// How long after a removal, or the return of a node, every ingress is taken to have new routes.
const QUARANTINE: SignedDuration = SignedDuration::from_mins(10);

/// Adds the host ports behind the ingress to a task's reservation, and returns the create body with their numbers.
pub(super) fn assign(
    view: &View<'_>,
    (service, spec, task): (&Service, &ServiceSpec, &Task),
    body: Vec<u8>,
    reserved: &mut Reservation,
    random: &Random<'_>,
) -> Result<Vec<u8>, Unplaceable> {
    if !spec.has_ingress_ports() {
        return Ok(body);
    }
    let parse = || Body::parse(&body).map_err(|error| Unplaceable::Conflict(error.message));
    let parsed = parse()?;
    let mut edited = parse()?;
    let wanted = parsed
        .read()
        .map_err(|error| Unplaceable::Conflict(error.message))?;
    let is_backend = |binding: &&HostPort<'_>| {
        let mut ports = spec
            .ports
            .iter()
            .filter(|port| port.mode == PublishMode::Ingress);
        binding.wanted == PortChoice::Random && ports.any(|port| port.target == binding.private)
    };
    for binding in wanted.host_ports.iter().filter(is_backend) {
        let Some(protocol) = Protocol::read(&binding.protocol) else {
            continue;
        };
        let owner = TaskPort {
            service: service.id,
            protocol,
            target: binding.private,
        };
        let port = |number| PublishedPort {
            protocol,
            address: binding.address.parse().ok(),
            number,
        };
        let is_usable = |number: &u16| {
            reserved
                .ports
                .iter()
                .all(|claim| claim.port.number != *number)
                && is_free_on(view, reserved.node, &port(*number))
                && !has_failed_with(view, task, *number)
        };
        let own = service.task_ports.iter().copied();
        let own = own.filter(|number| task_ports::owner(view.cluster, *number) == Some(owner));
        let number = own.chain(available(view, protocol, random)).find(is_usable);
        let number = number.ok_or_else(|| Unplaceable::Conflict(exhausted()))?;
        edited.set_host_port(&binding.key, binding.index, number);
        reserved.ports.push(PortClaim {
            port: port(number),
            container_port: binding.private,
            origin: PortOrigin::Task,
            group: None,
            substitutes: None,
        });
    }
    Ok(edited.finish())
}

/// Returns the restriction of encrypted backends to the nodes that can run a relay or need none, unless that is all.
pub(crate) fn relay_pin(view: &View<'_>) -> Option<Pin> {
    let nodes = || view.cluster.nodes().map(|node| node.id);
    let has_relay = |node: &NodeId| {
        let seen = view.inventory.node(*node);
        seen.is_none_or(|seen| encryption::relay_obstacle(view, seen).is_none())
    };
    (!nodes().all(|node| has_relay(&node))).then(|| Pin {
        nodes: nodes().filter(has_relay).collect(),
        why: format!("encrypted ingress, which needs a relay that rootless engines cannot run: use a node whose engine runs as root, {WITHOUT_ENCRYPTION}"),
    })
}

/// Returns why users cannot publish this number themselves.
pub fn why_reserved(
    cluster: &Cluster,
    reader: Option<&TeamName>,
    protocol: Protocol,
    number: u16,
) -> Option<String> {
    let owner = task_ports::owner(cluster, number).filter(|it| it.protocol == protocol)?;
    if let Some(member) = cluster.member_of_group(owner.service) {
        let holder = describe(reader, member.team.as_ref(), "container", &member.name);
        return Some(format!(
            "port {number}/{protocol} is reserved for the ingress to reach {holder}: publish another port"
        ));
    }
    let service = match cluster.service(owner.service) {
        Some(service) => describe(reader, service.team.as_ref(), "service", &service.name),
        None if is_forgotten(cluster, owner) && are_routes_current(cluster) => return None,
        None => "a removed service".to_owned(),
    };
    Some(format!(
        "port {number}/{protocol} is reserved for the tasks of {service}: publish another port"
    ))
}

/// Returns true if an engine has refused a task because something on its host uses one of these numbers.
pub(crate) fn is_conflict(view: &View<'_>, task: &Task, error: &str) -> bool {
    let claims = view
        .placement_of_task(task)
        .into_iter()
        .flat_map(|it| it.ports.iter());
    let mut claims = claims.filter(|it| it.origin == PortOrigin::Task);
    ErrorText::PortInUse.is_in(error)
        && claims.any(|it| named_ports(error).any(|port| port == it.port.number))
}

/// Returns the numbers that a service may take: those that never had an owner, and then those of removed services.
pub(crate) fn available(
    view: &View<'_>,
    protocol: Protocol,
    random: &Random<'_>,
) -> impl Iterator<Item = u16> {
    let start = u16::try_from(random.number % u64::from(COUNT)).unwrap_or_default();
    let all = (start..COUNT)
        .chain(0..start)
        .map(|index| FIRST + 2 * index);
    let owner = |number: &u16| task_ports::owner(view.cluster, *number);
    let new = all.clone().filter(move |number| owner(number).is_none());
    let former = std::iter::once(all)
        .filter(|_| are_routes_current(view.cluster))
        .flatten();
    let former =
        former.filter(move |number| owner(number).is_some_and(|it| is_forgotten(view.cluster, it)));
    new.chain(former).filter(move |number| {
        let mut publishers = view.cluster.ports().published_on(protocol, *number);
        publishers.next().is_none()
            && !view.cluster.is_port_owned(protocol, *number)
            && !(random.is_port_avoided)(protocol, *number)
    })
}

fn is_forgotten(cluster: &Cluster, owner: TaskPort) -> bool {
    let removed = task_ports::removed_at(cluster, owner.service);
    !cluster.has_service_or_group(owner.service)
        && removed.is_none_or(|at| cluster.now().duration_since(at) > QUARANTINE)
}

fn are_routes_current(cluster: &Cluster) -> bool {
    let mut nodes = cluster.nodes();
    nodes.all(|node| node.is_ready() && cluster.now().duration_since(node.since) > QUARANTINE)
}

pub(crate) fn is_free_on(view: &View<'_>, node: NodeId, port: &PublishedPort) -> bool {
    view.cluster.ports().holder_on(node, port).is_none()
        && view.inventory.publisher(&node, port).is_none()
}

/// Returns true if an engine has named the number when it refused a task of this slot: a program on its host may use it.
fn has_failed_with(view: &View<'_>, task: &Task, number: u16) -> bool {
    let earlier = view.cluster.tasks_in(task.service, task.slot);
    let mut errors = earlier.filter_map(|it| it.error.as_deref());
    errors.any(|error| error.contains(&format!(":{number}")))
}

pub(crate) fn exhausted() -> String {
    format!(
        "all {COUNT} host ports for tasks are reserved. Those of removed services are reused once all nodes have been \
         ready for {} minutes",
        QUARANTINE.as_mins()
    )
}
