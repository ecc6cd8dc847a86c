//! IPv4 and TCP headers, Internet checksums and MSS clamping.

use std::net::Ipv4Addr;

/// Field offsets and constants of IPv4.
pub(crate) mod ip {
    pub(crate) const HEADER: usize = 20;
    pub(crate) const LENGTH: usize = 2;
    pub(crate) const ID: usize = 4;
    pub(crate) const FRAGMENT: usize = 6;
    pub(crate) const PROTOCOL: usize = 9;
    pub(crate) const CHECKSUM: usize = 10;
    pub(crate) const SOURCE: usize = 12;
    pub(crate) const DESTINATION: usize = 16;
    pub(crate) const MORE_FRAGMENTS: u16 = 0x2000;
    pub(crate) const OFFSET_MASK: u16 = 0x1fff;
}

/// Field offsets and constants of TCP.
pub(crate) mod tcp {
    pub(crate) const PROTOCOL: u8 = 6;
    pub(crate) const HEADER: usize = 20;
    pub(crate) const SEQUENCE: usize = 4;
    pub(crate) const ACKNOWLEDGEMENT: usize = 8;
    pub(crate) const DATA_OFFSET: usize = 12;
    pub(crate) const FLAGS: usize = 13;
    pub(crate) const WINDOW: usize = 14;
    pub(crate) const CHECKSUM: usize = 16;
    pub(crate) const FIN: u8 = 0x01;
    pub(crate) const SYN: u8 = 0x02;
    pub(crate) const RST: u8 = 0x04;
    pub(crate) const PSH: u8 = 0x08;
    pub(crate) const ACK: u8 = 0x10;
    pub(crate) const URG: u8 = 0x20;
    pub(crate) const CWR: u8 = 0x80;
}

/// The layout of a well-formed IPv4 packet. Its offsets lie within the packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) source: Ipv4Addr,
    pub(crate) destination: Ipv4Addr,
    pub(crate) is_fragment: bool,
    /// The offset of the IP payload.
    pub(crate) transport: usize,
    /// The offset of the TCP payload, if this is a whole TCP segment.
    pub(crate) tcp_payload: Option<usize>,
}

impl Header {
    pub(crate) fn parse(packet: &[u8]) -> Option<Self> {
        let transport = usize::from(packet.first()? & 0x0f) * 4;
        if packet[0] >> 4 != 4
            || !(ip::HEADER..=packet.len()).contains(&transport)
            || usize::from(get16(packet, ip::LENGTH)) != packet.len()
        {
            return None;
        }
        let is_fragment = get16(packet, ip::FRAGMENT) & (ip::MORE_FRAGMENTS | ip::OFFSET_MASK) != 0;
        let tcp_payload = packet
            .get(transport + tcp::DATA_OFFSET)
            .filter(|_| packet[ip::PROTOCOL] == tcp::PROTOCOL && !is_fragment)
            .map(|offset| transport + usize::from(offset >> 4) * 4)
            .filter(|offset| (transport + tcp::HEADER..=packet.len()).contains(offset));
        Some(Self {
            source: get32(packet, ip::SOURCE).into(),
            destination: get32(packet, ip::DESTINATION).into(),
            is_fragment,
            transport,
            tcp_payload,
        })
    }

    /// Updates the length and checksum in the IP header.
    pub(crate) fn finish_ip(&self, packet: &mut [u8]) {
        put16(packet, ip::LENGTH, packet.len() as u16);
        put16(packet, ip::CHECKSUM, 0);
        put16(packet, ip::CHECKSUM, !sum(&packet[..self.transport]));
    }

    /// Computes the TCP or UDP checksum, which is at `field` in the transport header.
    pub(crate) fn finish_transport(&self, packet: &mut [u8], field: usize) {
        put16(packet, self.transport + field, self.pseudo_sum(packet));
        complete_checksum(packet, self.transport, field);
    }

    /// Returns the sum of the pseudo header.
    pub(crate) fn pseudo_sum(&self, packet: &[u8]) -> u16 {
        let addresses = u64::from(self.source.to_bits()) + u64::from(self.destination.to_bits());
        fold(addresses + u64::from(packet[ip::PROTOCOL]) + (packet.len() - self.transport) as u64)
    }

    /// Lowers the MSS option of a SYN, so that segments fit into `mtu`.
    pub(crate) fn clamp_mss(&self, packet: &mut [u8], mtu: u16) {
        const END: u8 = 0;
        const NO_OPERATION: u8 = 1;
        const MSS: u8 = 2;
        let is_syn = |_: &usize| packet[self.transport + tcp::FLAGS] & tcp::SYN != 0;
        let Some(end) = self.tcp_payload.filter(is_syn) else {
            return;
        };
        let limit = mtu.saturating_sub((ip::HEADER + tcp::HEADER) as u16);
        let mut at = self.transport + tcp::HEADER;
        while let Some(&[kind, length, high, low, ..]) = packet.get(at..end) {
            match (kind, length) {
                (NO_OPERATION, _) => at += 1,
                (END, _) | (_, 0 | 1) => return,
                (MSS, 4) if u16::from_be_bytes([high, low]) > limit => {
                    put16(packet, at + 2, limit);
                    return self.finish_transport(packet, tcp::CHECKSUM);
                }
                _ => at += usize::from(length),
            }
        }
    }
}

/// Completes a checksum whose field holds the sum of the pseudo header.
pub(crate) fn complete_checksum(packet: &mut [u8], start: usize, field: usize) {
    // In UDP, zero would mean that there is no checksum.
    let checksum = match !sum(&packet[start..]) {
        0 => u16::MAX,
        other => other,
    };
    put16(packet, start + field, checksum);
}

/// Returns the ones' complement sum of 16-bit words.
pub(crate) fn sum(bytes: &[u8]) -> u16 {
    let (words, rest) = bytes.as_chunks();
    let mut last = [0; 4];
    last[..rest.len()].copy_from_slice(rest);
    let value = |word: &[u8; 4]| u64::from(u32::from_ne_bytes(*word));
    u16::from_be(fold(words.iter().map(value).sum::<u64>() + value(&last)))
}

fn fold(mut sum: u64) -> u16 {
    while sum > 0xffff {
        sum = (sum >> 16) + (sum & 0xffff);
    }
    sum as u16
}

pub(crate) fn get16(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

pub(crate) fn get32(bytes: &[u8], at: usize) -> u32 {
    u32::from(get16(bytes, at)) << 16 | u32::from(get16(bytes, at + 2))
}

pub(crate) fn put16(bytes: &mut [u8], at: usize, value: u16) {
    bytes[at..at + 2].copy_from_slice(&value.to_be_bytes());
}
