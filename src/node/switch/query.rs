//! A DNS query and the responses to it, in wire format.
//!
//! **Invariant**: a response fits the size that its query allows, and has the TC flag if it lacks addresses for that reason.

use std::net::Ipv4Addr;

use simple_dns::rdata::{OPT, PTR, RData};
use simple_dns::{CLASS, Label, Name, OPCODE, Packet, PacketFlag, RCODE, ResourceRecord, TYPE};

/// The largest UDP response for a client without EDNS.
pub const UDP_BYTES: usize = 512;
/// The largest UDP response for a client with EDNS, and the largest UDP query.
pub const EDNS_BYTES: u16 = 4096;

const HEADER: usize = 12;
/// The size of an A record with a compressed name.
const ADDRESS_RECORD: usize = 16;
/// The size of an OPT record without options.
const OPT_RECORD: usize = 11;
/// The beginning of an OPT record: the root name and the type.
const OPT_START: [u8; 3] = [0, 0, 41];
/// The type and class that stand in for a question's own: A and IN.
const PLACEHOLDER: [u8; 4] = [0, 1, 0, 1];
const MAX_LABEL: usize = 63;
const MAX_NAME: usize = 253;
/// Addresses change when containers restart, so clients must not cache them.
const TTL: u32 = 0;

/// How a query arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// In a datagram.
    Udp,
    /// On a connection.
    Tcp,
}

/// A standard query with one question.
#[derive(Debug)]
pub struct Query {
    /// The name in lower case, without the final dot.
    pub name: String,
    /// The record type.
    pub kind: TYPE,
    /// True for the class IN.
    pub is_internet: bool,
    /// An empty response, with [`PLACEHOLDER`] in its question.
    template: Packet<'static>,
    /// The question's own type and class, and their offset.
    type_and_class: ([u8; 4], usize),
    /// The largest UDP response that the client accepts.
    udp_bytes: usize,
}

impl Query {
    /// Parses a packet. `None` if it is not a standard query with one question.
    ///
    /// Only the question and the OPT record reach the parser. It rejects types that it does not know, such as TLSA, and queries
    /// for those must be forwarded like others. So it gets a placeholder.
    #[must_use]
    pub fn parse(packet: &[u8]) -> Option<Self> {
        let end_of_name = end_of_name(packet)?;
        let (start, rest) = packet.split_at_checked(end_of_name)?;
        let (type_and_class, rest) = rest.split_first_chunk::<4>()?;
        let mut reduced = [start, &PLACEHOLDER, rest].concat();
        let has_opt = u8::from(rest.starts_with(&OPT_START));
        reduced[6..HEADER].copy_from_slice(&[0, 0, 0, 0, 0, has_opt]);
        if reduced[4..6] != [0, 1] {
            return None;
        }
        let query = Packet::parse(&reduced).ok()?;
        if query.has_flags(PacketFlag::RESPONSE) || query.opcode() != OPCODE::StandardQuery {
            return None;
        }
        let question = query.questions.first()?;
        let labels: Vec<_> = question.qname.as_bytes().collect();
        let [high, low, class @ ..] = *type_and_class;
        let udp_bytes = query.opt().map_or(0, |opt| opt.udp_packet_size);
        let mut template = empty_response(&query);
        template.questions.push(question.clone().into_owned());
        Some(Self {
            name: String::from_utf8_lossy(&labels.join(&b'.')).to_ascii_lowercase(),
            kind: u16::from_be_bytes([high, low]).into(),
            is_internet: class == [0, 1],
            template,
            type_and_class: (*type_and_class, end_of_name),
            udp_bytes: usize::from(udp_bytes.min(EDNS_BYTES)).max(UDP_BYTES),
        })
    }

    /// Returns a response without records.
    #[must_use]
    pub fn empty(&self, code: RCODE) -> Option<Vec<u8>> {
        let mut response = self.template.clone();
        *response.rcode_mut() = code;
        self.encode(&response)
    }

