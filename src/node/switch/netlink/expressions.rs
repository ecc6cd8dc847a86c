//! The expressions of an nftables rule: matches, followed by statements. They pass values in 32-bit registers.
//!
//! **Invariant**: a rule loads a register before it reads it. The kernel rejects the rule otherwise.

use std::net::Ipv4Addr;

use super::message::Payload;
use crate::Subnet;

/// `NFTA_LIST_ELEM`
const ELEMENT: u16 = 1;
const NAME: u16 = 1;
const DATA: u16 = 2;

/// The two data registers in use. They are adjacent, so that they can be hashed as one value.
const FIRST: u32 = 8;
const SECOND: u32 = 9;
/// The verdict register.
const VERDICT: u32 = 0;
const DROP: u32 = 0;
const ACCEPT: u32 = 1;

const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const SOURCE: u32 = 12;
const DESTINATION: u32 = 16;
const ADDRESS_LENGTH: u32 = 4;
const PORT_LENGTH: u32 = 2;

const TRANSPORT_PROTOCOL: u32 = 16;
const ICMP: u8 = 1;
const CONNECTION_STATUS: u32 = 2;
const CONNECTION_MARK: u32 = 3;
/// `IPS_DST_NAT`: the connection's destination was translated.
const DESTINATION_TRANSLATED: u32 = 0x20;

const EQUAL: u32 = 0;
const NOT_EQUAL: u32 = 1;
const IPV4: u32 = 2;
const SNAT: u32 = 0;
const DNAT: u32 = 1;
/// An arbitrary hash seed. It must be the same on all nodes and in all versions, so that a restarted switch maps each
/// connection to the same backend.
const SEED: u32 = 0x5eed;

/// The expressions of one rule, in order. Evaluation stops at the first failed match.
#[derive(Debug, Clone, Default)]
pub struct Expressions(Payload);

impl Expressions {
    /// Returns the expressions as a list of attributes.
    #[must_use]
    pub const fn list(&self) -> &Payload {
        &self.0
    }

    /// Matches packets with this destination address.
    #[must_use]
    pub fn match_destination(self, address: Ipv4Addr) -> Self {
        let loaded = self.load(NETWORK_HEADER, DESTINATION, ADDRESS_LENGTH, FIRST);
        loaded.compare(EQUAL, &address.octets())
    }

    /// Matches packets whose destination is not in `block`.
    #[must_use]
    pub fn match_destination_outside(self, block: Subnet) -> Self {
        let loaded = self.load(NETWORK_HEADER, DESTINATION, ADDRESS_LENGTH, FIRST);
        loaded
            .mask(block.mask().to_be_bytes())
            .compare(NOT_EQUAL, &block.first().octets())
    }

    /// Matches all protocols except ICMP.
    #[must_use]
    pub fn match_non_icmp(self) -> Self {
        let loaded = self.with("meta", &numbers(&[(1, FIRST), (2, TRANSPORT_PROTOCOL)]));
        loaded.compare(NOT_EQUAL, &[ICMP])
    }

    /// Matches connections whose source address and port hash to bucket `number` of `count`.
    #[must_use]
    pub fn match_bucket(self, number: u32, count: u32) -> Self {
        let both = self
            .load(NETWORK_HEADER, SOURCE, ADDRESS_LENGTH, FIRST)
            .load(TRANSPORT_HEADER, 0, PORT_LENGTH, SECOND);
        let hash = [
            (1, FIRST),
            (2, FIRST),
            (3, 2 * ADDRESS_LENGTH),
            (4, count),
            (5, SEED),
        ];
        let hashed = both.with("hash", &numbers(&hash));
        hashed.compare(EQUAL, &number.to_ne_bytes())
    }

    /// Matches connections that were DNATed to a backend.
    #[must_use]
    pub fn match_dnat(self) -> Self {
        let status = self.with("ct", &numbers(&[(1, FIRST), (2, CONNECTION_STATUS)]));
        let masked = status.mask(DESTINATION_TRANSLATED.to_ne_bytes());
        masked.compare(NOT_EQUAL, &[0; 4])
    }

    /// Marks the connection with the packet's destination. See [`mark`].
    #[must_use]
    pub fn mark_with_destination(self) -> Self {
        let loaded = self.load(NETWORK_HEADER, DESTINATION, ADDRESS_LENGTH, FIRST);
        loaded.with("ct", &numbers(&[(2, CONNECTION_MARK), (4, FIRST)]))
    }

