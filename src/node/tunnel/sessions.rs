//! The WireGuard state for one peer: a channel for each combination of this node's and the peer's keys in use.
//!
//! A node accepts its next key from the moment it reports it. Handshakes therefore go to a peer's newest key, and
//! traffic has left the old key by the time it is withdrawn.
//!
//! **Invariant**: a channel exists only while both of its keys are valid.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use flotilla_protocol::agent::{Keys, PublicKey};
use gotatun::noise::errors::WireGuardError;
use gotatun::noise::index_table::IndexTable;
use gotatun::noise::rate_limiter::RateLimiter;
use gotatun::noise::{Tunn, TunnResult};
use gotatun::packet::{Packet, WgHandshakeInit, WgKind};

use crate::keys::{KeyPair, Keyring, includes};
use crate::policy::NodeId;

/// Identifies a channel.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChannelId {
    pub(crate) node: NodeId,
    own: PublicKey,
    remote: PublicKey,
}

/// Maps the receiver index of a message to its channel.
pub(crate) struct Indices {
    table: IndexTable,
    channels: BTreeMap<u32, ChannelId>,
}

pub(crate) struct Sessions {
    node: NodeId,
    keys: Keys,
    /// The channel with the most recent handshake comes first.
    channels: Vec<Channel>,
}

struct Channel {
    id: ChannelId,
    noise: Box<Tunn>,
    is_established: bool,
    /// Whether a response was sent, but no data has arrived since.
    awaits_data: bool,
    /// The ephemeral key of the last initiation, which may arrive over several routes.
    last_initiation: Option<[u8; 32]>,
}

/// The outcome of a handshake initiation.
pub(crate) enum Acceptance {
    Response(Packet),
    Duplicate,
    /// It is a replay, or the peer's clock was set back.
    Outdated,
    Invalid,
}

/// The content of an authentic message.
pub(crate) struct Opened {
    pub(crate) completes_handshake: bool,
    pub(crate) plaintext: Packet,
    pub(crate) reply: Option<Packet>,
}

impl Indices {
    pub(crate) fn new() -> Self {
        Self {
            table: IndexTable::from_os_rng(),
            channels: BTreeMap::new(),
        }
    }

    pub(crate) fn channel(&self, message: &WgKind) -> Option<ChannelId> {
        let index = match message {
            WgKind::HandshakeInit(_) => return None,
            WgKind::HandshakeResp(response) => response.receiver_idx,
            WgKind::CookieReply(cookie) => cookie.receiver_idx,
            WgKind::Data(data) => data.header.receiver_idx,
        };
        self.channels.get(&index.get()).copied()
    }

    pub(crate) fn prune(&mut self) {
        self.channels.retain(|index, _| self.table.in_use(*index));
    }

    /// Records the index that an outgoing message announces.
    fn record(&mut self, channel: ChannelId, message: WgKind) -> Packet {
        let index = match &message {
            WgKind::HandshakeInit(initiation) => initiation.sender_idx,
            WgKind::HandshakeResp(response) => response.sender_idx,
            WgKind::CookieReply(_) | WgKind::Data(_) => return message.into(),
        };
        self.channels.insert(index.get(), channel);
        message.into()
    }
}

impl Sessions {
    pub(crate) fn new(node: NodeId, keys: Keys) -> Self {
        Self {
            node,
            keys,
            channels: Vec::new(),
        }
    }

    pub(crate) fn keys(&self) -> Keys {
        self.keys
    }

    pub(crate) fn set_keys(&mut self, own: Keys, remote: Keys) {
        self.keys = remote;
        self.channels
            .retain(|it| includes(own, it.id.own) && includes(remote, it.id.remote));
    }

    /// Returns true if traffic does not use the peer's newest key.
    pub(crate) fn needs_handshake(&self) -> bool {
        let active = self.channels.iter().find(|it| it.is_established);
        active.is_none_or(|active| active.id.remote != self.newest_key())
    }

    /// Starts a handshake. Uses this node's next key if a working path shows that the peer knows it.
    pub(crate) fn initiate(
        &mut self,
        keys: &Keyring,
        is_searching: bool,
        indices: &mut Indices,
    ) -> Option<Packet> {
        let is_known = |key: &&KeyPair| {
            !is_searching
                && self
                    .channels
                    .iter()
                    .any(|it| it.is_established && it.id.own == key.public)
        };
        let own = keys.next.as_ref().filter(is_known).unwrap_or(&keys.current);
        let channel = self.channel(own, self.newest_key(), indices);
        let initiation = channel.noise.format_handshake_initiation(true)?;
        Some(indices.record(channel.id, initiation.into()))
    }