    /// Returns a response with as many addresses as fit, starting at index `first`.
    #[must_use]
    pub fn with_addresses(
        &self,
        addresses: &[Ipv4Addr],
        first: usize,
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let limit = match transport {
            Transport::Udp => self.udp_bytes,
            Transport::Tcp => u16::MAX.into(),
        };
        let opt = self.template.opt().map_or(0, |_| OPT_RECORD);
        let used = self.type_and_class.1 + PLACEHOLDER.len() + opt;
        let capacity = limit.saturating_sub(used) / ADDRESS_RECORD;
        let mut response = self.template.clone();
        if addresses.len() > capacity {
            response.set_flags(PacketFlag::TRUNCATION);
        }
        let (before, after) = addresses.split_at(first.checked_rem(addresses.len())?);
        for address in after.iter().chain(before).take(capacity) {
            let record = self.record(RData::A((*address).into()))?;
            response.answers.push(record);
        }
        self.encode(&response)
    }

    /// Returns a response with a PTR record. Container names may be longer than DNS allows: long labels are truncated,
    /// and a name that is still too long is omitted.
    #[must_use]
    pub fn with_pointer(&self, name: &str) -> Option<Vec<u8>> {
        let labels = name.split('.').filter(|label| !label.is_empty());
        let labels = labels.map(|label| &label.as_bytes()[..label.len().min(MAX_LABEL)]);
        let labels: Vec<_> = labels.map(Label::new_unchecked).collect();
        let target = Name::new_with_labels(&labels).into_owned();
        let mut response = self.template.clone();
        if target.to_string().len() <= MAX_NAME {
            response.answers.push(self.record(RData::PTR(PTR(target)))?);
        }
        self.encode(&response)
    }

