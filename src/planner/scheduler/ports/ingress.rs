//! Replicas of one service share the port that they publish, at the managers. A node has each number once: a further replica there
//! publishes another one, and the managers lead to it.
//!
//! **Invariant**: only replicas of the same service share a port. What another container holds stays taken.

use api_compat::create::{Create, HostPort, Wanted};
use api_compat::ingress::IngressPort;
use api_compat::labels::is_service_group;
use flotilla_model::{NodeId, PortClaim, PortOrigin, Protocol, PublishedPort, RequestId};

use super::host::{Number, address};
use crate::scheduler::Random;
use crate::view::View;

impl View<'_> {
    /// Gives a container other numbers on its node, if a replica of its service holds there what its client chose. `replaced` is the
    /// container whose place it takes, which is about to go.
    pub(crate) fn share_ports(
        &self,
        wanted: &Create<'_>,
        node: NodeId,
        replaced: Option<RequestId>,
        ports: &mut [PortClaim],
        random: &Random<'_>,
    ) -> Vec<Number> {
        let is_held = |claim: &PortClaim| {
            let holder = self.cluster.ports().holder_on(node, &claim.port);
            holder.is_some_and(|holder| {
                can_be_shared(claim)
                    && holder.group == claim.group
                    && Some(holder.request) != replaced
            })
        };
        let is_shared = ports.iter().any(is_held);
        let is_passed_on = || {
            let asked = ports.iter();
            let mut asked = asked.filter(|claim| claim.origin != PortOrigin::Chosen);
            asked.all(|claim| self.a_manager_can_listen(claim.port))
        };
        if !is_shared || !wanted.host_ports.iter().all(can_be_passed_on) || !is_passed_on() {
            return Vec::new();
        }
        let mut shared = Vec::new();
        for (wish, asked) in fixed(wanted) {
            let Some(protocol) = Protocol::read(&wish.protocol) else {
                continue;
            };
            let range = self.policy().random_ports;
            let number = self.free_number(node, protocol, None, range, ports, random);
            let (Some(number), Some(claim)) = (number, claim_of(asked, protocol, ports)) else {
                return Vec::new();
            };
            claim.port.number = number;
            claim.origin = PortOrigin::Chosen;
            shared.push(Number {
                key: wish.key.to_string(),
                index: Some(wish.index),
                number,
            });
        }
        shared
    }

    /// Returns false if each manager is beside an engine that has the port itself, for a container of its own.
    fn a_manager_can_listen(&self, port: PublishedPort) -> bool {
        let nodes = self.cluster.nodes();
        let mut beside = nodes.filter(|node| !node.managers.is_empty()).peekable();
        let book = self.cluster.ports();
        let has_it = |node: NodeId| {
            let mut publishers = book.published_on(port.protocol, port.number);
            publishers.any(|publisher| publisher == node)
        };
        beside.peek().is_none() || beside.any(|node| !has_it(node.id))
    }
}

/// Returns true if replicas may share this port. A task's port with `mode=host` has to keep its number on the node.
pub(crate) fn can_be_shared(claim: &PortClaim) -> bool {
    let group = claim.group.as_deref();
    group.is_some_and(|group| !is_service_group(group))
}

/// The numbers that a container has in place of those that its client chose. `take` gives the next one for a port of the container.
pub(crate) fn shared_before(
    wanted: &Create<'_>,
    ports: &[PortClaim],
    take: &mut impl FnMut(u16, Protocol) -> Option<u16>,
) -> Vec<Number> {
    let numbers = fixed(wanted).filter_map(|(wish, asked)| {
        let protocol = Protocol::read(&wish.protocol)?;
        let has_it =
            |claim: &PortClaim| claim.port.protocol == protocol && claim.port.number == asked;
        let number = match ports.iter().any(has_it) {
            true => return None,
            false => take(wish.private, protocol)?,
        };
        Some(Number {
            key: wish.key.to_string(),
            index: Some(wish.index),
            number,
        })
    });
    numbers.collect()
}

/// The ports at the managers of a container that publishes other numbers on its node. Empty if it has those that its client chose.
pub fn ports_at_managers(wanted: &Create<'_>, numbers: &[Number]) -> Vec<IngressPort> {
    let has = |wish: &HostPort<'_>| {
        let mut numbers = numbers.iter();
        numbers.find(|number| number.key == wish.key && number.index == Some(wish.index))
    };
    if !fixed(wanted).any(|(wish, _)| has(wish).is_some()) {
        return Vec::new();
    }
    let ports = wanted.host_ports.iter().filter_map(|wish| {
        let published = match wish.wanted {
            Wanted::Number(number) => number,
            Wanted::Random | Wanted::Range(..) => has(wish)?.number,
        };
        Some(IngressPort {
            published,
            target: wish.private,
            protocol: wish.protocol.clone(),
        })
    });
    ports.collect()
}

/// The ports whose numbers the client chose, with these.
fn fixed<'a>(wanted: &'a Create<'_>) -> impl Iterator<Item = (&'a HostPort<'a>, u16)> {
    wanted
        .host_ports
        .iter()
        .filter_map(|wish| match wish.wanted {
            Wanted::Number(number) => Some((wish, number)),
            Wanted::Random | Wanted::Range(..) => None,
        })
}

/// Returns true if managers can listen for the container: on all addresses, by a transport that they pass on.
fn can_be_passed_on(wish: &HostPort<'_>) -> bool {
    let protocol = Protocol::read(&wish.protocol);
    address(wish).is_none() && matches!(protocol, Some(Protocol::Tcp | Protocol::Udp))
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
    use api_compat::create::Body;
    use api_compat::ingress;

    use super::*;
    use crate::scheduler::ports::host::{numbers_kept, port_claims};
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
            generic: Default::default(),
            ports: port_claims(&body.read().expect("readable")),
            networks: Default::default(),
            volumes: Default::default(),
            new_volumes: Vec::new(),
            replaces: None,
            recipe: None,
            if_lost: Default::default(),
        }));
        world
    }

    #[test]
    fn a_further_replica_is_reached_at_the_managers() {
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
            let numbers = world
                .view(|view| view.share_ports(&wanted, node(1), replaced, &mut ports, &random));
            let at_managers = ingress::write(&ports_at_managers(&wanted, &numbers));
            assert_eq!(at_managers, expected, "{service} {bindings}");
            // Made anew, it has the same numbers.
            assert_eq!(numbers_kept(&wanted, &ports), numbers);
        };
        let port = r#"{"80/tcp":[{"HostPort":"8080"}]}"#;
        check("web", port, None, "8080:80/tcp");
        // Another service, or the replica whose place it takes.
        check("api", port, None, "");
        check("web", port, Some(1), "");
        // Another number is free. One address of the node is not at the managers.
        check("web", r#"{"80/tcp":[{"HostPort":"8081"}]}"#, None, "");
        let on_one = r#"{"80/tcp":[{"HostIp":"127.0.0.1","HostPort":"8080"}]}"#;
        check("web", on_one, None, "");
        // Two ports lead to one of the container.
        let both = r#"{"80/tcp":[{"HostPort":"8080"},{"HostPort":"8081"}]}"#;
        check("web", both, None, "8080:80/tcp 8081:80/tcp");
        // All its ports are there.
        let two = r#"{"80/tcp":[{"HostPort":"8080"}],"443/tcp":[{"HostPort":"8443"}]}"#;
        check("web", two, None, "8080:80/tcp 8443:443/tcp");
    }
}
