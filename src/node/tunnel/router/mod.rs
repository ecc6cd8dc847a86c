//! The tunnel without its sockets: takes frames, datagrams and the time, and writes to a [`Sink`].
//!
//! This file holds the configuration, the timers and outgoing traffic; `inbound` handles what arrives from peers.

mod inbound;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddrV4;
use std::time::Duration;

use bytes::BytesMut;
use flotilla_protocol::Subnet;
use flotilla_protocol::tunnel::{Configuration, Link};

use crate::admission::Admission;
use crate::keys::Keyring;
use crate::message::Message;
use crate::packet::Header;
use crate::path::{Path, Route};
use crate::policy::{NodeId, Policy};
use crate::segmentation::Frame;
use crate::sessions::{Indices, Sessions};

/// How often [`Router::tick`] must be called.
pub(crate) const TICK: Duration = Duration::from_millis(100);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of packets per peer that may wait for a handshake, and for how long.
const MAX_QUEUED: usize = 64;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// Receives the router's output.
pub(crate) trait Sink {
    /// Sends a datagram to another host, possibly as part of a batch.
    fn send(&mut self, to: SocketAddrV4, datagram: &[u8]);
    /// Ends the current batch of datagrams.
    fn end_batch(&mut self) {}
    /// Delivers a packet to a network's switch.
    fn deliver(&mut self, network: Subnet, header: Header, packet: &[u8]);
}

pub(crate) struct Router {
    keys: Keyring,
    policy: Policy,
    peers: BTreeMap<NodeId, Peer>,
    indices: Indices,
    admission: Admission,
    last_fragment_id: u16,
    next_maintenance: Duration,
}

struct Peer {
    name: String,
    path: Path,
    sessions: Sessions,
    /// The packets that wait for a session, with their deadlines.
    queue: VecDeque<(Duration, BytesMut)>,
}

impl Router {
    pub(crate) fn new(configuration: &Configuration, keys: &Keyring) -> Self {
        let mut router = Self {
            keys: keys.clone(),
            policy: Policy::default(),
            peers: BTreeMap::new(),
            indices: Indices::new(),
            admission: Admission::new(keys),
            last_fragment_id: 0,
            next_maintenance: Duration::ZERO,
        };
        router.configure(configuration, keys);
        router
    }

    /// Applies a configuration. The sessions of removed peers and keys end at once.
    pub(crate) fn configure(&mut self, configuration: &Configuration, keys: &Keyring) {
        if self.keys.public() != keys.public() {
            self.keys = keys.clone();
            self.admission = Admission::new(keys);
        }
        self.policy = Policy::new(configuration);
        let mut previous = std::mem::take(&mut self.peers);
        for (name, desired) in &configuration.peers {
            let id = NodeId::of(name);
            let address = SocketAddrV4::new(desired.address, configuration.port);
            let mut peer = previous.remove(&id).unwrap_or_else(|| Peer {
                name: name.clone(),
                path: Path::new(address),
                sessions: Sessions::new(id, desired.keys),
                queue: VecDeque::new(),
            });
            if peer.path.configured != address {
                peer.path = Path::new(address);
            }
            if peer.sessions.keys() != desired.keys {
                peer.path.expedite();
            }
            peer.path.shares_network = self.policy.shares_network(id);
            peer.sessions.set_keys(keys.public(), desired.keys);
            peer.queue.retain(|(_, packet)| {
                let allowed = Header::parse(packet)
                    .and_then(|it| self.policy.between(it.source, it.destination));
                allowed.is_some_and(|(_, owner)| owner == id)
            });
            self.peers.insert(id, peer);
        }
    }

    /// Sets the largest MTU that any network needs.
    pub(crate) fn set_largest_mtu(&mut self, mtu: u16) {
        self.peers
            .values_mut()
            .for_each(|peer| peer.path.mtu.set_ceiling(mtu));
    }

    /// Returns the addresses of the peers that are not at their configured one.
    pub(crate) fn endpoints(&self) -> BTreeMap<String, SocketAddrV4> {
        let roamed = |peer: &Peer| {
            let address = peer
                .path
                .endpoint()
                .filter(|it| *it != peer.path.configured)?;
            Some((peer.name.clone(), address))
        };
        self.peers.values().filter_map(roamed).collect()
    }

    /// Tries the addresses that a predecessor has learned.
    pub(crate) fn suggest(&mut self, endpoints: &BTreeMap<String, SocketAddrV4>) {
        for peer in self.peers.values_mut() {
            if let Some(address) = endpoints.get(&peer.name) {
                peer.path.suggest(*address);
            }
        }
    }

    pub(crate) fn links(&self, now: Duration) -> BTreeMap<String, Link> {
        let link = |path: &Path| Link {
            state: path.state(now),
            endpoint: self
                .next_hop(path.route())
                .unwrap_or(path.configured)
                .into(),
            mtu: path.mtu.measured().map(u32::from),
            relay: match path.route() {
                Route::Direct(_) => None,
                Route::Relay(id) => self.peers.get(&id).map(|relay| relay.name.clone()),
            },
        };
        self.peers
            .values()
            .map(|peer| (peer.name.clone(), link(&peer.path)))
            .collect()
    }

