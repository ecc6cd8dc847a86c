//! The plaintext of WireGuard data messages: an IPv4 packet, or a control message whose first four bits are zero.
//!
//! Tunnels of different versions exchange these. Unknown types are ignored.

use bytes::{BufMut as _, BytesMut};

use crate::policy::NodeId;

const PING: u8 = 1;
const PONG: u8 = 2;
const RELAY_TO: u8 = 3;
const RELAYED_FROM: u8 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Message<'a> {
    /// A container's packet.
    Packet(&'a [u8]),
    /// Requests a pong over the route on which it arrives. Padded to the probe's size.
    Ping(Probe),
    /// Echoes a ping, without the padding.
    Pong(Probe),
    /// A WireGuard message to pass on to a third node.
    RelayTo(NodeId, &'a [u8]),
    /// A WireGuard message from a third node.
    RelayedFrom(NodeId, &'a [u8]),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Probe {
    /// Whether the ping was sent to the receiver's configured address.
    pub(crate) to_configured: bool,
    /// The round of MTU discovery.
    pub(crate) round: u8,
    /// The MTU under test, or 0.
    pub(crate) size: u16,
}

impl<'a> Message<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (kind, body) = bytes.split_first()?;
        let probe = || {
            let [flags, round, high, low] = *body.first_chunk()?;
            Some(Probe {
                to_configured: flags & 1 == 1,
                round,
                size: u16::from_be_bytes([high, low]),
            })
        };
        let relayed = |variant: fn(NodeId, &'a [u8]) -> Self| {
            let (node, inner) = body.split_first_chunk()?;
            Some(variant(NodeId(u64::from_be_bytes(*node)), inner))
        };
        match *kind {
            0x40..=0x4f => Some(Self::Packet(bytes)),
            PING => probe().map(Self::Ping),
            PONG => probe().map(Self::Pong),
            RELAY_TO => relayed(Self::RelayTo),
            RELAYED_FROM => relayed(Self::RelayedFrom),
            _ => None,
        }
    }

    pub(crate) fn encode(self) -> BytesMut {
        let probe = |kind, probe: Probe, size: u16| {
            let mut bytes = BytesMut::from(&[kind, probe.to_configured.into(), probe.round][..]);
            bytes.put_u16(probe.size);
            bytes.resize(bytes.len().max(size.into()), 0);
            bytes
        };
        let relayed = |kind, node: NodeId, inner| {
            let mut bytes = BytesMut::from(&[kind][..]);
            bytes.put_u64(node.0);
            bytes.put_slice(inner);
            bytes
        };
        match self {
            Self::Packet(packet) => packet.into(),
            Self::Ping(ping) => probe(PING, ping, ping.size),
            Self::Pong(pong) => probe(PONG, pong, 0),
            Self::RelayTo(node, inner) => relayed(RELAY_TO, node, inner),
            Self::RelayedFrom(node, inner) => relayed(RELAYED_FROM, node, inner),
        }
    }
}
