//! Lets the replicas of a service share a published port through the ingress. A node can bind a port only once, so
//! further replicas there get other ports, to which the managers forward.
//!
//! **Invariant**: only replicas of the same service share a port.

use api_compat::containers::create::{Create, HostPort, PortChoice};
use api_compat::extensions::ingress::IngressPort;
use api_compat::extensions::labels::is_service_group;
use flotilla_model::{NodeId, PortClaim, PortOrigin, Protocol, PublishedPort, RequestId};
use flotilla_state::Reservation;

use super::host::{Number, Publisher, address};
use crate::scheduler::ports::host;
use crate::scheduler::{Pin, Random, Request};
use crate::view::View;

/// Allocates substitute host ports if another replica holds the requested ones on the node. Ignores `replaced`,
/// which is about to be removed.
pub(crate) fn share_ports(
    view: &View<'_>,
    wanted: &Create<'_>,
    publisher: Publisher<'_>,
    replaced: Option<RequestId>,
    ports: &mut [PortClaim],
    random: &Random<'_>,
) -> Vec<Number> {
    let is_held = |claim: &PortClaim| {
        let holder = view.cluster.ports().holder_on(publisher.node, &claim.port);
        holder.is_some_and(|holder| {
            can_be_shared(claim) && holder.group == claim.group && Some(holder.request) != replaced
        })
    };
    let is_shared = ports.iter().any(is_held);
    let is_forwarded = || {
        let requested = ports.iter();
        let mut requested = requested.filter(|claim| claim.origin != PortOrigin::Chosen);
        requested.all(|claim| a_manager_can_listen(view, claim.port))
    };
    if !is_shared || !wanted.host_ports.iter().all(can_be_forwarded) || !is_forwarded() {
        return Vec::new();
    }
    let mut shared = Vec::new();
    for (binding, requested) in fixed(wanted) {
        let Some(protocol) = Protocol::read(&binding.protocol) else {
            continue;
        };
        let range = view.policy().random_ports;
        let number = host::free_number(view, publisher, protocol, None, range, ports, random);
        let (Some(number), Some(claim)) = (number, claim_of(requested, protocol, ports)) else {
            return Vec::new();
        };
        substitute(claim, number);
        shared.push(Number {
            key: binding.key.to_string(),
            index: Some(binding.index),
            number,
        });
    }
    shared
}

/// Returns the request of moving containers that may get substitute ports, or `None` if none of them can. `claims` are
/// the ports of each container.
pub(crate) fn with_shared_ports<'a>(
    view: &View<'_>,
    request: &Request,
    claims: impl Iterator<Item = &'a [PortClaim]>,
) -> Option<Request> {
    let shared = claims
        .filter(|claims| claims.iter().all(can_be_substituted))
        .flatten();
    let shared: Vec<_> = shared
        .filter(|claim| request.ports.contains(&claim.port))
        .collect();
    if shared.is_empty() {
        return None;
    }
    let is_usable =
        |node: NodeId, claim: &PortClaim| match view.cluster.ports().holder_on(node, &claim.port) {
            Some(holder) => holder.group == claim.group,
            None => view.inventory.publisher(&node, &claim.port).is_none(),
        };
    let nodes = view.cluster.nodes().map(|node| node.id);
    let mut request = request.clone();
    request
        .ports
        .retain(|port| shared.iter().all(|claim| claim.port != *port));
    request.pins.push(Pin {
        nodes: nodes
            .filter(|node| shared.iter().all(|claim| is_usable(*node, claim)))
            .collect(),
        why: "its host ports".to_owned(),
    });
    Some(request)
}

