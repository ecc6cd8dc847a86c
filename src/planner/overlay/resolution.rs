//! Decides which switch resolves names for a container, and where that switch sends the container's other queries.
//!
//! Normally the container asks its engine, which forwards to the name servers of the create: first switches, then those of
//! `--dns`. If the container is not in the network of the first one, its `resolv.conf` has to name a switch directly.
//!
//! **Invariant**: a container without a route out of its networks has no query forwarded by a switch.

use std::net::{IpAddr, Ipv4Addr};

use api_compat::container_dns::{ContainerDns, MAX_SERVERS};
use flotilla_switch::dns::EMBEDDED_SERVER;
use flotilla_switch::{SingleLabels, Subnet, Upstream};

/// An overlay network of a container.
#[derive(Debug, Clone, Copy)]
pub struct Attachment {
    /// The network's subnet.
    pub subnet: Subnet,
    /// Its switch on the container's node.
    pub switch: Ipv4Addr,
}

/// What is known about a running container.
#[derive(Debug, Clone, Copy)]
pub struct Attached<'a> {
    /// Its DNS settings.
    pub dns: &'a ContainerDns,
    /// Its overlay networks, in order of precedence.
    pub overlays: &'a [Attachment],
    /// True if one of its networks is not internal.
    pub has_way_out: bool,
    /// True if it is in a network whose names only its engine knows.
    pub has_local_names: bool,
}

/// How a container resolves names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The index of the overlay whose switch is the container's resolver.
    pub resolver: usize,
    /// Where that switch sends other queries.
    pub upstream: Upstream,
    /// What it does with unknown names without a dot.
    pub single_labels: SingleLabels,
    /// The name servers that the container's `resolv.conf` needs, if the engine's do not lead to that switch.
    pub redirect: Option<Vec<Ipv4Addr>>,
}

/// The number of switches that a new container gets as name servers. The first does all the work, so the others give way to the
/// client's own servers.
pub fn switches_before(own_servers: usize) -> usize {
    MAX_SERVERS.saturating_sub(own_servers).max(1)
}

impl Attached<'_> {
    /// The container's plan. `None` if it is in no overlay.
    pub fn plan(&self) -> Option<Plan> {
        let first = self.dns.switches.first();
        match first.and_then(|switch| self.overlay_of(*switch)) {
            Some(resolver) => Some(self.through_engine(resolver)),
            None => Some(self.redirected(self.overlays.first()?.switch)),
        }
    }

    /// The engine is left to ask the container's own servers if it can, because it does so from the container's address.
    fn through_engine(&self, resolver: usize) -> Plan {
        let (switches, own) = (&self.dns.switches, &self.dns.servers);
        let in_reach = MAX_SERVERS.saturating_sub(switches.len());
        let are_attached = switches.iter().all(|it| self.overlay_of(*it).is_some());
        let engine_asks_all = !own.is_empty() && own.len() <= in_reach && are_attached;
        let mut asked_by_engine = own.iter().take(in_reach);
        let needs_engine = asked_by_engine.any(|server| self.is_private(*server, resolver));
        Plan {
            resolver,
            upstream: match engine_asks_all || needs_engine {
                true => Upstream::Refuse,
                false => self.forwarding(),
            },
            single_labels: self.single_labels(),
            redirect: None,
        }
    }

    /// The engine stays as the second name server only if the switch cannot do its job: musl asks all servers at once.
    fn redirected(&self, switch: Ipv4Addr) -> Plan {
        let mut own = self.dns.servers.iter();
        let needs_engine =
            self.has_local_names || own.any(|it| !self.has_way_out || self.is_private(*it, 0));
        let (upstream, single_labels) = match (needs_engine, self.dns.switches.is_empty()) {
            (false, _) => (self.forwarding(), self.single_labels()),
            (true, true) => (Upstream::Refuse, SingleLabels::Refuse),
            // The engine would forward external names to a switch that the container has left.
            (true, false) => (self.forwarding(), SingleLabels::Refuse),
        };
        let engine = needs_engine.then_some(EMBEDDED_SERVER);
        Plan {
            resolver: 0,
            upstream,
            single_labels,
            redirect: Some([switch].into_iter().chain(engine).collect()),
        }
    }

    /// Where a switch forwards if that is its job.
    fn forwarding(&self) -> Upstream {
        let own = self.dns.servers.iter().take(MAX_SERVERS);
        let servers: Vec<_> = own.filter_map(|server| routable(*server)).collect();
        match (self.has_way_out, self.dns.servers.is_empty()) {
            (true, true) => Upstream::Host,
            (true, false) if !servers.is_empty() => Upstream::Servers(servers),
            _ => Upstream::Refuse,
        }
    }

    const fn single_labels(&self) -> SingleLabels {
        match self.dns.has_ndots {
            true => SingleLabels::Empty,
            false => SingleLabels::Forward,
        }
    }

    /// Returns true if the container reaches a server that its resolver cannot.
    fn is_private(&self, server: IpAddr, resolver: usize) -> bool {
        routable(server).is_none_or(|server| {
            let mut overlays = self.overlays.iter().enumerate();
            overlays.any(|(index, it)| index != resolver && it.subnet.contains(server))
        })
    }

    fn overlay_of(&self, switch: Ipv4Addr) -> Option<usize> {
        self.overlays.iter().position(|it| it.switch == switch)
    }
}