    /// Sends the pings and handshakes that are due.
    pub(crate) fn tick(&mut self, now: Duration, sink: &mut impl Sink) {
        if now >= self.next_maintenance {
            self.next_maintenance = now + MAINTENANCE_INTERVAL;
            self.maintain(now, sink);
        }
        let can_relay = |path: &Path| path.endpoint().is_some() && !path.is_searching(now);
        let relays = self.peers.iter().filter(|(_, peer)| can_relay(&peer.path));
        let relays: Vec<_> = relays.map(|(id, _)| *id).collect();
        let mut plans = Vec::new();
        for (id, peer) in &mut self.peers {
            plans.push((
                *id,
                peer.path
                    .plan(peer.sessions.needs_handshake(), &relays, now),
            ));
        }
        for (id, plan) in plans {
            for (route, probe) in plan.pings {
                // Virtual links do not enforce their MTU on batches.
                sink.end_batch();
                self.send(id, route, Message::Ping(probe), sink);
                sink.end_batch();
            }
            if !plan.handshake.is_empty() {
                self.initiate(id, &plan.handshake, now, sink);
            }
        }
    }

    /// Sends a frame from a network's TUN device to the owner of its destination.
    pub(crate) fn forward(
        &mut self,
        network: Subnet,
        frame: &[u8],
        now: Duration,
        sink: &mut impl Sink,
    ) {
        let Some(frame) = Frame::parse(frame) else {
            return;
        };
        let allowed = self
            .policy
            .between(frame.header.source, frame.header.destination);
        let Some((_, id)) = allowed.filter(|(subnet, _)| *subnet == network) else {
            return;
        };
        let Some(peer) = self.peers.get(&id) else {
            return;
        };
        let limit = peer.path.mtu.limit();
        let measured = peer.path.mtu.measured();
        let mut fragment_id = self.last_fragment_id;
        frame.split(limit.into(), &mut fragment_id, |mut packet| {
            if let Some((mtu, header)) = measured.zip(Header::parse(&packet)) {
                header.clamp_mss(&mut packet, mtu);
            }
            self.send_packet(id, packet, now, sink);
        });
        self.last_fragment_id = fragment_id;
    }

    fn maintain(&mut self, now: Duration, sink: &mut impl Sink) {
        self.admission.reset();
        self.indices.prune();
        let mut due = Vec::new();
        for (id, peer) in &mut self.peers {
            peer.queue.retain(|(deadline, _)| now < *deadline);
            let message = peer.sessions.maintain(&mut self.indices);
            due.extend(message.map(|message| (*id, peer.path.route(), message)));
        }
        for (id, route, message) in due {
            self.transmit(id, route, &message, sink);
        }
    }

    fn initiate(&mut self, id: NodeId, routes: &[Route], now: Duration, sink: &mut impl Sink) {
        if let Some(Peer { sessions, path, .. }) = self.peers.get_mut(&id)
            && let Some(initiation) =
                sessions.initiate(&self.keys, path.is_searching(now), &mut self.indices)
        {
            routes
                .iter()
                .for_each(|route| self.transmit(id, *route, &initiation, sink));
        }
    }

    /// Encrypts a packet for a peer, or queues it until there is a session.
    pub(crate) fn send_packet(
        &mut self,
        id: NodeId,
        packet: BytesMut,
        now: Duration,
        sink: &mut impl Sink,
    ) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.path.on_traffic();
        let route = peer.path.route();
        match peer.sessions.seal(packet) {
            Ok(datagram) => self.transmit(id, route, &datagram, sink),
            Err(packet) if peer.queue.len() < MAX_QUEUED => {
                peer.queue.push_back((now + QUEUE_TIMEOUT, packet))
            }
            Err(_) => {}
        }
    }

    /// Sends a control message if there is a session.
    fn send(&mut self, id: NodeId, route: Route, message: Message<'_>, sink: &mut impl Sink) {
        if let Some(peer) = self.peers.get_mut(&id)
            && let Ok(datagram) = peer.sessions.seal(message.encode())
        {
            self.transmit(id, route, &datagram, sink);
        }
    }

    /// Sends a control message if the peer's route is direct. Relays therefore form no chains or loops.
    fn send_directly(&mut self, id: NodeId, message: Message<'_>, sink: &mut impl Sink) {
        if let Some(peer) = self.peers.get_mut(&id)
            && let Some(address) = peer.path.endpoint()
        {
            peer.path.on_traffic();
            self.send(id, Route::Direct(address), message, sink);
        }
    }

    /// Sends a WireGuard message.
    fn transmit(&mut self, id: NodeId, route: Route, datagram: &[u8], sink: &mut impl Sink) {
        match route {
            Route::Direct(address) => sink.send(address, datagram),
            Route::Relay(relay) => self.send_directly(relay, Message::RelayTo(id, datagram), sink),
        }
    }

    fn next_hop(&self, route: Route) -> Option<SocketAddrV4> {
        match route {
            Route::Direct(address) => Some(address),
            Route::Relay(relay) => self.peers.get(&relay)?.path.endpoint(),
        }
    }
}
