//! Merges consecutive TCP segments into one frame for a TUN device, so that the kernel routes them at once.
//!
//! The checksums of merged segments are not verified: WireGuard has already authenticated their bytes.

use crate::packet::{Header, get32, ip, put16, tcp};
use crate::segmentation::Offload;

/// Leaves space for the Ethernet header below the kernel's limit of 64 KiB.
const MAX_FRAME_BYTES: usize = 65_500;

/// The frame under construction.
#[derive(Default)]
pub(crate) struct Coalescer {
    frame: Vec<u8>,
    /// The header and length of its first packet.
    first: Option<(Header, usize)>,
}

impl Coalescer {
    /// Adds a packet. Writes the previous frame if the packet does not continue it.
    pub(crate) fn push(&mut self, header: Header, packet: &[u8], write: impl FnOnce(&[u8])) {
        if let Some(payload) = self.continuation(header, packet) {
            let flags = header.transport + tcp::FLAGS;
            self.frame[Offload::LENGTH + flags] = packet[flags];
            return self.frame.extend_from_slice(payload);
        }
        self.flush(write);
        self.frame.extend_from_slice(&[0; Offload::LENGTH]);
        self.frame.extend_from_slice(packet);
        self.first = Some((header, packet.len()));
    }

    /// Writes the frame, if there is one.
    pub(crate) fn flush(&mut self, write: impl FnOnce(&[u8])) {
        let Some((header, length)) = self.first.take() else {
            return;
        };
        let (prefix, packet) = self.frame.split_at_mut(Offload::LENGTH);
        if let Some(payload) = header.tcp_payload.filter(|_| packet.len() > length) {
            header.finish_ip(packet);
            put16(
                packet,
                header.transport + tcp::CHECKSUM,
                header.pseudo_sum(packet),
            );
            let offload = Offload {
                needs_checksum: true,
                kind: Offload::TCP,
                header_length: payload as u16,
                segment_size: (length - payload) as u16,
                checksum_start: header.transport as u16,
                checksum_field: tcp::CHECKSUM as u16,
            };
            prefix.copy_from_slice(&offload.encode());
        }
        write(&self.frame);
        self.frame.clear();
    }

    /// Returns the packet's payload if it can be appended.
    fn continuation<'a>(&self, header: Header, packet: &'a [u8]) -> Option<&'a [u8]> {
        let (_, length) = self.first.filter(|(first, _)| *first == header)?;
        let at = header.transport;
        let payload = header.tcp_payload?;
        let merged = &self.frame[Offload::LENGTH..];
        let size = length - payload;
        let held = merged.len() - payload;
        let added = &packet[payload..];
        let constant = [
            0..ip::LENGTH,
            ip::FRAGMENT..ip::CHECKSUM,
            ip::HEADER..at + tcp::SEQUENCE,
            at + tcp::ACKNOWLEDGEMENT..at + tcp::FLAGS,
            at + tcp::WINDOW..at + tcp::CHECKSUM,
            at + tcp::HEADER..payload,
        ];
        let sequence = |packet| get32(packet, at + tcp::SEQUENCE);
        let continues = (1..=size).contains(&added.len())
            && held.is_multiple_of(size)
            && merged.len() + added.len() <= MAX_FRAME_BYTES
            && merged[at + tcp::FLAGS] == tcp::ACK
            && packet[at + tcp::FLAGS] & !tcp::PSH == tcp::ACK
            && sequence(merged).wrapping_add(held as u32) == sequence(packet)
            && constant
                .into_iter()
                .all(|range| merged[range.clone()] == packet[range]);
        continues.then_some(added)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testbed::tcp_packet;

    /// Returns the payload sizes of the frames that result from segments with these sequence numbers, sizes and flags.
    fn merge(segments: &[(u16, usize, u8)]) -> Vec<usize> {
        let mut coalescer = Coalescer::default();
        let mut sizes = Vec::new();
        let mut write = |frame: &[u8]| {
            let packet = &frame[Offload::LENGTH..];
            sizes.push(packet.len() - Header::parse(packet).unwrap().tcp_payload.unwrap());
        };
        for (sequence, size, flags) in segments {
            let mut packet = tcp_packet(0, 1, tcp::ACK | flags, &[], &vec![0; *size]);
            put16(&mut packet, ip::HEADER + tcp::SEQUENCE + 2, *sequence);
            coalescer.push(Header::parse(&packet).unwrap(), &packet, &mut write);
        }
        coalescer.flush(write);
        sizes
    }

    #[test]
    fn only_consecutive_full_segments_are_merged() {
        assert_eq!(
            merge(&[(0, 10, 0), (10, 10, 0), (20, 4, 0), (24, 4, 0)]),
            [24, 4]
        );
        assert_eq!(
            merge(&[(0, 10, 0), (10, 10, tcp::PSH), (20, 10, 0)]),
            [20, 10]
        );
        assert_eq!(merge(&[(0, 10, 0), (20, 10, 0), (30, 11, 0)]), [10, 10, 11]);
        assert_eq!(merge(&[(0, 10, 0), (10, 10, tcp::FIN)]), [10, 10]);
        // TCP needs to see duplicate acknowledgements.
        assert_eq!(merge(&[(0, 0, 0), (0, 0, 0)]), [0, 0]);
        assert_eq!(
            merge(&[(0, 30_000, 0), (30_000, 30_000, 0), (60_000, 30_000, 0)]),
            [60_000, 30_000]
        );
    }
}