/// The address, unless it is of the container's own loopback device or of IPv6, which switches do not have.
const fn routable(server: IpAddr) -> Option<Ipv4Addr> {
    match server {
        IpAddr::V4(server) if !server.is_loopback() => Some(server),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Overlay `n` has the subnet 10.n.0.0/16 and the switch 10.n.0.1. `options` has flags and the container's own servers.
    fn check(created_in: &[u8], now_in: &[u8], options: &str, expected: &str) {
        let switch = |number: &u8| Ipv4Addr::new(10, *number, 0, 1);
        let attachment = |number| Attachment {
            subnet: Subnet::around(switch(number), 16).expect("a subnet"),
            switch: switch(number),
        };
        let dns = ContainerDns {
            hostname: None,
            switches: created_in.iter().map(switch).collect(),
            servers: options.split(' ').flat_map(str::parse).collect(),
            has_ndots: options.contains("ndots"),
        };
        let attached = Attached {
            dns: &dns,
            overlays: &now_in.iter().map(attachment).collect::<Vec<_>>(),
            has_way_out: !options.contains("internal"),
            has_local_names: options.contains("local"),
        };
        let plan = attached.plan().expect("a plan");
        let redirect = plan.redirect.map(|servers| format!(" via {servers:?}"));
        let (resolver, redirect) = (now_in[plan.resolver], redirect.unwrap_or_default());
        let (upstream, single_labels) = (plan.upstream, plan.single_labels);
        let plan = format!("{resolver}: {upstream:?} {single_labels:?}{redirect}");
        assert_eq!(plan, expected, "{created_in:?} {now_in:?} {options}");
    }

    #[test]
    fn own_servers_are_left_to_the_engine_if_it_reaches_them() {
        let (one, forwards) = ("192.0.2.1", "1: Servers([192.0.2.1]) Forward");
        check(&[2], &[1, 2, 3], "", "2: Host Forward");
        check(&[1], &[1], "ndots", "1: Host Empty");
        check(&[1], &[1], "internal", "1: Refuse Forward");
        check(&[1, 2], &[1, 2], one, "1: Refuse Forward");
        check(&[1, 2], &[1], one, forwards);
        // An earlier release gave a container one switch for each network.
        check(&[1, 2, 3, 4], &[1, 2, 3, 4], one, forwards);
        let all = "1: Servers([192.0.2.1, 192.0.2.2, 192.0.2.3]) Forward";
        check(&[1], &[1], "192.0.2.1 192.0.2.2 192.0.2.3", all);
        for first in ["internal 192.0.2.1", "127.0.0.1", "::1", "10.2.0.53"] {
            let options = format!("{first} 192.0.2.2 192.0.2.3");
            check(&[1], &[1, 2], &options, "1: Refuse Forward");
        }
    }

    #[test]
    fn a_container_without_its_first_switch_is_redirected() {
        let (alone, both) = ("via [10.2.0.1]", "via [10.2.0.1, 127.0.0.11]");
        for (created_in, options, expected, servers) in [
            (&[][..], "", "Host Forward", alone),
            (&[1, 2], "", "Host Forward", alone),
            (&[], "internal", "Refuse Forward", alone),
            (&[], "192.0.2.1", "Servers([192.0.2.1]) Forward", alone),
            (&[], "127.0.0.1", "Refuse Refuse", both),
            (&[], "local", "Refuse Refuse", both),
            (&[1], "local", "Host Refuse", both),
        ] {
            let expected = format!("2: {expected} {servers}");
            check(created_in, &[2, 3], options, &expected);
        }
    }
}
