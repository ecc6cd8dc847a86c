//! Chooses what to check on a node whose engine does not respond: the ports of its containers, and the switches of its
//! peers.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use flotilla_model::{ContainerId, NodeId, Placement, PortOrigin, Protocol, RequestId};

use super::View;

/// The number of ports that are checked for one container.
const PORTS_PER_CONTAINER: usize = 3;
/// Maximum number of peer switches to query about a node.
const WITNESSES: usize = 3;

/// A published TCP port: the address that it is bound to, if not all, and its number.
pub type CheckedPort = (Option<IpAddr>, u16);

impl View<'_> {
    /// Returns the containers that should be running on the node and publish TCP ports, each with some of those ports.
    pub fn ports_to_check(&self, node: NodeId) -> Vec<(RequestId, Vec<CheckedPort>)> {
        let running = self.cluster.placements_on(node);
        let running = running.filter(|placement| placement.holds_resources);
        let checks = running.map(|placement| (placement.request, tcp_ports(self, placement)));
        checks.filter(|(_, ports)| !ports.is_empty()).collect()
    }

    /// Returns switches on reachable nodes that exchange probes with a switch of this node.
    pub fn witnesses(&self, node: NodeId) -> Vec<(NodeId, ContainerId)> {
        let switches = &self.inventory.switches;
        let networks = switches.on(node).filter_map(|switch| switch.switch_of);
        let peers = networks.flat_map(|network| {
            let peers = self.cluster.network_nodes(network);
            peers.filter_map(move |peer| Some((peer, switches.of(peer, network)?)))
        });
        let mut queried = BTreeSet::new();
        peers
            .filter(|(peer, switch)| *peer != node && self.is_up(*peer) && switch.state.is_up())
            .filter(|(peer, _)| queried.insert(*peer))
            .map(|(peer, switch)| (peer, switch.id))
            .take(WITNESSES)
            .collect()
    }
}

/// The state knows the ports that the cluster reserved, also after a restart. Only the inventory knows those that
/// an engine chose.
fn tcp_ports(view: &View<'_>, placement: &Placement) -> Vec<CheckedPort> {
    let claims = placement.ports.iter();
    let claims = claims.filter(|claim| claim.origin != PortOrigin::Waiting);
    let seen = placement.container.and_then(|id| view.inventory.get(&id));
    let published = seen.into_iter().flat_map(|seen| seen.published.iter());
    let ports = claims.map(|claim| &claim.port).chain(published);
    let ports = ports.map(|port| (port.protocol, port.address, port.number));
    let ingress = seen.into_iter().flat_map(|seen| seen.ingress.iter());
    let ingress = ingress.flat_map(|ports| ports.iter()).map(|port| {
        let address = port.is_private.then_some(Ipv4Addr::LOCALHOST.into());
        (port.protocol, address, port.on_node)
    });
    let ports: BTreeSet<_> = ports
        .chain(ingress)
        .filter(|(protocol, _, _)| *protocol == Protocol::Tcp)
        .map(|(_, address, number)| (address.filter(|it| !it.is_unspecified()), number))
        .collect();
    ports.into_iter().take(PORTS_PER_CONTAINER).collect()
}
