//! Host ports of a container: those that the user chose, and numbers that the cluster chooses for the rest.

use std::net::{IpAddr, Ipv4Addr};

use api_compat::containers::create::{Create, HostPort, NetworkMode, PortChoice, exposed_ports};
use api_compat::extensions::labels;
use flotilla_model::{
    NodeId, Placement, PortClaim, PortOrigin, Protocol, PublishedPort, RandomPorts, Strategy,
    TeamName,
};
use flotilla_state::Cluster;

use super::ingress::substitute_ports;
use crate::scheduler::Unplaceable;
use crate::view::View;

/// Randomness and host state, supplied by the caller to keep the planner pure.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("Random({number:?})")]
pub struct Random<'a> {
    /// A random number for this decision.
    pub number: u64,
    /// Returns true if another process on the manager's machine uses the port. Clients of the manager would reach
    /// that process.
    pub is_port_avoided: &'a dyn Fn(Protocol, u16) -> bool,
}

impl Random<'_> {
    /// Returns the seed for the strategy. Zero unless the strategy is random.
    pub fn seed(&self, strategy: Strategy) -> u64 {
        match strategy {
            Strategy::Random => self.number,
            Strategy::Spread | Strategy::Binpack => 0,
        }
    }
}

/// A host port that the cluster chose, and its place in the body of the create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Number {
    /// The key in `PortBindings`.
    pub key: String,
    /// The index of the binding under that key, or `None` if the port has no binding yet.
    pub index: Option<usize>,
    /// The number.
    pub number: u16,
}

/// The node and the owner of a container that needs host ports.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Publisher<'a> {
    pub(crate) node: NodeId,
    pub(crate) team: Option<&'a TeamName>,
}

/// Chooses numbers for ports that allow any number, or any of a range. The numbers are free in the whole cluster
/// and not in use on the node.
pub(crate) fn choose_numbers(
    view: &View<'_>,
    wanted: &Create<'_>,
    publisher: Publisher<'_>,
    ports: &mut Vec<PortClaim>,
    random: &Random<'_>,
) -> Result<Vec<Number>, Unplaceable> {
    let mut numbers = Vec::new();
    for binding in dynamic_ports(wanted) {
        let DynamicPort {
            protocol, address, ..
        } = binding;
        let range = binding.range.unwrap_or(view.policy().random_ports);
        let has_port_of_team = || {
            (range.first..=range.last).any(|number| {
                view.cluster
                    .check_port_owner(None, protocol, number)
                    .is_err()
            })
        };
        match free_number(view, publisher, protocol, address, range, ports, random) {
            Some(number) => {
                ports.push(PortClaim {
                    port: PublishedPort {
                        protocol,
                        address,
                        number,
                    },
                    container_port: binding.private,
                    origin: PortOrigin::Chosen,
                    group: group(wanted),
                    substitutes: None,
                });
                numbers.push(Number {
                    key: binding.key.to_owned(),
                    index: binding.index,
                    number,
                });
            }
            // A range may be fully taken in the cluster and still have a free port on the node when the container
            // starts. The engine decides then.
            None if binding.range.is_some() && publisher.team.is_none() && !has_port_of_team() => {}
            // The engine could choose another owner's port.
            None if binding.range.is_some() => {
                return Err(Unplaceable::Conflict(format!(
                    "all {protocol} ports from {} to {} are taken in the cluster: publish other ports",
                    range.first, range.last
                )));
            }
            None => {
                return Err(Unplaceable::Conflict(format!(
                    "all {protocol} ports from {} to {} are taken in the cluster: give the port a number, or the managers \
                     a wider range with --random-ports",
                    range.first, range.last
                )));
            }
        }
    }
    Ok(numbers)
}

