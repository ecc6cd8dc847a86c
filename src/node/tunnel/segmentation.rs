//! Turns a frame from a TUN device into packets that fit a path.
//!
//! TCP is cut into smaller segments. Other packets are fragmented, even with the Don't Fragment bit: containers expect
//! one link with the network's MTU.

use bytes::BytesMut;

use crate::packet::{Header, complete_checksum, get16, get32, ip, put16, tcp};

const UDP_HEADER: usize = 8;
const UDP_LENGTH: usize = 4;
const UDP_CHECKSUM: usize = 6;

/// The `virtio_net_hdr` that precedes each packet on a TUN device.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Offload {
    pub(crate) needs_checksum: bool,
    pub(crate) kind: u8,
    pub(crate) header_length: u16,
    pub(crate) segment_size: u16,
    pub(crate) checksum_start: u16,
    pub(crate) checksum_field: u16,
}

impl Offload {
    pub(crate) const LENGTH: usize = 10;
    pub(crate) const NONE: u8 = 0;
    pub(crate) const TCP: u8 = 1;
    pub(crate) const UDP: u8 = 5;

    fn parse(bytes: &[u8; Self::LENGTH]) -> Self {
        let field = |at: usize| u16::from_ne_bytes([bytes[at], bytes[at + 1]]);
        Self {
            needs_checksum: bytes[0] & 1 == 1,
            kind: bytes[1],
            header_length: field(2),
            segment_size: field(4),
            checksum_start: field(6),
            checksum_field: field(8),
        }
    }

    pub(crate) fn encode(self) -> [u8; Self::LENGTH] {
        let fields = [
            self.header_length,
            self.segment_size,
            self.checksum_start,
            self.checksum_field,
        ];
        let mut bytes = [0; Self::LENGTH];
        bytes[0] = self.needs_checksum.into();
        bytes[1] = self.kind;
        bytes[2..].copy_from_slice(fields.map(u16::to_ne_bytes).as_flattened());
        bytes
    }
}

/// A packet of up to 64 KiB, and the work that the kernel has left undone.
pub(crate) struct Frame<'a> {
    pub(crate) header: Header,
    offload: Offload,
    packet: &'a [u8],
}

impl<'a> Frame<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (offload, packet) = bytes.split_first_chunk()?;
        Some(Self {
            header: Header::parse(packet)?,
            offload: Offload::parse(offload),
            packet,
        })
    }

    /// Emits complete packets of at most `mtu` bytes, which is at least [`crate::mtu::FLOOR`]. `last_id` numbers the
    /// fragmented packets that have no ID. An inconsistent frame is dropped.
    pub(crate) fn split(&self, mtu: usize, last_id: &mut u16, mut emit: impl FnMut(BytesMut)) {
        let size = usize::from(self.offload.segment_size);
        let transport = self.header.transport;
        let is_plain =
            || self.packet[transport + tcp::FLAGS] & (tcp::SYN | tcp::RST | tcp::URG) == 0;
        match (self.offload.kind, self.header.tcp_payload) {
            (Offload::TCP, Some(payload)) if size > 0 => {
                self.split_tcp(payload, size.min(mtu - payload), emit)
            }
            (Offload::NONE, Some(payload)) if self.packet.len() > mtu && is_plain() => {
                self.split_tcp(payload, mtu - payload, emit);
            }
            (Offload::UDP, None) if size > 0 => {
                for mut packet in self.segments(transport + UDP_HEADER, size) {
                    let length = (packet.len() - transport) as u16;
                    put16(&mut packet, transport + UDP_LENGTH, length);
                    self.header.finish_transport(&mut packet, UDP_CHECKSUM);
                    self.fragment(packet, mtu, last_id, &mut emit);
                }
            }
            (Offload::NONE, _) => {
                let mut packet = BytesMut::from(self.packet);
                if self.offload.needs_checksum {
                    let start = usize::from(self.offload.checksum_start);
                    let field = usize::from(self.offload.checksum_field);
                    if start < transport || start + field + 2 > packet.len() {
                        return;
                    }
                    complete_checksum(&mut packet, start, field);
                }
                self.fragment(packet, mtu, last_id, emit);
            }
            _ => {}
        }
    }

    fn split_tcp(&self, payload: usize, size: usize, mut emit: impl FnMut(BytesMut)) {
        let first = get32(self.packet, self.header.transport + tcp::SEQUENCE);
        for (index, mut packet) in self.segments(payload, size).enumerate() {
            let segment = &mut packet[self.header.transport..];
            let sequence = first.wrapping_add((index * size) as u32);
            segment[tcp::SEQUENCE..][..4].copy_from_slice(&sequence.to_be_bytes());
            if index > 0 {
                segment[tcp::FLAGS] &= !tcp::CWR;
            }
            if payload + (index + 1) * size < self.packet.len() {
                segment[tcp::FLAGS] &= !(tcp::FIN | tcp::PSH);
            }
            self.header.finish_transport(&mut packet, tcp::CHECKSUM);
            emit(packet);
        }
    }

    /// Repeats the headers before each part of the payload.
    fn segments(&self, payload: usize, size: usize) -> impl Iterator<Item = BytesMut> {
        let (headers, payload) = self.packet.split_at_checked(payload).unwrap_or_default();
        payload.chunks(size).enumerate().map(move |(index, part)| {
            let mut packet = join(headers, part);
            put16(
                &mut packet,
                ip::ID,
                get16(headers, ip::ID).wrapping_add(index as u16),
            );
            self.header.finish_ip(&mut packet);
            packet
        })
    }

    fn fragment(
        &self,
        mut packet: BytesMut,
        mtu: usize,
        last_id: &mut u16,
        mut emit: impl FnMut(BytesMut),
    ) {
        if packet.len() <= mtu {
            return emit(packet);
        }
        if !self.header.is_fragment && get16(self.packet, ip::ID) == 0 {
            *last_id = last_id.wrapping_add(1);
            put16(&mut packet, ip::ID, *last_id);
        }
        let (header, payload) = packet.split_at(self.header.transport);
        let field = get16(header, ip::FRAGMENT);
        let size = (mtu - header.len()) / 8 * 8;
        for (index, part) in payload.chunks(size).enumerate() {
            let offset = (field & ip::OFFSET_MASK) + (index * size / 8) as u16;
            if offset > ip::OFFSET_MASK {
                return;
            }
            let more = match (index + 1) * size < payload.len() {
                true => ip::MORE_FRAGMENTS,
                false => field & ip::MORE_FRAGMENTS,
            };
            let mut fragment = join(header, part);
            put16(&mut fragment, ip::FRAGMENT, offset | more);
            self.header.finish_ip(&mut fragment);
            emit(fragment);
        }
    }
}