    pub(crate) fn accept(
        &mut self,
        own: &KeyPair,
        remote: PublicKey,
        initiation: Packet<WgHandshakeInit>,
        indices: &mut Indices,
    ) -> Acceptance {
        let channel = self.channel(own, remote, indices);
        let ephemeral = Some(initiation.unencrypted_ephemeral);
        if channel.last_initiation == ephemeral {
            return Acceptance::Duplicate;
        }
        match channel.noise.handle_incoming_packet(initiation.into()) {
            TunnResult::WriteToNetwork(response) => {
                channel.awaits_data = true;
                channel.last_initiation = ephemeral;
                Acceptance::Response(indices.record(channel.id, response))
            }
            TunnResult::Err(WireGuardError::WrongTai64nTimestamp) => Acceptance::Outdated,
            _ => Acceptance::Invalid,
        }
    }

    /// Handles a response, a cookie or data. Returns `None` unless the message proves the peer's identity.
    pub(crate) fn open(&mut self, id: ChannelId, message: WgKind) -> Option<Opened> {
        let position = self.channels.iter().position(|it| it.id == id)?;
        let channel = &mut self.channels[position];
        let (plaintext, reply) = match channel.noise.handle_incoming_packet(message) {
            TunnResult::WriteToTunnel(plaintext) => (plaintext, None),
            TunnResult::WriteToNetwork(keepalive) => (Packet::default(), Some(keepalive.into())),
            TunnResult::Done | TunnResult::Err(_) => return None,
        };
        // An initiator confirms a new session with an empty message. Other data may belong to an older session.
        let completes_handshake = reply.is_some()
            || !channel.is_established
            || (channel.awaits_data && plaintext.is_empty());
        if completes_handshake {
            channel.is_established = true;
            channel.awaits_data = false;
            self.channels[..=position].rotate_right(1);
        }
        Some(Opened {
            completes_handshake,
            plaintext,
            reply,
        })
    }

    /// Encrypts a message, or returns it if there is no session.
    pub(crate) fn seal(&mut self, plaintext: BytesMut) -> Result<Packet, BytesMut> {
        let Some(channel) = self.channels.iter_mut().find(|it| it.is_established) else {
            return Err(plaintext);
        };
        let sealed = channel
            .noise
            .encapsulate_with_session(Packet::from_bytes(plaintext));
        channel.is_established = sealed.is_ok();
        sealed
            .map(Packet::into_bytes)
            .map_err(|mut packet| std::mem::take(packet.buf_mut()))
    }

    /// Runs WireGuard's timers, which renew and expire sessions. Returns a message to send. Unused channels only expire.
    pub(crate) fn maintain(&mut self, indices: &mut Indices) -> Option<Packet> {
        let active = self.channels.iter().position(|it| it.is_established);
        let mut due = None;
        for (position, channel) in self.channels.iter_mut().enumerate() {
            if let Ok(Some(message)) = channel.noise.update_timers()
                && active == Some(position)
            {
                due = Some(indices.record(channel.id, message));
            }
            channel.is_established &= channel.noise.time_since_last_handshake().is_some();
        }
        due
    }

    fn newest_key(&self) -> PublicKey {
        self.keys.next.unwrap_or(self.keys.current)
    }

    fn channel(&mut self, own: &KeyPair, remote: PublicKey, indices: &Indices) -> &mut Channel {
        let id = ChannelId {
            node: self.node,
            own: own.public,
            remote,
        };
        let position = self.channels.iter().position(|it| it.id == id);
        let position = position.unwrap_or_else(|| {
            // `Tunn` requires a limiter, but leaves the checks to its caller.
            let limiter = Arc::new(RateLimiter::new(&own.public.0.into(), 0));
            let secret = own.secret.clone();
            let table = indices.table.clone();
            let noise = Box::new(Tunn::new(
                secret,
                remote.0.into(),
                None,
                None,
                table,
                limiter,
            ));
            self.channels.push(Channel {
                id,
                noise,
                is_established: false,
                awaits_data: false,
                last_initiation: None,
            });
            self.channels.len() - 1
        });
        &mut self.channels[position]
    }
}