/// Gives a moving replica substitute host ports if another replica holds its own on the new node.
pub fn substitute_held_ports(view: &View<'_>, reserved: &mut Reservation, random: &Random<'_>) {
    let node = reserved.node;
    let ports = &mut reserved.ports;
    let team = reserved.team.as_ref();
    let is_held = |claim: &PortClaim| {
        let holder = view.cluster.ports().holder_on(node, &claim.port);
        holder.is_some_and(|holder| holder.group == claim.group)
    };
    if !ports.iter().all(can_be_substituted) || !ports.iter().any(is_held) {
        return;
    }
    let range = view.policy().random_ports;
    for at in 0..ports.len() {
        let protocol = ports[at].port.protocol;
        // Without a free number, the state refuses the move.
        if ports[at].origin == PortOrigin::Requested
            && let Some(number) = host::free_number(
                view,
                Publisher { node, team },
                protocol,
                None,
                range,
                ports,
                random,
            )
        {
            substitute(&mut ports[at], number);
        }
    }
}

fn substitute(claim: &mut PortClaim, number: u16) {
    let requested = std::mem::replace(&mut claim.port.number, number);
    claim.origin = PortOrigin::Chosen;
    claim.substitutes = Some(requested);
}

fn can_be_substituted(claim: &PortClaim) -> bool {
    can_be_shared(claim) && claim.port.address.is_none() && claim.port.protocol != Protocol::Sctp
}

/// Returns false if a container already publishes the port on every manager's host.
fn a_manager_can_listen(view: &View<'_>, port: PublishedPort) -> bool {
    let nodes = view.cluster.nodes();
    let mut beside = nodes.filter(|node| !node.managers.is_empty()).peekable();
    let port_table = view.cluster.ports();
    let has_it = |node: NodeId| {
        let mut publishers = port_table.published_on(port.protocol, port.number);
        publishers.any(|publisher| publisher == node)
    };
    beside.peek().is_none() || beside.any(|node| !has_it(node.id))
}

/// Returns true if replicas may share this port. A task's port with `mode=host` has to keep its number on the node.
pub(crate) fn can_be_shared(claim: &PortClaim) -> bool {
    let group = claim.group.as_deref();
    group.is_some_and(|group| !is_service_group(group))
}

/// Returns the substitute ports that a container already has. `take` yields the next host port for a container port.
pub(crate) fn substitute_ports(
    wanted: &Create<'_>,
    ports: &[PortClaim],
    take: &mut impl FnMut(u16, Protocol) -> Option<u16>,
) -> Vec<Number> {
    let numbers = fixed(wanted).filter_map(|(binding, requested)| {
        let protocol = Protocol::read(&binding.protocol)?;
        let has_it =
            |claim: &PortClaim| claim.port.protocol == protocol && claim.port.number == requested;
        let number = match ports.iter().any(has_it) {
            true => return None,
            false => take(binding.private, protocol)?,
        };
        Some(Number {
            key: binding.key.to_string(),
            index: Some(binding.index),
            number,
        })
    });
    numbers.collect()
}

/// Returns the ingress ports of a container with substitute host ports. Empty if it has the requested ports.
pub fn shared_ingress_ports(wanted: &Create<'_>, numbers: &[Number]) -> Vec<IngressPort> {
    let has = |binding: &HostPort<'_>| {
        let mut numbers = numbers.iter();
        numbers.find(|number| number.key == binding.key && number.index == Some(binding.index))
    };
    if !fixed(wanted).any(|(binding, _)| has(binding).is_some()) {
        return Vec::new();
    }
    let ports = wanted.host_ports.iter().filter_map(|binding| {
        let published = match binding.wanted {
            PortChoice::Number(number) => number,
            PortChoice::Random | PortChoice::Range(..) => has(binding)?.number,
        };
        Some(IngressPort {
            published,
            target: binding.private,
            protocol: binding.protocol.clone(),
        })
    });
    ports.collect()
}

/// Returns the bindings with a fixed host port, each with that port.
fn fixed<'a>(wanted: &'a Create<'_>) -> impl Iterator<Item = (&'a HostPort<'a>, u16)> {
    wanted
        .host_ports
        .iter()
        .filter_map(|binding| match binding.wanted {
            PortChoice::Number(number) => Some((binding, number)),
            PortChoice::Random | PortChoice::Range(..) => None,
        })
}

/// Returns true if the ingress can forward the binding: TCP or UDP on all addresses.
fn can_be_forwarded(binding: &HostPort<'_>) -> bool {
    let protocol = Protocol::read(&binding.protocol);
    address(binding).is_none() && matches!(protocol, Some(Protocol::Tcp | Protocol::Udp))
}