fn join(headers: &[u8], payload: &[u8]) -> BytesMut {
    let mut packet = BytesMut::with_capacity(headers.len() + payload.len());
    packet.extend_from_slice(headers);
    packet.extend_from_slice(payload);
    packet
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::sum;
    use crate::testbed::{UDP, ip_packet, tcp_packet};

    fn split(offload: Offload, packet: &[u8], mtu: usize) -> Vec<BytesMut> {
        let frame = [&offload.encode(), packet].concat();
        let mut pieces = Vec::new();
        Frame::parse(&frame)
            .unwrap()
            .split(mtu, &mut 0, |piece| pieces.push(piece));
        assert!(
            pieces
                .iter()
                .all(|it| it.len() <= mtu && sum(&it[..ip::HEADER]) == u16::MAX)
        );
        pieces
    }

    fn has_valid_checksum(packet: &[u8]) -> bool {
        let pseudo = Header::parse(packet)
            .unwrap()
            .pseudo_sum(packet)
            .to_be_bytes();
        sum(&[&pseudo, &packet[ip::HEADER..]].concat()) == u16::MAX
    }

    #[test]
    fn tcp_is_cut_to_the_path_and_only_the_last_segment_ends_the_stream() {
        let payload: Vec<_> = (0..=u8::MAX).cycle().take(2501).collect();
        let packet = tcp_packet(0, 1, tcp::ACK | tcp::FIN, &[], &payload);
        let batch = Offload {
            kind: Offload::TCP,
            segment_size: 1400,
            ..Offload::default()
        };
        for offload in [batch, Offload::default()] {
            let pieces = split(offload, &packet, 1040);
            let headers = pieces.iter().map(|it| {
                (
                    get32(it, ip::HEADER + tcp::SEQUENCE),
                    it[ip::HEADER + tcp::FLAGS],
                )
            });
            assert_eq!(
                headers.collect::<Vec<_>>(),
                [(0, tcp::ACK), (1000, tcp::ACK), (2000, tcp::ACK | tcp::FIN)]
            );
            assert!(pieces.iter().all(|it| has_valid_checksum(it)));
            assert!(pieces.iter().flat_map(|it| &it[40..]).eq(&payload));
        }
    }

    #[test]
    fn a_udp_batch_becomes_datagrams() {
        let offload = Offload {
            kind: Offload::UDP,
            segment_size: 100,
            ..Offload::default()
        };
        let pieces = split(offload, &ip_packet(0, 1, UDP, &[7; UDP_HEADER + 250]), 1440);
        let lengths = pieces.iter().map(|it| get16(it, ip::HEADER + UDP_LENGTH));
        assert_eq!(lengths.collect::<Vec<_>>(), [108, 108, 58]);
        assert!(pieces.iter().all(|it| has_valid_checksum(it)));
    }

    #[test]
    fn other_packets_become_fragments_with_one_id() {
        let pieces = split(Offload::default(), &ip_packet(0, 1, UDP, &[7; 1400]), 625);
        let fields = pieces
            .iter()
            .map(|it| (get16(it, ip::ID), get16(it, ip::FRAGMENT), it.len()));
        let more = ip::MORE_FRAGMENTS;
        assert_eq!(
            fields.collect::<Vec<_>>(),
            [(1, more, 620), (1, more | 75, 620), (1, 150, 220)]
        );
    }
}
