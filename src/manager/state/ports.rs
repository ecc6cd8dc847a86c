//! The port table: which placement holds which host port.

use std::net::IpAddr;

use flotilla_model::{
    NodeId, Placement, PortClaim, PortOrigin, Protocol, PublishedPort, RandomPorts, RequestId,
};
use imbl::{OrdMap, OrdSet};

/// Records which placement holds which host port. The order is by number first: a search on one node and a search in
/// the whole cluster both look only at the holders of one number.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PortTable {
    held: OrdMap<Slot, PortHolder>,
    /// The placements that publish a port, whether they hold it now or not.
    published: OrdSet<(Protocol, u16, NodeId, RequestId)>,
    /// Placements that may listen on a port of their node's network. Several may name one port.
    exposed: OrdSet<(Protocol, u16, NodeId, RequestId)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    protocol: Protocol,
    number: u16,
    node: NodeId,
    address: Option<IpAddr>,
}

impl Slot {
    const fn port(&self) -> PublishedPort {
        PublishedPort {
            protocol: self.protocol,
            address: self.address,
            number: self.number,
        }
    }
}

/// The holder of a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortHolder {
    /// The placement.
    pub request: RequestId,
    /// The party that chose the number: the user or the cluster.
    pub origin: PortOrigin,
    /// The holder's group, whose containers share the ingress port.
    pub group: Option<String>,
}

impl PortTable {
    /// Returns the node and the placement of each published port, whether its container runs or not.
    pub fn all_publishers(&self) -> impl Iterator<Item = (NodeId, RequestId)> {
        self.published
            .iter()
            .map(|(_, _, node, request)| (*node, *request))
    }

    pub(crate) fn has_same_publishers(&self, other: &Self) -> bool {
        self.published.diff(&other.published).next().is_none()
    }

    /// Returns the holders of a port number, each with its node and address.
    pub fn holders(
        &self,
        protocol: Protocol,
        number: u16,
    ) -> impl Iterator<Item = (NodeId, PublishedPort, &PortHolder)> {
        let first = NodeId::from_bytes([0; 16]);
        self.from(Slot {
            protocol,
            number,
            node: first,
            address: None,
        })
        .take_while(move |(slot, _)| slot.protocol == protocol && slot.number == number)
        .map(|(slot, hold)| (slot.node, slot.port(), hold))
    }

    /// Returns the holder on `node` that conflicts with `port`.
    pub fn holder_on(&self, node: NodeId, port: &PublishedPort) -> Option<&PortHolder> {
        self.on_node(node, port).next().map(|(_, hold)| hold)
    }

    /// Returns a container on the network of `node` that exposes `port`, so it may listen there.
    pub fn exposer_on(&self, node: NodeId, port: &PublishedPort) -> Option<RequestId> {
        let place = (port.protocol, port.number, node);
        let first = (place.0, place.1, place.2, RequestId::from_bytes([0; 16]));
        let (protocol, number, on, request) = *self.exposed.range(first..).next()?;
        ((protocol, number, on) == place).then_some(request)
    }

    /// Returns the nodes with a placement that publishes this number, on any address, whether it runs or not.
    pub fn published_on(&self, protocol: Protocol, number: u16) -> impl Iterator<Item = NodeId> {
        let mut last = None;
        let nodes = self.publishers(protocol, number).map(|(node, _)| node);
        nodes.filter(move |node| last.replace(*node) != Some(*node))
    }

    /// Returns the placements that publish this number, by node.
    pub fn publishers(
        &self,
        protocol: Protocol,
        number: u16,
    ) -> impl Iterator<Item = (NodeId, RequestId)> {
        let node = NodeId::from_bytes([0; 16]);
        let request = RequestId::from_bytes([0; 16]);
        self.published
            .range((protocol, number, node, request)..)
            .take_while(move |key| (key.0, key.1) == (protocol, number))
            .map(|key| (key.2, key.3))
    }

    /// Returns the first number from `start` that is free cluster-wide and passes `is_acceptable`, wrapping around at the end
    /// of the range. Callers pass a random start.
    pub fn free_number(
        &self,
        protocol: Protocol,
        range: RandomPorts,
        start: u16,
        is_acceptable: impl Fn(u16) -> bool,
    ) -> Option<u16> {
        let start = start.clamp(range.first, range.last.max(range.first));
        (start..=range.last)
            .chain(range.first..start)
            .find(|number| {
                self.holders(protocol, *number).next().is_none() && is_acceptable(*number)
            })
    }

