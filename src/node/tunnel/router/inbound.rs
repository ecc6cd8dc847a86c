//! Handles the datagrams from other hosts. A function that returns `None` has dropped its input.
//!
//! **Invariant**: the sender of a packet is the peer whose key decrypts it, whatever its address or a relay claims.

use std::net::SocketAddrV4;
use std::time::Duration;

use flotilla_protocol::agent::PublicKey;
use gotatun::noise::handshake::parse_handshake_anon;
use gotatun::packet::{Packet, WgHandshakeInit, WgKind};

use super::{Peer, Router, Sink};
use crate::admission::Verdict;
use crate::keys::{KeyPair, includes};
use crate::message::Message;
use crate::packet::Header;
use crate::path::Route;
use crate::policy::NodeId;
use crate::sessions::Acceptance;

/// How and when a message arrived.
#[derive(Clone, Copy)]
struct Arrival {
    route: Route,
    /// The sender, according to the relay.
    claimed: Option<NodeId>,
    now: Duration,
}

impl Arrival {
    fn seems_from(self, id: NodeId, peer: &Peer) -> bool {
        match self.route {
            Route::Direct(address) => {
                address.ip() == peer.path.configured.ip() || self.route == peer.path.route()
            }
            Route::Relay(_) => self.claimed == Some(id),
        }
    }
}

impl Router {
    /// Handles a datagram from the UDP socket.
    pub(crate) fn receive(
        &mut self,
        from: SocketAddrV4,
        datagram: &[u8],
        now: Duration,
        sink: &mut impl Sink,
    ) {
        self.on_datagram(
            Arrival {
                route: Route::Direct(from),
                claimed: None,
                now,
            },
            datagram,
            sink,
        );
    }

    fn on_datagram(
        &mut self,
        arrival: Arrival,
        datagram: &[u8],
        sink: &mut impl Sink,
    ) -> Option<()> {
        let message = Packet::copy_from(datagram).try_into_wg().ok()?;
        if matches!(message, WgKind::Data(_) | WgKind::CookieReply(_)) {
            return self.on_session_message(arrival, message, sink);
        }
        let is_peer = self
            .peers
            .iter()
            .any(|(id, peer)| arrival.seems_from(*id, peer));
        let address = self.next_hop(arrival.route)?;
        match self.admission.check(address, is_peer, datagram) {
            Verdict::Admit(own, WgKind::HandshakeInit(initiation)) => {
                if self
                    .on_initiation(arrival, &own, initiation, sink)
                    .is_none()
                {
                    self.reject(arrival);
                }
            }
            Verdict::Admit(_, response) => self.on_session_message(arrival, response, sink)?,
            Verdict::Cookie(cookie) => self.transmit(
                arrival.claimed.unwrap_or_default(),
                arrival.route,
                &cookie,
                sink,
            ),
            Verdict::WrongKey => self.reject(arrival),
            Verdict::Drop => return None,
        }
        Some(())
    }

    fn on_initiation(
        &mut self,
        arrival: Arrival,
        own: &KeyPair,
        initiation: Packet<WgHandshakeInit>,
        sink: &mut impl Sink,
    ) -> Option<()> {
        let Arrival { route, now, .. } = arrival;
        let sender = parse_handshake_anon(&own.secret, &own.public.0.into(), &initiation).ok()?;
        let key = PublicKey(sender.peer_static_public);
        let (&id, peer) = self
            .peers
            .iter_mut()
            .find(|(_, peer)| includes(peer.sessions.keys(), key))?;
        match peer
            .sessions
            .accept(own, key, initiation, &mut self.indices)
        {
            Acceptance::Response(response) => {
                peer.path.on_authentic(route, now);
                self.transmit(id, route, &response, sink);
            }
            // A handshake in the other direction does not depend on the peer's clock, and a replay cannot complete it.
            Acceptance::Outdated if peer.path.may_challenge(now) => {
                let mut routes = vec![route, peer.path.route()];
                routes.dedup();
                self.initiate(id, &routes, now, sink);
            }
            Acceptance::Outdated | Acceptance::Duplicate => {}
            Acceptance::Invalid => return None,
        }
        Some(())
    }

    fn reject(&mut self, arrival: Arrival) {
        for (id, peer) in &mut self.peers {
            if arrival.seems_from(*id, peer) {
                peer.path.on_rejected(arrival.now);
            }
        }
    }

    fn on_session_message(
        &mut self,
        arrival: Arrival,
        message: WgKind,
        sink: &mut impl Sink,
    ) -> Option<()> {
        let Arrival { route, now, .. } = arrival;
        let channel = self.indices.channel(&message)?;
        let id = channel.node;
        let peer = self.peers.get_mut(&id)?;
        let mut opened = peer.sessions.open(channel, message)?;
        peer.path.on_authentic(route, now);
        if opened.completes_handshake {
            peer.path.on_handshake(route, now);
            let queued = std::mem::take(&mut peer.queue);
            if let Some(reply) = opened.reply {
                self.transmit(id, route, &reply, sink);
            }
            for (_, packet) in queued {
                self.send_packet(id, packet, now, sink);
            }
        } else if route != peer.path.route() && peer.path.may_challenge(now) {
            let ping = Message::Ping(peer.path.probe(route, 0));
            self.send(id, route, ping, sink);
        }
        self.on_plaintext(id, arrival, &mut opened.plaintext, sink)
    }

    fn on_plaintext(
        &mut self,
        id: NodeId,
        arrival: Arrival,
        plaintext: &mut [u8],
        sink: &mut impl Sink,
    ) -> Option<()> {
        let Arrival { route, now, .. } = arrival;
        let path = &mut self.peers.get_mut(&id)?.path;
        match (Message::parse(plaintext)?, route) {
            (Message::Packet(packet), _) => {
                let header = Header::parse(packet)?;
                let allowed = self.policy.between(header.destination, header.source);
                let (network, _) = allowed.filter(|(_, owner)| *owner == id)?;
                if let Some(mtu) = path.mtu.measured() {
                    header.clamp_mss(plaintext, mtu);
                }
                sink.deliver(network, header, plaintext);
            }
            (Message::Ping(probe), _) => {
                path.on_ping(probe);
                self.send(id, route, Message::Pong(probe), sink);
            }
            (Message::Pong(probe), _) => path.on_pong(route, probe, now),
            (Message::RelayTo(target, inner), Route::Direct(_)) => {
                self.send_directly(target, Message::RelayedFrom(id, inner), sink);
            }
            (Message::RelayedFrom(sender, inner), Route::Direct(_)) => {
                self.on_datagram(
                    Arrival {
                        route: Route::Relay(id),
                        claimed: Some(sender),
                        now,
                    },
                    inner,
                    sink,
                )?;
            }
            (Message::RelayTo(..) | Message::RelayedFrom(..), Route::Relay(_)) => return None,
        }
        Some(())
    }
}
