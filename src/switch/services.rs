//! Has the kernel answer for the addresses of services, and spread connections to them over their members.
//!
//! A connection goes from the client to its node's switch, and from there to a member on any node. Members see the switch's second
//! address as their client, so replies come back the same way.
//!
//! The order matters. Rules come first, then the address, and last of all the switch forwards packets: the kernel would remember a
//! connection without translation if it met one of its packets earlier.
//!
//! **Invariant**: connections that exist stay where they are, until their member is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;

use crate::Configuration;
use crate::netlink::{Socket, link, route, translation};

/// The largest number of members that new connections are spread over: the kernel takes some 400 rules at once.
pub const MAX_MEMBERS: usize = 300;

/// What the kernel has for services. Nothing, until the network has one.
#[derive(Debug, Default)]
pub struct Services {
    /// Each service's address, and its members.
    spread: BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
    /// The members that there may be connections to, each with the name of its container.
    connected: BTreeMap<Ipv4Addr, Option<String>>,
    is_prepared: bool,
    /// The devices that packets are forwarded from.
    forwarding: Option<[u32; 2]>,
}

impl Services {
    /// Makes the kernel's state what the configuration says. `devices` are those of both sides.
    pub fn follow(
        &mut self,
        socket: &mut Socket,
        devices: [u32; 2],
        configuration: &Configuration,
    ) -> io::Result<()> {
        let wanted = wanted(configuration);
        if wanted.is_empty() && !self.is_prepared {
            return Ok(());
        }
        if !self.is_prepared {
            let source = configuration.block.service_source();
            translation::prepare(source)?;
            route::answer_for(socket, source)?;
            self.is_prepared = true;
        }
        self.spread(socket, &wanted)?;
        self.forget(&wanted, configuration)?;
        if self.forwarding != Some(devices) {
            for device in devices {
                link::forward(socket, device)?;
            }
            self.forwarding = Some(devices);
        }
        Ok(())
    }

    fn spread(
        &mut self,
        socket: &mut Socket,
        wanted: &BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
    ) -> io::Result<()> {
        for (address, members) in wanted {
            if self.spread.get(address) == Some(members) {
                continue;
            }
            translation::spread(*address, members)?;
            route::answer_for(socket, *address)?;
            // A UDP sender that began while there was no member would keep its untranslated entry alive for ever.
            if self.spread.get(address).is_none_or(Vec::is_empty) {
                translation::forget(*address)?;
            }
            self.spread.insert(*address, members.clone());
        }
        let all = self.spread.keys().copied();
        let gone: Vec<_> = all.filter(|one| !wanted.contains_key(one)).collect();
        for address in gone {
            route::answer_no_more(socket, address)?;
            translation::remove(address)?;
            self.spread.remove(&address);
        }
        Ok(())
    }

    /// Ends the connections to members that are gone. Rules no longer lead there by now.
    fn forget(
        &mut self,
        wanted: &BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
        configuration: &Configuration,
    ) -> io::Result<()> {
        let current = holders(wanted, configuration);
        for address in gone(&self.connected, &current) {
            translation::forget(address)?;
            self.connected.remove(&address);
        }
        for address in wanted.values().flatten() {
            let name = current.get(address).copied().flatten();
            let known = self.connected.entry(*address);
            known.or_insert_with(|| name.map(str::to_owned));
        }
        Ok(())
    }
}

/// The addresses that are in use, each with the name of its container.
fn holders<'a>(
    wanted: &BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
    configuration: &'a Configuration,
) -> BTreeMap<Ipv4Addr, Option<&'a str>> {
    let members = wanted.values().flatten().map(|address| (*address, None));
    let running = configuration.members.iter();
    let running = running.map(|member| (member.address, member.names.first().map(String::as_str)));
    let mut holders: BTreeMap<_, _> = members.collect();
    holders.extend(running);
    holders
}

/// The addresses whose containers have ended. Another container may have taken the address since.
fn gone(
    connected: &BTreeMap<Ipv4Addr, Option<String>>,
    holders: &BTreeMap<Ipv4Addr, Option<&str>>,
) -> Vec<Ipv4Addr> {
    let gone = connected
        .iter()
        .filter(|(address, name)| holders.get(*address) != Some(&name.as_deref()));
    gone.map(|(address, _)| *address).collect()
}

/// The members of each service's address. Their order is always the same, so that a restarted switch finds the member of a
/// connection again.
fn wanted(configuration: &Configuration) -> BTreeMap<Ipv4Addr, Vec<Ipv4Addr>> {
    let services = configuration.virtual_addresses.iter();
    let members = services.map(|service| {
        let members: BTreeSet<_> = service.members.iter().copied().collect();
        (
            service.address,
            members.into_iter().take(MAX_MEMBERS).collect(),
        )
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
        let holders = [(address(2), Some("web.1")), (address(3), Some("db.1"))];
        let gone = gone(&connected.into(), &holders.into());
        assert_eq!(gone, [address(3), address(4)]);
    }

    #[test]
    fn members_have_one_order_whoever_tells_them() {
        let members = |members: &[&str]| {
            let configuration = serde_json::json!({
                "format": 1, "revision": 1, "network": "ov", "block": "10.99.1.0/24",
                "device": {"vni": 1, "port": 1, "mtu": 1450, "mode": "host"},
                "virtual_addresses": [{"address": "10.99.0.2", "names": ["web"], "members": members}],
            });
            wanted(&serde_json::from_value(configuration).expect("a configuration"))
        };
        let expected = members(&["10.99.1.2", "10.99.2.2"]);
        assert_eq!(members(&["10.99.2.2", "10.99.1.2", "10.99.2.2"]), expected);
        assert_eq!(expected[&Ipv4Addr::new(10, 99, 0, 2)].len(), 2);
    }
}
