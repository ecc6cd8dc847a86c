//! Load-balances connections to the virtual IPs of services, in the kernel.
//!
//! A connection goes from the client to its node's switch, and from there to a backend on any node. It is SNATed to the
//! switch's second address, so replies take the same path.
//!
//! Order matters: first the rules, then the local route, and IP forwarding last. Otherwise conntrack could record an
//! early connection without NAT.
//!
//! **Invariant**: an established connection keeps its backend until that backend is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;

use crate::netlink::{Socket, link, nftables, route};
use crate::owners::identity;
use crate::{Configuration, Subnet};

/// The maximum number of backends per service. One nftables batch holds about 400 rules.
pub const MAX_MEMBERS: usize = 300;

/// The kernel state for virtual IPs. Empty until the network has a service.
#[derive(Debug, Default)]
pub struct Services {
    /// The backends of each virtual IP.
    backends: BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
    /// The backends that may have connections, with the identities of their containers.
    connected: BTreeMap<Ipv4Addr, Option<String>>,
    /// Set once the common table exists: whether it lets the switch route between containers.
    is_router: Option<bool>,
    /// The devices on which IP forwarding is enabled.
    forwarding: Option<[u32; 2]>,
}

impl Services {
    /// Reconciles the kernel's state with the configuration. `devices` are the veth and the overlay device. `silent` are
    /// the blocks of peers that do not answer probes.
    pub fn configure(
        &mut self,
        socket: &mut Socket,
        devices: [u32; 2],
        configuration: &Configuration,
        silent: &[Subnet],
    ) -> io::Result<()> {
        let desired = desired(configuration, silent);
        if desired.is_empty() && self.is_router.is_none() {
            return Ok(());
        }
        let is_router = configuration.encryption.is_some();
        if self.is_router != Some(is_router) {
            let source = configuration.block.service_source();
            nftables::prepare(source, is_router, configuration.service_block)?;
            // Services have to work on a kernel without `CONFIG_NF_CONNTRACK_TIMEOUT` too.
            drop(nftables::keep_half_closed());
            route::add_local(socket, source)?;
            self.is_router = Some(is_router);
        }
        self.set_backends(socket, &desired)?;
        self.flush_conntrack(&desired, configuration)?;
        if self.forwarding != Some(devices) {
            for device in devices {
                link::enable_forwarding(socket, device)?;
            }
            self.forwarding = Some(devices);
        }
        Ok(())
    }

    fn set_backends(
        &mut self,
        socket: &mut Socket,
        desired: &BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
    ) -> io::Result<()> {
        for (address, members) in desired {
            if self.backends.get(address) == Some(members) {
                continue;
            }
            nftables::set_backends(*address, members)?;
            route::add_local(socket, *address)?;
            // A UDP flow that began while there was no backend would keep its untranslated conntrack entry alive for
            // ever.
            if self.backends.get(address).is_none_or(Vec::is_empty) {
                nftables::flush_conntrack(*address)?;
            }
            self.backends.insert(*address, members.clone());
        }
        let all = self.backends.keys().copied();
        let stale: Vec<_> = all.filter(|one| !desired.contains_key(one)).collect();
        for address in stale {
            route::remove_local(socket, address)?;
            nftables::remove(address)?;
            self.backends.remove(&address);
        }
        Ok(())
    }

    /// Flushes the connections to backends that are gone. The rules must no longer select them.
    fn flush_conntrack(
        &mut self,
        desired: &BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
        configuration: &Configuration,
    ) -> io::Result<()> {
        let current = owners(desired, configuration);
        for address in stale(&self.connected, &current) {
            nftables::flush_conntrack(address)?;
            self.connected.remove(&address);
        }
        for address in desired.values().flatten() {
            let name = current.get(address).copied().flatten();
            let known = self.connected.entry(*address);
            known.or_insert_with(|| name.map(str::to_owned));
        }
        Ok(())
    }
}

/// Returns the addresses in use, with the identities of their containers.
fn owners<'a>(
    desired: &BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
    configuration: &'a Configuration,
) -> BTreeMap<Ipv4Addr, Option<&'a str>> {
    let members = desired.values().flatten().map(|address| (*address, None));
    let running = configuration.members.iter();
    let running = running.map(|member| (member.address, Some(identity(member))));
    let mut owners: BTreeMap<_, _> = members.collect();
    owners.extend(running);
    owners
}

/// Returns the addresses whose containers have stopped, including addresses that have been reused since.
fn stale(
    connected: &BTreeMap<Ipv4Addr, Option<String>>,
    owners: &BTreeMap<Ipv4Addr, Option<&str>>,
) -> Vec<Ipv4Addr> {
    let stale = connected
        .iter()
        .filter(|(address, name)| owners.get(*address) != Some(&name.as_deref()));
    stale.map(|(address, _)| *address).collect()
}

/// Returns the backends of each virtual IP. They are sorted, so that a restarted switch maps each connection to the
/// same backend. Those on silent peers are left out while there are others, because no manager may be there to remove them.
fn desired(configuration: &Configuration, silent: &[Subnet]) -> BTreeMap<Ipv4Addr, Vec<Ipv4Addr>> {
    let responds = |address: &Ipv4Addr| !silent.iter().any(|block| block.contains(*address));
    let services = configuration.virtual_addresses.iter();
    let members = services.map(|service| {
        let mut tiers = [&service.members, &service.fallbacks].into_iter();
        let members: BTreeSet<_> = match tiers.find(|tier| tier.iter().any(responds)) {
            Some(tier) => tier.iter().copied().filter(responds).collect(),
            None => service.members.iter().copied().collect(),
        };
        let members = members.into_iter().take(MAX_MEMBERS).collect();
        (service.address, members)
    });
    members.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_end_when_their_address_is_free_or_reused() {
        let address = |last| Ipv4Addr::new(10, 99, 1, last);
        let connected = [(2, "web.1"), (3, "web.2"), (4, "web.3")];
        let connected = connected.map(|(last, name)| (address(last), Some(name.to_owned())));
        let owners = [(address(2), Some("web.1")), (address(3), Some("db.1"))];
        let stale = stale(&connected.into(), &owners.into());
        assert_eq!(stale, [address(3), address(4)]);
    }

    /// Returns the backends of a service with these members, while the peer with 10.99.3.0/24 is silent.
    fn backends(members: &[&str], fallbacks: &[&str]) -> Vec<String> {
        let configuration = serde_json::json!({
            "format": 1, "revision": 1, "network": "ov", "block": "10.99.1.0/24",
            "device": {"vni": 1, "port": 1, "mtu": 1450},
            "virtual_addresses": [{"address": "10.99.0.2", "names": ["web"], "members": members, "fallbacks": fallbacks}],
        });
        let configuration = serde_json::from_value(configuration).expect("a configuration");
        let desired = desired(&configuration, &["10.99.3.0/24".parse().expect("a block")]);
        desired
            .values()
            .flatten()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn backends_are_sorted_and_deduplicated() {
        let backends = backends(&["10.99.2.2", "10.99.1.2", "10.99.2.2"], &[]);
        assert_eq!(backends, ["10.99.1.2", "10.99.2.2"]);
    }

    #[test]
    fn backends_on_silent_peers_are_the_last_resort() {
        assert_eq!(
            backends(&["10.99.3.2", "10.99.1.2"], &["10.99.2.2"]),
            ["10.99.1.2"]
        );
        assert_eq!(backends(&["10.99.3.2"], &["10.99.2.2"]), ["10.99.2.2"]);
        assert_eq!(backends(&["10.99.3.2"], &["10.99.3.3"]), ["10.99.3.2"]);
    }
}