    /// Returns the placement on `node`, other than `request`, that conflicts with `port`.
    pub(super) fn conflict_on(
        &self,
        node: NodeId,
        port: &PublishedPort,
        request: RequestId,
    ) -> Option<RequestId> {
        self.on_node(node, port)
            .map(|(_, hold)| hold.request)
            .find(|holder| *holder != request)
    }

    /// Returns the placement on any node, other than `request`, that holds this number.
    pub(super) fn conflict_in_cluster(
        &self,
        port: &PublishedPort,
        request: RequestId,
    ) -> Option<(NodeId, RequestId)> {
        self.holders(port.protocol, port.number)
            .map(|(node, _, hold)| (node, hold.request))
            .find(|(_, holder)| *holder != request)
    }

    pub(super) fn add(&mut self, placement: &Placement) {
        for claim in &placement.ports {
            self.published.insert(published(placement, claim));
        }
        self.exposed.extend(exposed(placement));
        for claim in held(placement) {
            let PortClaim {
                origin, ref group, ..
            } = *claim;
            let hold = PortHolder {
                request: placement.request,
                origin,
                group: group.clone(),
            };
            self.held.insert(slot(placement, claim), hold);
        }
    }

    pub(super) fn remove(&mut self, placement: &Placement) {
        for claim in &placement.ports {
            self.published.remove(&published(placement, claim));
        }
        for place in exposed(placement) {
            self.exposed.remove(&place);
        }
        for claim in held(placement) {
            let slot = slot(placement, claim);
            if self
                .held
                .get(&slot)
                .is_some_and(|hold| hold.request == placement.request)
            {
                self.held.remove(&slot);
            }
        }
    }

    fn on_node(
        &self,
        node: NodeId,
        port: &PublishedPort,
    ) -> impl Iterator<Item = (&Slot, &PortHolder)> {
        let PublishedPort {
            protocol, number, ..
        } = *port;
        let port = *port;
        self.from(Slot {
            protocol,
            number,
            node,
            address: None,
        })
        .take_while(move |(slot, _)| {
            slot.protocol == protocol && slot.number == number && slot.node == node
        })
        .filter(move |(slot, _)| slot.port().overlaps(&port))
    }

    fn from(&self, slot: Slot) -> impl Iterator<Item = (&Slot, &PortHolder)> {
        self.held.range(slot..)
    }
}

/// Returns the ports that a placement holds now.
pub(super) fn held(placement: &Placement) -> impl Iterator<Item = &PortClaim> {
    placement
        .ports
        .iter()
        .filter(|claim| is_held(claim, placement.holds_resources))
}

/// Returns true if the placement holds the port now. A port that the user chose is held only while the container
/// holds resources, as on an engine. A port that the cluster chose is held until the placement ends.
pub(super) fn is_held(claim: &PortClaim, holds_resources: bool) -> bool {
    match claim.origin {
        PortOrigin::Requested | PortOrigin::Task => holds_resources,
        PortOrigin::Chosen | PortOrigin::Backend => true,
        PortOrigin::Waiting | PortOrigin::Exposed => false,
    }
}

/// Returns the ports that a placement may listen on now, on its node's network.
fn exposed(
    placement: &Placement,
) -> impl Iterator<Item = (Protocol, u16, NodeId, RequestId)> + use<'_> {
    let claims = placement.ports.iter().filter(|_| placement.holds_resources);
    let exposed = claims.filter(|claim| claim.origin == PortOrigin::Exposed);
    exposed.map(|claim| published(placement, claim))
}

const fn published(placement: &Placement, claim: &PortClaim) -> (Protocol, u16, NodeId, RequestId) {
    let PublishedPort {
        protocol, number, ..
    } = claim.port;
    (protocol, number, placement.node, placement.request)
}

const fn slot(placement: &Placement, claim: &PortClaim) -> Slot {
    let PublishedPort {
        protocol,
        address,
        number,
    } = claim.port;
    Slot {
        protocol,
        number,
        node: placement.node,
        address,
    }
}