    /// Translates the connection's destination address.
    #[must_use]
    pub fn dnat(self, address: Ipv4Addr) -> Self {
        self.translate(DNAT, address)
    }

    /// Translates the connection's source address.
    #[must_use]
    pub fn snat(self, address: Ipv4Addr) -> Self {
        self.translate(SNAT, address)
    }

    /// Applies a named object of the rule's table to the packet's connection.
    #[must_use]
    pub fn apply_object(self, kind: u32, name: &str) -> Self {
        let name = [name.as_bytes(), &[0]].concat();
        self.with("objref", &numbers(&[(1, kind)]).with(2, &name))
    }

    /// Accepts the packet.
    #[must_use]
    pub fn accept(self) -> Self {
        self.with_verdict(ACCEPT)
    }

    /// Drops the packet.
    #[must_use]
    pub fn drop(self) -> Self {
        self.with_verdict(DROP)
    }

    fn translate(self, nat_type: u32, address: Ipv4Addr) -> Self {
        let value = Payload::default().with(1, &address.octets());
        let loaded = self.with("immediate", &numbers(&[(1, FIRST)]).with_nested(2, &value));
        loaded.with("nat", &numbers(&[(1, nat_type), (2, IPV4), (3, FIRST)]))
    }

    fn with_verdict(self, verdict: u32) -> Self {
        let verdict = Payload::default().with_nested(2, &numbers(&[(1, verdict)]));
        self.with(
            "immediate",
            &numbers(&[(1, VERDICT)]).with_nested(2, &verdict),
        )
    }

    fn load(self, header: u32, offset: u32, length: u32, into: u32) -> Self {
        let payload = [(1, into), (2, header), (3, offset), (4, length)];
        self.with("payload", &numbers(&payload))
    }

    fn mask(self, mask: [u8; 4]) -> Self {
        let mask = Payload::default().with(1, &mask);
        let xor = Payload::default().with(1, &[0; 4]);
        let masked = numbers(&[(1, FIRST), (2, FIRST), (3, 4)])
            .with_nested(4, &mask)
            .with_nested(5, &xor);
        self.with("bitwise", &masked)
    }

    fn compare(self, operator: u32, value: &[u8]) -> Self {
        let value = Payload::default().with(1, value);
        self.with(
            "cmp",
            &numbers(&[(1, FIRST), (2, operator)]).with_nested(3, &value),
        )
    }

    fn with(self, name: &str, data: &Payload) -> Self {
        let expression = Payload::default()
            .with(NAME, &[name.as_bytes(), &[0]].concat())
            .with_nested(DATA, data);
        Self(self.0.with_nested(ELEMENT, &expression))
    }
}

/// Returns the conntrack mark that the rules set on connections to `address`.
#[must_use]
pub const fn mark(address: Ipv4Addr) -> u32 {
    u32::from_ne_bytes(address.octets())
}

/// Encodes `u32` attributes in network byte order.
fn numbers(attributes: &[(u16, u32)]) -> Payload {
    let payload = Payload::default();
    attributes.iter().fold(payload, |payload, (kind, value)| {
        payload.with(*kind, &value.to_be_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::message::{array, attribute};

    /// Returns the names of a rule's expressions.
    fn names(rule: &Expressions) -> Vec<String> {
        let mut rest = rule.list().bytes();
        let mut names = Vec::new();
        while let Some(length) = array(rest, 0).map(u16::from_ne_bytes) {
            let element = attribute(rest, 0, ELEMENT).expect("an element");
            let name = attribute(element, 0, NAME).expect("a name");
            names.push(String::from_utf8_lossy(name).replace('\0', ""));
            rest = &rest[usize::from(length).next_multiple_of(4)..];
        }
        names
    }

    #[test]
    fn matches_precede_statements() {
        let address = Ipv4Addr::new(10, 99, 0, 5);
        let rule = Expressions::default()
            .match_destination(address)
            .match_non_icmp();
        let rule = rule.match_bucket(1, 3).dnat(address);
        let expected = "payload cmp meta cmp payload payload hash cmp immediate nat";
        assert_eq!(names(&rule).join(" "), expected);
        let rule = Expressions::default().match_dnat().accept();
        assert_eq!(names(&rule).join(" "), "ct bitwise cmp immediate");
    }
}
