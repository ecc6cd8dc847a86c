//! Finds published ports that have several owners. It does not use the state's own table of owners.

use std::collections::BTreeSet;

use flotilla_model::{PortOrigin, Protocol, TeamName};
use flotilla_state::Cluster;

/// A container does not own the ports that it only exposes, nor those through which the ingress reaches it.
const UNPUBLISHED: [PortOrigin; 2] = [PortOrigin::Exposed, PortOrigin::Task];

/// A port of a container or a service.
struct Publication<'a> {
    port: (Protocol, u16),
    team: Option<&'a TeamName>,
    is_routed: bool,
}

/// Reports the ports that have got a second owner. Services with routes may share a port.
pub(crate) fn violations(before: &Cluster, now: &Cluster) -> Vec<String> {
    if now.teams().next().is_none() {
        return Vec::new();
    }
    let mut ports = shared(now);
    ports.retain(|port| !shared(before).contains(port));
    let describe = |(protocol, number)| format!("port {number}/{protocol} has two owners");
    ports.into_iter().map(describe).collect()
}

/// Returns true if another owner publishes this TCP port.
pub(super) fn has_other_owner(cluster: &Cluster, owner: Option<&TeamName>, number: u16) -> bool {
    let all = publications(cluster);
    all.iter()
        .any(|one| one.port == (Protocol::Tcp, number) && one.team != owner)
}

fn shared(cluster: &Cluster) -> BTreeSet<(Protocol, u16)> {
    let all = publications(cluster);
    let mut ports = BTreeSet::new();
    for one in &all {
        let conflicts = |other: &Publication<'_>| {
            one.port == other.port && one.team != other.team && !(one.is_routed && other.is_routed)
        };
        if all.iter().any(conflicts) {
            ports.insert(one.port);
        }
    }
    ports
}

/// Includes the ports of stopped containers, which must be able to start again.
fn publications(cluster: &Cluster) -> Vec<Publication<'_>> {
    let mut all = Vec::new();
    for placement in cluster.placements() {
        let claims = placement.ports.iter();
        for claim in claims.filter(|claim| !UNPUBLISHED.contains(&claim.origin)) {
            let numbers = std::iter::once(claim.port.number).chain(claim.substitutes);
            all.extend(numbers.map(|number| Publication {
                port: (claim.port.protocol, number),
                team: placement.team.as_ref(),
                is_routed: false,
            }));
        }
    }
    for service in cluster.services() {
        let ports = service.spec.ports.iter().filter(|port| port.published != 0);
        all.extend(ports.map(|port| Publication {
            port: (port.protocol, port.published),
            team: service.team.as_ref(),
            is_routed: port.is_routed,
        }));
    }
    all
}
