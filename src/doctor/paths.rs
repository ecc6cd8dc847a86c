//! Chooses the paths between hosts to probe, and judges the results.
//!
//! **Invariant**: a path is reported for its destination, and only if the probes at both ends have worked.

use std::net::Ipv4Addr;

use flotilla_planner::view::NETWORK_PORT;
use flotilla_switch_protocol::port_check::{Request, Response};

use crate::report::Finding;

/// The encapsulation overhead of an overlay, in bytes.
const OVERHEAD: u16 = 50;
/// Common MTUs of tunnels and clouds. The first passes every link that works at all.
const SIZES: [u16; 16] = [
    68, 576, 1000, 1200, 1280, 1300, 1350, 1380, 1400, 1420, 1440, 1450, 1460, 1476, 1492, 1500,
];
/// A host probes this many hosts before and after it in the list, so that the work grows linearly.
const NEIGHBOURS: usize = 16;

/// A host with a working probe.
#[derive(Debug)]
pub(crate) struct Peer {
    /// Its position in the list of engines.
    pub(crate) number: usize,
    pub(crate) address: Ipv4Addr,
    pub(crate) observed: Response,
}

impl Peer {
    /// Returns one round of probes for an overlay with this MTU.
    pub(crate) fn request(&self, all: &[Self], mtu: u16) -> Request {
        let needed = mtu.saturating_add(OVERHEAD);
        let smaller = SIZES.into_iter().filter(|size| *size < needed);
        let listening = self.neighbours(all).filter(|it| !it.observed.udp_in_use);
        let addresses = self.neighbours(all).map(|it| it.address);
        Request {
            send_to: listening.map(|it| it.address).collect(),
            sizes: smaller.chain([needed]).collect(),
            connect_to: addresses
                .filter(|it| !self.observed.connected.contains(it))
                .collect(),
        }
    }

    /// Judges the paths to this host.
    pub(crate) fn findings(&self, all: &[Self], mtu: u16, manager_port: u16) -> Vec<Finding> {
        if self.neighbours(all).next().is_none() {
            return Vec::new();
        }
        let mut findings = vec![self.overlay_port(all)];
        findings.extend(self.mtu(all, mtu));
        findings.push(self.manager_port(all, manager_port));
        findings
    }

    fn overlay_port(&self, all: &[Self]) -> Finding {
        let finding =
            |state: &str| Finding::new("overlay port", format!("UDP {NETWORK_PORT} is {state}"));
        if self.observed.udp_in_use {
            return finding("in use, so it and the MTU were not checked").warning(
                "if an overlay network uses it, run `flotilla network check`; otherwise stop the program that `ss -ulpn` shows",
            );
        }
        match self.sources(all, |from| self.largest_from(from).is_none()) {
            None => finding("open"),
            Some(sources) => finding(&format!("blocked from {sources}")).failure(allow(
                "udp",
                NETWORK_PORT,
                &sources,
            )),
        }
    }

    fn mtu(&self, all: &[Self], mtu: u16) -> Option<Finding> {
        let needed = mtu.saturating_add(OVERHEAD);
        let sizes = self.neighbours(all).filter_map(|it| self.largest_from(it));
        let passing = sizes.min()?;
        let is_low = |from: &Self| self.largest_from(from).is_some_and(|size| size < needed);
        let Some(sources) = self.sources(all, is_low) else {
            return Some(Finding::new(
                "MTU",
                format!("packets of {needed} bytes arrive"),
            ));
        };
        let text =
            format!("packets of {needed} bytes from {sources} are lost; {passing} bytes arrive");
        let lower = passing.saturating_sub(OVERHEAD);
        Some(Finding::new("MTU", text).failure(format!(
            "raise the hosts' MTU, or create overlay networks with `--opt com.docker.network.driver.mtu={lower}` and check with `--mtu {lower}`"
        )))
    }