    fn record(&self, data: RData<'static>) -> Option<ResourceRecord<'static>> {
        let name = self.template.questions.first()?.qname.clone();
        Some(ResourceRecord::new(name, CLASS::IN, TTL, data))
    }

    fn encode(&self, response: &Packet<'_>) -> Option<Vec<u8>> {
        let mut bytes = response.build_bytes_vec_compressed().ok()?;
        let (type_and_class, at) = &self.type_and_class;
        let placeholder = bytes.get_mut(*at..at + PLACEHOLDER.len())?;
        placeholder.copy_from_slice(type_and_class);
        Some(bytes)
    }
}

/// Returns a response with only the header and the OPT record.
fn empty_response(query: &Packet<'_>) -> Packet<'static> {
    let mut response = Packet::new_reply(query.id());
    response.set_flags(PacketFlag::RECURSION_AVAILABLE);
    if query.has_flags(PacketFlag::RECURSION_DESIRED) {
        response.set_flags(PacketFlag::RECURSION_DESIRED);
    }
    *response.opt_mut() = query.opt().map(|_| OPT {
        opt_codes: Vec::new(),
        udp_packet_size: EDNS_BYTES,
        version: 0,
        flags: 0,
    });
    response
}

/// Returns the offset after the name of the first question. That name cannot be compressed.
fn end_of_name(packet: &[u8]) -> Option<usize> {
    let mut at = HEADER;
    loop {
        match usize::from(*packet.get(at)?) {
            0 => return Some(at + 1),
            length if length <= MAX_LABEL => at += 1 + length,
            _ => return None,
        }
    }
}

/// Returns the SERVFAIL response for a query that no upstream server has answered.
#[must_use]
pub fn failure(query: &[u8]) -> Option<Vec<u8>> {
    Query::parse(query)?.empty(RCODE::ServerFailure)
}

/// Returns true if a packet is a response with the ID of this query.
#[must_use]
pub fn is_response_to(query: &[u8], packet: &[u8]) -> bool {
    packet.len() >= HEADER && query.starts_with(&packet[..2]) && packet[2] & 0x80 != 0
}

/// Returns true if a response is SERVFAIL or REFUSED. An engine tries its next server after these.
#[must_use]
pub fn is_failure(response: &[u8]) -> bool {
    let code = response.get(3).map(|flags| u16::from(flags & 0x0f).into());
    matches!(code, Some(RCODE::ServerFailure | RCODE::Refused))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a recursive query with the ID 0xabcd.
    pub(crate) fn query(name: &str, kind: TYPE, edns_bytes: Option<u16>) -> Vec<u8> {
        let mut packet = Packet::new_query(0xabcd);
        packet.set_flags(PacketFlag::RECURSION_DESIRED);
        let name = Name::new_unchecked(name);
        let question = simple_dns::Question::new(name, kind.into(), CLASS::IN.into(), false);
        packet.questions.push(question);
        *packet.opt_mut() = edns_bytes.map(|udp_packet_size| OPT {
            opt_codes: Vec::new(),
            udp_packet_size,
            version: 0,
            flags: 0,
        });
        packet.build_bytes_vec().expect("a packet")
    }

    #[test]
    fn long_answers_are_truncated_to_what_the_client_accepts() {
        let addresses: Vec<_> = (0..5000).map(Ipv4Addr::from_bits).collect();
        for (count, edns_bytes, transport, limit, expected) in [
            (30, None, Transport::Udp, 512, 30),
            (31, None, Transport::Udp, 512, 30),
            (100, Some(0), Transport::Udp, 512, 30),
            (100, Some(1232), Transport::Udp, 1232, 75),
            (100, Some(4096), Transport::Udp, 4096, 100),
            (300, Some(u16::MAX), Transport::Udp, 4096, 254),
            (2000, None, Transport::Tcp, 65535, 2000),
            (5000, None, Transport::Tcp, 65535, 4094),
        ] {
            let query = Query::parse(&query("web", TYPE::A, edns_bytes)).expect("a query");
            let bytes = query.with_addresses(&addresses[..count], 7, transport);
            let bytes = bytes.expect("a response");
            let response = Packet::parse(&bytes).expect("a packet");
            assert!(bytes.len() <= limit, "{} bytes", bytes.len());
            assert_eq!(response.answers.len(), expected, "{count} {edns_bytes:?}");
            assert_eq!(response.has_flags(PacketFlag::TRUNCATION), expected < count);
            assert_eq!(response.opt().is_some(), edns_bytes.is_some());
            assert_eq!(response.answers[0].rdata, RData::A(addresses[7].into()));
        }
    }

    #[test]
    fn a_response_repeats_the_question_as_it_was_sent() {
        let tlsa = query("_443._tcp.WeB", TYPE::Unknown(52), None);
        let response = failure(&tlsa).expect("a response");
        assert_eq!(response[..4], [0xab, 0xcd, 0x81, 0x82]);
        assert_eq!(response[4..], tlsa[4..]);
        assert!(is_response_to(&tlsa, &response) && is_failure(&response));
        assert!(!is_response_to(&tlsa, &tlsa));
    }

    #[test]
    fn overlong_container_names_give_valid_pointers() {
        let query = Query::parse(&query("2.1.99.10.in-addr.arpa", TYPE::PTR, None));
        let query = query.expect("a query");
        for (name, expected) in [("a".repeat(70), 1), ("a.".repeat(200), 0)] {
            let bytes = query.with_pointer(&name).expect("a response");
            let response = Packet::parse(&bytes).expect("a packet");
            assert_eq!(response.answers.len(), expected);
        }
    }

    #[test]
    fn malformed_packets_are_not_queries() {
        let check = |packet: &[u8]| assert!(Query::parse(packet).is_none(), "{packet:?}");
        let whole = query("web", TYPE::A, None);
        for end in 0..whole.len() {
            check(&whole[..end]);
        }
        // A response, an update, two questions, a compressed name, and a label that is longer than the packet.
        for (at, byte) in [(2, 0x81), (2, 0x28), (5, 2), (HEADER, 0xc0), (HEADER, 60)] {
            let mut packet = whole.clone();
            packet[at] = byte;
            check(&packet);
        }
        check(&query(&vec!["a".repeat(60); 5].join("."), TYPE::A, None));
        // A corrupt EDNS query must not make the parser panic.
        let whole = query("web", TYPE::A, Some(1232));
        for at in 0..whole.len() {
            drop(failure(&whole[..at]));
            for byte in 0..=u8::MAX {
                let mut packet = whole.clone();
                packet[at] = byte;
                drop(failure(&packet));
            }
        }
    }
}