pub(crate) fn free_number(
    view: &View<'_>,
    Publisher { node, team }: Publisher<'_>,
    protocol: Protocol,
    address: Option<IpAddr>,
    range: RandomPorts,
    taken: &[PortClaim],
    random: &Random<'_>,
) -> Option<u16> {
    let span = u64::from(range.last.checked_sub(range.first)?) + 1;
    // Each port of a container starts its search at another number.
    let drawn = random.number.rotate_left(11 * taken.len() as u32) % span;
    let start = u16::try_from(u64::from(range.first) + drawn).ok()?;
    let is_usable = |number: u16| {
        let port = PublishedPort {
            protocol,
            address,
            number,
        };
        let is_taken =
            |claim: &PortClaim| claim.port.protocol == protocol && claim.port.number == number;
        !taken.iter().any(is_taken)
            && !view.cluster.is_ingress_port(protocol, number)
            && view
                .cluster
                .check_port_owner(team, protocol, number)
                .is_ok()
            && flotilla_state::task_ports::owner(view.cluster, number).is_none()
            && view.inventory.publisher(&node, &port).is_none()
            && !(random.is_port_avoided)(protocol, number)
    };
    let port_table = view.cluster.ports();
    port_table.free_number(protocol, range, start, is_usable)
}

/// Returns the numbers that the cluster chose for an earlier container with the same request.
pub fn retained_port_numbers(wanted: &Create<'_>, ports: &[PortClaim]) -> Vec<Number> {
    let chosen = ports
        .iter()
        .filter(|claim| claim.origin == PortOrigin::Chosen);
    let mut chosen: Vec<_> = chosen.collect();
    // Each host port is used once, even if several map to the same container port.
    let mut take = |private: u16, protocol: Protocol| {
        let is_its =
            |claim: &&PortClaim| claim.container_port == private && claim.port.protocol == protocol;
        let claim = chosen.remove(chosen.iter().position(is_its)?);
        Some(claim.port.number)
    };
    let is_routed = ports
        .iter()
        .any(|claim| claim.origin == PortOrigin::Backend);
    let mut kept = if is_routed {
        Vec::new()
    } else {
        substitute_ports(wanted, ports, &mut take)
    };
    kept.extend(dynamic_ports(wanted).into_iter().filter_map(|binding| {
        Some(Number {
            key: binding.key.to_owned(),
            index: binding.index,
            number: take(binding.private, binding.protocol)?,
        })
    }));
    kept
}

/// Returns the host ports whose numbers the user chose. A container on its host's network publishes nothing, and its
/// engine warns about that. Such a container may listen on the ports that it exposes, so those count instead.
pub(crate) fn port_claims(wanted: &Create<'_>) -> Vec<PortClaim> {
    if wanted.network_mode.is_host() {
        let ports = exposed_ports(&wanted.exposed);
        return ports
            .filter_map(|(_, number, protocol)| PublishedPort::on_all(protocol, number))
            .map(exposed_claim)
            .collect();
    }
    if !wanted.network_mode.can_publish() {
        return Vec::new();
    }
    let bindings = wanted.host_ports.iter();
    bindings
        .filter_map(|binding| {
            let PortChoice::Number(number) = binding.wanted else {
                return None;
            };
            Some(PortClaim {
                port: PublishedPort {
                    protocol: Protocol::read(&binding.protocol)?,
                    address: address(binding),
                    number,
                },
                container_port: binding.private,
                origin: PortOrigin::Requested,
                group: group(wanted),
                substitutes: None,
            })
        })
        .collect()
}

/// Returns the claims that make the owner of an adopted container the owner of its ports. They hold no port on the node,
/// where another container may have it by now.
pub fn adopted_ports(
    cluster: &Cluster,
    placement: &Placement,
    wanted: &Create<'_>,
) -> Vec<PortClaim> {
    let has_owners = cluster.teams().next().is_some();
    if has_owners && placement.create_spec_id.is_none() && placement.ports.is_empty() {
        waiting(port_claims(wanted))
    } else {
        Vec::new()
    }
}

/// Returns the claim for a port that a container exposes on its host's network.
pub fn exposed_claim(port: PublishedPort) -> PortClaim {
    PortClaim {
        port,
        container_port: port.number,
        origin: PortOrigin::Exposed,
        group: None,
        substitutes: None,
    }
}

/// A requested host port without a fixed number.
struct DynamicPort<'a> {
    key: &'a str,
    index: Option<usize>,
    private: u16,
    protocol: Protocol,
    address: Option<IpAddr>,
    /// The allowed numbers, if the user gave a range.
    range: Option<RandomPorts>,
}