fn claim_of(number: u16, protocol: Protocol, ports: &mut [PortClaim]) -> Option<&mut PortClaim> {
    let port = PublishedPort {
        protocol,
        address: None,
        number,
    };
    ports.iter_mut().find(|claim| claim.port == port)
}

#[cfg(test)]
mod tests {
    use api_compat::containers::create::Body;
    use api_compat::extensions::ingress;

    use super::*;
    use crate::scheduler::ports::host::{port_claims, retained_port_numbers};
    use crate::view::testing::{World, node};
    use flotilla_model::{Owner, Resources};
    use flotilla_state::{Command, Reservation};

    fn body(service: &str, bindings: &str) -> String {
        let labels = format!(
            r#"{{"com.docker.compose.project":"shop","com.docker.compose.service":"{service}"}}"#
        );
        format!(r#"{{"Image":"i","Labels":{labels},"HostConfig":{{"PortBindings":{bindings}}}}}"#)
    }

    fn request(number: u8) -> RequestId {
        RequestId::from_bytes([number; 16])
    }

    /// Node 1, where the first replica of `web` holds port 8080.
    fn world() -> World {
        let mut world = World::new(1);
        let body = body("web", r#"{"80/tcp":[{"HostPort":"8080"}]}"#);
        let body = Body::parse(body.as_bytes()).expect("a body");
        world.apply(Command::Reserve(Reservation {
            request: request(1),
            name: "shop-web-1".to_owned(),
            node: node(1),
            owner: Owner::Plain,
            claim: Resources::ZERO,
            estimate: 0,
            generic: Default::default(),
            ports: port_claims(&body.read().expect("readable")),
            networks: Default::default(),
            volumes: Default::default(),
            new_volumes: Vec::new(),
            ingress: None,
            replaces: None,
            deploy: None,
            create_spec_id: None,
            if_lost: Default::default(),
            team: None,
        }));
        world
    }

    #[test]
    fn additional_replica_is_published_through_the_ingress() {
        let world = world();
        let check = |service: &str, bindings: &str, replaced: Option<u8>, expected: &str| {
            let body = body(service, bindings);
            let body = Body::parse(body.as_bytes()).expect("a body");
            let wanted = body.read().expect("readable");
            let mut ports = port_claims(&wanted);
            let random = Random {
                number: 0,
                is_port_avoided: &|_, _| false,
            };
            let replaced = replaced.map(request);
            let numbers = world.view(|view| {
                let node = node(1);
                let team = None;
                super::share_ports(
                    view,
                    &wanted,
                    Publisher { node, team },
                    replaced,
                    &mut ports,
                    &random,
                )
            });
            let at_managers = ingress::write(&shared_ingress_ports(&wanted, &numbers));
            assert_eq!(at_managers, expected, "{service} {bindings}");
            // A recreated container keeps its ports.
            assert_eq!(retained_port_numbers(&wanted, &ports), numbers);
        };
        let port = r#"{"80/tcp":[{"HostPort":"8080"}]}"#;
        check("web", port, None, "8080:80/tcp");
        // A different service, or the replica being replaced.
        check("api", port, None, "");
        check("web", port, Some(1), "");
        // A free port needs no sharing, and a binding to one address cannot be forwarded.
        check("web", r#"{"80/tcp":[{"HostPort":"8081"}]}"#, None, "");
        let on_one = r#"{"80/tcp":[{"HostIp":"127.0.0.1","HostPort":"8080"}]}"#;
        check("web", on_one, None, "");
        // Two host ports map to one container port.
        let both = r#"{"80/tcp":[{"HostPort":"8080"},{"HostPort":"8081"}]}"#;
        check("web", both, None, "8080:80/tcp 8081:80/tcp");
        // All of its ports go through the ingress.
        let two = r#"{"80/tcp":[{"HostPort":"8080"}],"443/tcp":[{"HostPort":"8443"}]}"#;
        check("web", two, None, "8080:80/tcp 8443:443/tcp");
    }
}
