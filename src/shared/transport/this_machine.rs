//! What this machine is called, and how other machines reach it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use crate::certificates::address_towards;

/// Returns true if this machine has this host name. An engine reports that of its own machine.
pub(crate) fn is_called(hostname: &str) -> bool {
    let own = std::fs::read_to_string("/proc/sys/kernel/hostname");
    own.is_ok_and(|own| !hostname.is_empty() && own.trim() == hostname)
}

/// Returns the address at which most of these machines see this one. One node on another route does not change it.
pub(crate) fn address_for(others: &[IpAddr]) -> Option<IpAddr> {
    common_source(others, address_towards).map(IpAddr::V4)
}

/// `source` returns the address from which this machine sends to another.
fn common_source(
    others: &[IpAddr],
    source: impl Fn(Ipv4Addr) -> Option<Ipv4Addr>,
) -> Option<Ipv4Addr> {
    let remote = others.iter().filter_map(|other| match other {
        IpAddr::V4(other) if !other.is_loopback() => Some(*other),
        _ => None,
    });
    // From a private address to a public one there is NAT, which hides the address that the other side sees.
    let is_public = |address: Ipv4Addr| {
        let is_shared = matches!(address.octets(), [100, 64..128, ..]);
        !(address.is_private() || address.is_link_local() || is_shared)
    };
    let sources =
        remote.filter_map(|other| source(other).filter(|own| is_public(*own) || !is_public(other)));
    let mut counts = BTreeMap::<_, usize>::new();
    for source in sources {
        *counts.entry(source).or_default() += 1;
    }
    let most = counts.into_iter().max_by_key(|(_, count)| *count);
    most.map(|(source, _)| source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_derived_address_is_the_one_that_most_others_see() {
        // A machine in two private networks. The first has the default route.
        let source = |to: Ipv4Addr| match to.octets() {
            [192, 168, ..] => Some(Ipv4Addr::new(192, 168, 0, 9)),
            _ => Some(Ipv4Addr::new(10, 0, 0, 9)),
        };
        for (others, expected) in [
            ("10.0.0.2 10.0.1.3 127.0.0.1 2001:db8::1", Some("10.0.0.9")),
            ("192.168.0.2", Some("192.168.0.9")),
            ("10.0.0.2 192.168.0.2 10.0.0.3", Some("10.0.0.9")),
            ("192.168.0.2 203.0.113.7", Some("192.168.0.9")),
            ("203.0.113.7", None),
            ("127.0.0.1", None),
        ] {
            let addresses: Vec<_> = others.split(' ').map(|it| it.parse().unwrap()).collect();
            let found = common_source(&addresses, source).map(|it| it.to_string());
            assert_eq!(found.as_deref(), expected, "{others}");
        }
    }
}
