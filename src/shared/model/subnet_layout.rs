//! Divides an overlay network's subnet among nodes.
//!
//! All blocks have the same size. Block 0 holds the virtual IPs of services, block *n* the containers of node number
//! *n*. Within bounds, half of the host bits select the node and half the container:
//!
//! | subnet | nodes | addresses each |
//! | --- | --- | --- |
//! | /12 | 1023 | 1024 |
//! | /16 | 255 | 256 |
//! | /20 | 63 | 64 |
//! | /24 | 15 | 16 |
//! | /26 | 3 | 16 |
//!
//! **Invariant**: the blocks of nodes overlap neither each other nor block 0.

use std::net::Ipv4Addr;

use flotilla_protocol::Subnet;

use crate::{NodeId, Overlay};

/// The prefix length of the smallest subnet that can be divided.
pub const SMALLEST_SUBNET: u8 = 26;
/// Bits of the smallest and the largest block.
const BLOCK_BITS: (u8, u8) = (4, 10);

/// A network's subnet, divided among its nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubnetLayout {
    subnet: Subnet,
    divided: Subnet,
    block: u8,
}

/// Why a subnet cannot be divided.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubnetLayoutError {
    /// The subnet or the range has too few addresses.
    #[error("{0} has too few addresses for an overlay network: the smallest is /{SMALLEST_SUBNET}")]
    TooSmall(Subnet),
    /// The range extends beyond the subnet.
    #[error("IP range {range} is not within subnet {subnet}")]
    Outside {
        /// The range.
        range: Subnet,
        /// The subnet.
        subnet: Subnet,
    },
}

impl SubnetLayout {
    /// Divides a subnet. With `range`, only that part is divided, and the rest is left for static addresses.
    pub fn new(subnet: Subnet, range: Option<Subnet>) -> Result<Self, SubnetLayoutError> {
        let divided = range.unwrap_or(subnet);
        if divided.bits() < subnet.bits() || !subnet.contains(divided.first()) {
            let range = divided;
            return Err(SubnetLayoutError::Outside { range, subnet });
        }
        if divided.bits() > SMALLEST_SUBNET {
            return Err(SubnetLayoutError::TooSmall(divided));
        }
        let (min, max) = BLOCK_BITS;
        let host_bits = ((32 - divided.bits()) / 2).clamp(min, max);
        Ok(Self {
            subnet,
            divided,
            block: 32 - host_bits,
        })
    }

    /// Returns the default range: the upper half, which leaves the lower half for static addresses. `None` if the
    /// subnet is too small.
    pub fn default_range(subnet: Subnet) -> Option<Subnet> {
        let half = Subnet::around(subnet.last(), subnet.bits() + 1)?;
        (half.bits() <= SMALLEST_SUBNET).then_some(half)
    }

    /// Returns the division of a network's subnet. `None` if the subnet is too small, which no recorded network has.
    pub fn of(overlay: &Overlay) -> Option<Self> {
        Self::new(overlay.subnet, overlay.range).ok()
    }

    /// Returns the block of a node that has a number in the network.
    pub fn block_of(overlay: &Overlay, node: NodeId) -> Option<Subnet> {
        Self::of(overlay)?.node(*overlay.numbers.get(&node)?)
    }

    /// Returns true if the address may be assigned dynamically.
    pub fn is_dynamic_address(&self, address: Ipv4Addr) -> bool {
        self.divided.contains(address)
    }

    /// Returns the network's subnet.
    pub const fn subnet(&self) -> Subnet {
        self.subnet
    }

    /// Returns the number of nodes that the network can have.
    pub const fn nodes(&self) -> u32 {
        (1 << (self.block - self.divided.bits())) - 1
    }

    /// Returns the block of a node. Numbers begin at 1. `None` if the network cannot have that many nodes.
    pub fn node(&self, number: u32) -> Option<Subnet> {
        (1..=self.nodes())
            .contains(&number)
            .then(|| self.block(number))
    }

    /// Returns the block for the virtual IPs of services.
    pub fn services(&self) -> Subnet {
        self.block(0)
    }

    fn block(&self, number: u32) -> Subnet {
        let first = u32::from(self.divided.first()) + (number << (32 - self.block));
        Subnet::around(Ipv4Addr::from(first), self.block).expect("a block is at most 32 bits long")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().expect("a subnet")
    }

    #[test]
    fn each_node_has_a_block_of_its_own() {
        let check = |whole: &str, nodes: u32, services: &str, first: &str, last: &str| {
            let division = SubnetLayout::new(subnet(whole), None).expect("large enough");
            assert_eq!(division.nodes(), nodes, "{whole}");
            assert_eq!(division.services(), subnet(services), "{whole}");
            assert_eq!(division.node(0), None);
            assert_eq!(division.node(1), Some(subnet(first)), "{whole}");
            assert_eq!(division.node(nodes), Some(subnet(last)), "{whole}");
            assert_eq!(division.node(nodes + 1), None);
        };
        check(
            "10.99.0.0/16",
            255,
            "10.99.0.0/24",
            "10.99.1.0/24",
            "10.99.255.0/24",
        );
        check(
            "10.96.0.0/12",
            1023,
            "10.96.0.0/22",
            "10.96.4.0/22",
            "10.111.252.0/22",
        );
        check(
            "10.0.0.0/8",
            16383,
            "10.0.0.0/22",
            "10.0.4.0/22",
            "10.255.252.0/22",
        );
        check(
            "172.20.16.0/20",
            63,
            "172.20.16.0/26",
            "172.20.16.64/26",
            "172.20.31.192/26",
        );
        check(
            "192.168.7.0/24",
            15,
            "192.168.7.0/28",
            "192.168.7.16/28",
            "192.168.7.240/28",
        );
        check(
            "192.168.7.64/26",
            3,
            "192.168.7.64/28",
            "192.168.7.80/28",
            "192.168.7.112/28",
        );
    }

    #[test]
    fn with_a_range_only_that_is_divided() {
        let division = SubnetLayout::new(subnet("10.99.0.0/16"), Some(subnet("10.99.128.0/20")));
        let division = division.expect("large enough");
        assert_eq!(division.subnet(), subnet("10.99.0.0/16"));
        assert_eq!(division.node(1), Some(subnet("10.99.128.64/26")));
    }

    #[test]
    fn default_range_is_the_upper_half() {
        let check = |whole: &str, expected: Option<&str>| {
            assert_eq!(
                SubnetLayout::default_range(subnet(whole)),
                expected.map(subnet),
                "{whole}"
            );
        };
        check("172.28.0.0/16", Some("172.28.128.0/17"));
        check("192.168.7.0/25", Some("192.168.7.64/26"));
        check("192.168.7.0/26", None);
    }

    #[test]
    fn a_range_is_within_its_subnet() {
        let check = |range: &str| {
            let refused = SubnetLayout::new(subnet("10.99.0.0/16"), Some(subnet(range)));
            assert_eq!(
                refused.expect_err("outside").to_string(),
                format!("IP range {range} is not within subnet 10.99.0.0/16")
            );
        };
        check("10.98.0.0/20");
        check("10.98.0.0/15");
    }

    #[test]
    fn a_subnet_can_be_too_small() {
        let refused = SubnetLayout::new(subnet("10.99.0.0/27"), None);
        let message = refused.expect_err("too small").to_string();
        assert_eq!(
            message,
            "10.99.0.0/27 has too few addresses for an overlay network: the smallest is /26"
        );
    }
}