    fn manager_port(&self, all: &[Self], port: u16) -> Finding {
        let finding = |state: &str| Finding::new("manager port", format!("TCP {port} is {state}"));
        match self.sources(all, |from| !from.observed.connected.contains(&self.address)) {
            None => finding("open"),
            Some(sources) => finding(&format!("blocked from {sources}")).warning(format!(
                "if these hosts will run managers, {}",
                allow("tcp", port, &sources)
            )),
        }
    }

    fn largest_from(&self, from: &Self) -> Option<u16> {
        self.observed.received.get(&from.number).copied()
    }

    /// Lists the addresses of the affected neighbours, if there are any.
    fn sources(&self, all: &[Self], is_affected: impl Fn(&Self) -> bool) -> Option<String> {
        let affected = self.neighbours(all).filter(|it| is_affected(it));
        let addresses: Vec<_> = affected.map(|it| it.address.to_string()).collect();
        (!addresses.is_empty()).then(|| addresses.join(","))
    }

    fn neighbours<'a>(&self, all: &'a [Self]) -> impl Iterator<Item = &'a Self> {
        all.iter()
            .filter(|it| (1..=NEIGHBOURS).contains(&it.number.abs_diff(self.number)))
    }
}

fn allow(protocol: &str, port: u16, sources: &str) -> String {
    format!(
        "allow it in each firewall on the way; on this host: `iptables -I INPUT -p {protocol} --dport {port} -s {sources} -j ACCEPT`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy(count: u8) -> Vec<Peer> {
        let address = |number| Ipv4Addr::new(192, 0, 2, number);
        let peer = |number: u8| Peer {
            number: number.into(),
            address: address(number),
            observed: Response {
                udp_in_use: false,
                received: (0..count).map(|from| (from.into(), 1500)).collect(),
                connected: (0..count).map(address).collect(),
            },
        };
        (0..count).map(peer).collect()
    }

    #[test]
    fn each_fault_is_reported_once() {
        type Fault = fn(&mut Response);
        let cases: [(Fault, u16, &str); 7] = [
            (|_| {}, 1450, ""),
            (
                |it| it.received.clear(),
                1450,
                "FAIL overlay port: UDP 4793 is blocked from 192.0.2.1,192.0.2.2",
            ),
            (
                |it| it.received.retain(|from, _| *from != 2),
                1450,
                "FAIL overlay port: UDP 4793 is blocked from 192.0.2.2",
            ),
            (
                |it| it.received.extend([(1, 1400)]),
                1450,
                "FAIL MTU: packets of 1500 bytes from 192.0.2.1 are lost; 1400 bytes arrive",
            ),
            (|it| it.received.extend([(1, 1400)]), 1350, ""),
            (
                |it| it.connected.retain(|to| to.octets()[3] != 1),
                1450,
                "WARN manager port: TCP 2376 is blocked from 192.0.2.0",
            ),
            (
                |it| {
                    it.udp_in_use = true;
                    it.received.clear();
                },
                1450,
                "WARN overlay port: UDP 4793 is in use, so it and the MTU were not checked",
            ),
        ];
        for (fault, mtu, expected) in cases {
            let mut all = healthy(3);
            fault(&mut all[0].observed);
            let findings = all.iter().flat_map(|it| it.findings(&all, mtu, 2376));
            let problems =
                findings.filter_map(|it| Some(it.to_string().split_once('\n')?.0.to_owned()));
            assert_eq!(problems.collect::<String>().trim(), expected);
        }
    }

    #[test]
    fn a_single_host_has_no_paths() {
        let all = healthy(1);
        assert!(all[0].findings(&all, 1450, 2376).is_empty());
    }

    #[test]
    fn probes_are_bounded_and_skip_ports_in_use() {
        let mut all = healthy(100);
        all[51].observed.udp_in_use = true;
        let request = all[50].request(&all, 1000);
        assert_eq!(request.send_to.len(), 31);
        assert_eq!(request.sizes, [68, 576, 1000, 1050]);
    }
}
