//! IPv4 subnets, and the reserved addresses in a node's block.
//!
//! **Invariant**: the host bits are zero, so equal subnets compare equal.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// An IPv4 subnet, such as `10.99.1.0/24`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subnet(Ipv4Net);

impl Subnet {
    /// Returns the subnet with prefix length `bits` that contains `address`, or `None` if `bits` exceeds 32.
    #[must_use]
    pub fn around(address: Ipv4Addr, bits: u8) -> Option<Self> {
        Some(Self(Ipv4Net::new(address, bits).ok()?.trunc()))
    }

    /// Returns the `/32` subnet of an address.
    #[must_use]
    pub const fn of_one(address: Ipv4Addr) -> Self {
        Self(Ipv4Net::new_assert(address, 32))
    }

    /// Returns the network address.
    #[must_use]
    pub const fn first(self) -> Ipv4Addr {
        self.0.addr()
    }

    /// Returns the broadcast address.
    #[must_use]
    pub fn last(self) -> Ipv4Addr {
        self.0.broadcast()
    }

    /// Returns the prefix length.
    #[must_use]
    pub const fn bits(self) -> u8 {
        self.0.prefix_len()
    }

    /// Returns the netmask.
    #[must_use]
    pub fn mask(self) -> u32 {
        self.0.netmask().into()
    }

    /// Returns true if the subnet contains `address`.
    #[must_use]
    pub fn contains(self, address: Ipv4Addr) -> bool {
        self.0.contains(&address)
    }

    /// Returns true if the subnets have an address in common.
    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other.first()) || other.contains(self.first())
    }

    /// Returns the gateway address of a node's block, which belongs to the node's bridge.
    #[must_use]
    pub fn gateway(self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.first()).saturating_add(1))
    }

    /// Returns the switch's address in a node's block.
    #[must_use]
    pub fn switch(self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.last()).saturating_sub(1))
    }

    /// Returns the switch's second address in a node's block: the SNAT source of connections to services.
    #[must_use]
    pub fn service_source(self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.last()).saturating_sub(2))
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The error returned when a string is not an IPv4 subnet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not an IPv4 subnet such as 10.99.0.0/16")]
pub struct BadSubnet(String);

impl FromStr for Subnet {
    type Err = BadSubnet;

    fn from_str(text: &str) -> Result<Self, BadSubnet> {
        // `Ipv4Net::from_str` would reject prefix lengths such as `/024`, which are valid here.
        let parsed = text.split_once('/').and_then(|(address, bits)| {
            let address = address.parse().ok()?;
            Self::around(address, bits.parse().ok()?)
        });
        parsed.ok_or_else(|| BadSubnet(text.to_owned()))
    }
}

impl Serialize for Subnet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Subnet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().expect("a subnet")
    }

    #[test]
    fn parsing_clears_host_bits() {
        for (text, expected) in [
            ("10.99.1.7/24", Some("10.99.1.0/24")),
            ("10.99.1.7/32", Some("10.99.1.7/32")),
            ("10.99.1.7/0", Some("0.0.0.0/0")),
            ("10.99.1.7/024", Some("10.99.1.0/24")),
            ("10.99.1.7/+24", Some("10.99.1.0/24")),
            ("10.099.1.7/24", None),
            ("10.99.1.7/33", None),
            ("10.99.1.7", None),
            ("10.99.1/24", None),
            ("fd00::/64", None),
        ] {
            let read = text.parse::<Subnet>().ok().map(|read| read.to_string());
            assert_eq!(read.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn node_block_has_reserved_addresses() {
        for (block, gateway, source, switch) in [
            ("10.99.1.0/24", "10.99.1.1", "10.99.1.253", "10.99.1.254"),
            ("10.99.0.16/28", "10.99.0.17", "10.99.0.29", "10.99.0.30"),
        ] {
            let block = subnet(block);
            assert_eq!(block.gateway().to_string(), gateway);
            assert_eq!(block.service_source().to_string(), source);
            assert_eq!(block.switch().to_string(), switch);
        }
    }

    #[test]
    fn subnets_overlap_if_one_contains_the_other() {
        for (one, other, expected) in [
            ("10.99.0.0/16", "10.99.1.0/24", true),
            ("10.99.1.0/24", "10.99.0.0/16", true),
            ("10.99.1.0/24", "10.99.2.0/24", false),
            ("0.0.0.0/0", "10.99.2.0/24", true),
        ] {
            assert_eq!(
                subnet(one).overlaps(subnet(other)),
                expected,
                "{one} {other}"
            );
        }
    }
}
