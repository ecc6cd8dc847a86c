//! Discovers this machine's host names and address.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use super::names::HostNames;

impl HostNames {
    /// Reads the names of this machine.
    pub fn of_this_machine() -> Self {
        #[cfg(unix)]
        let name = rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned();
        #[cfg(windows)]
        let name = std::env::var("COMPUTERNAME").unwrap_or_default();
        Self {
            name,
            hosts_file: std::fs::read_to_string("/etc/hosts").unwrap_or_default(),
            address: outward_address().map(IpAddr::V4),
        }
    }
}

/// Returns the source address of the default route or, without one, of the local network.
pub fn outward_address() -> Option<Ipv4Addr> {
    // TEST-NET-1 is unassigned, so it selects the default route.
    let elsewhere = Ipv4Addr::new(192, 0, 2, 1);
    address_towards(elsewhere).or_else(|| {
        let routes = std::fs::read_to_string("/proc/net/route").ok()?;
        neighbours(&routes).find_map(address_towards)
    })
}

/// Returns the address that a packet to `target` would come from. Sends none.
pub(crate) fn address_towards(target: Ipv4Addr) -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((target, 9)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Returns the first address of each network in `/proc/net/route`, except container and VM networks.
fn neighbours(routes: &str) -> impl Iterator<Item = Ipv4Addr> {
    const INTERNAL: [&str; 4] = ["docker", "br-", "veth", "virbr"];
    routes.lines().skip(1).filter_map(|route| {
        let mut fields = route.split_whitespace();
        let interface = fields.next()?;
        let network = fields.next()?;
        let is_internal = INTERNAL.iter().any(|prefix| interface.starts_with(prefix));
        // The kernel prints the address as a native-endian integer.
        let network = u32::from_str_radix(network, 16).ok()?.to_ne_bytes();
        let first = u32::from_be_bytes(network).checked_add(1)?;
        (!is_internal).then(|| Ipv4Addr::from(first))
    })
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn a_machine_without_a_default_route_has_neighbours() {
        let routes = "Iface\tDestination\tGateway \tFlags\n\
                      docker0\t000011AC\t00000000\t0001\n\
                      eth0\t0000600A\t00000000\t0001\n";
        let found: Vec<_> = neighbours(routes).collect();
        assert_eq!(found, [Ipv4Addr::new(10, 96, 0, 1)]);
    }
}