/// Returns the requested host ports without a fixed number. Omits SCTP, which only engines listen for, and containers
/// without a network of their own, which publish nothing.
fn dynamic_ports<'a>(wanted: &'a Create<'_>) -> Vec<DynamicPort<'a>> {
    if !publishes(wanted) {
        return Vec::new();
    }
    let protocol = |text: &str| match Protocol::read(text) {
        Some(Protocol::Sctp) | None => None,
        known => known,
    };
    let bound = wanted.host_ports.iter().filter_map(|binding| {
        let range = match binding.wanted {
            PortChoice::Number(_) => return None,
            PortChoice::Random => None,
            PortChoice::Range(first, last) => Some(RandomPorts { first, last }),
        };
        Some(DynamicPort {
            key: &binding.key,
            index: Some(binding.index),
            private: binding.private,
            protocol: protocol(&binding.protocol)?,
            address: address(binding),
            range,
        })
    });
    let besides = wanted.auto_published_ports();
    let besides = besides.filter_map(|(key, private, text)| {
        Some(DynamicPort {
            key,
            index: None,
            private,
            protocol: protocol(text)?,
            address: None,
            range: None,
        })
    });
    bound.chain(besides).collect()
}

/// Returns true if the container has its own network and so can publish ports.
pub(crate) const fn publishes(wanted: &Create<'_>) -> bool {
    matches!(
        wanted.network_mode,
        NetworkMode::Default | NetworkMode::Named(_)
    )
}

/// Returns the host address that was requested, or `None` for all addresses. `::` stands for all IPv6 addresses only.
pub(crate) fn address(binding: &HostPort<'_>) -> Option<IpAddr> {
    let address: Option<IpAddr> = binding.address.parse().ok();
    address.filter(|address| *address != Ipv4Addr::UNSPECIFIED)
}

/// Returns the group of containers that share entries for published ports.
fn group(wanted: &Create<'_>) -> Option<String> {
    labels::entry_group(|name| {
        let mut labels = wanted.labels.iter();
        let found = labels.find(|(key, _)| key == name);
        found.map(|(_, value)| value.to_string())
    })
}

/// Marks the ports that the user chose as waiting, because other containers hold them on the node.
pub(crate) fn waiting(mut ports: Vec<PortClaim>) -> Vec<PortClaim> {
    let requested = ports.iter_mut();
    for claim in requested.filter(|claim| claim.origin == PortOrigin::Requested) {
        claim.origin = PortOrigin::Waiting;
    }
    ports
}

#[cfg(test)]
mod tests {
    use api_compat::containers::create::Body;

    use super::*;

    /// Lists the ports that a create holds: number, protocol and origin.
    fn held(host_config: &str, after: impl Fn(Vec<PortClaim>) -> Vec<PortClaim>) -> String {
        let body = format!(
            r#"{{"Image":"i","ExposedPorts":{{"80/tcp":{{}},"53/udp":{{}},"x":{{}}}},"HostConfig":{host_config}}}"#
        );
        let body = Body::parse(body.as_bytes()).expect("a body");
        let wanted = body.read().expect("readable");
        let claims = after(port_claims(&wanted));
        let claims = claims
            .iter()
            .map(|claim| format!("{} {:?}", claim.port, claim.origin));
        claims.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn reserved_ports_depend_on_the_network_mode() {
        let published = r#""PortBindings":{"80/tcp":[{"HostPort":"8080"},{"HostPort":""}]}"#;
        let check = |mode: &str, claims: &str, waits: &str| {
            let config = format!(r#"{{"NetworkMode":"{mode}",{published}}}"#);
            assert_eq!(held(&config, |claims| claims), claims, "{mode}");
            assert_eq!(held(&config, waiting), waits, "{mode}");
        };
        for bridged in ["", "bridge", "front"] {
            check(bridged, "8080/tcp Requested", "8080/tcp Waiting");
        }
        // An engine publishes nothing here, and an exposed port does not wait for another.
        let exposed = "53/udp Exposed, 80/tcp Exposed";
        check("host", exposed, exposed);
        check("none", "", "");
        check("container:x", "", "");
    }
}
