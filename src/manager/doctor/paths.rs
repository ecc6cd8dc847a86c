//! Chooses the paths between hosts to probe, and evaluates the results.
//!
//! **Invariant**: a path is reported for its destination, and only if the probes at both ends have worked.

use std::net::{Ipv4Addr, SocketAddrV4};

use flotilla_protocol::port_check::{Request, Response};

use crate::ports::{self, Port};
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
#[derive(Debug, Clone)]
pub(crate) struct Peer {
    /// Its position in the list of engines.
    pub(crate) number: usize,
    pub(crate) address: Ipv4Addr,
    /// A port that a container publishes there, if this machine reaches it. `None` with encryption, which needs no such port.
    pub(crate) published: Option<u16>,
    pub(crate) observed: Response,
}

impl Peer {
    /// Returns one round of probes of these ports, for an overlay with this MTU.
    pub(crate) fn request(&self, all: &[Self], ports: &[Port], mtu: u16) -> Request {
        let needed = mtu.saturating_add(OVERHEAD);
        let smaller = SIZES.into_iter().filter(|size| *size < needed);
        let mut request = Request {
            sizes: smaller.chain([needed]).collect(),
            ..Request::default()
        };
        for to in self.neighbours(all) {
            let at = |port| SocketAddrV4::new(to.address, port);
            let udp = ports::numbers(ports, true).into_iter();
            let udp = udp.filter(|port| !to.observed.udp_in_use.contains(port));
            request.send_to.extend(udp.map(at));
            let tcp = ports::numbers(ports, false).into_iter().chain(to.published);
            let tcp = tcp
                .map(at)
                .filter(|it| !self.observed.connected.contains(it));
            request.connect_to.extend(tcp);
        }
        request
    }

    /// Evaluates the paths to this host.
    pub(crate) fn findings(&self, all: &[Self], ports: &[Port], mtu: u16) -> Vec<Finding> {
        if self.neighbours(all).next().is_none() {
            return Vec::new();
        }
        let mut findings: Vec<_> = ports.iter().map(|port| self.port(all, *port)).collect();
        findings.extend(self.published.map(|port| self.task_ports(all, port)));
        findings.extend(self.mtu(all, mtu));
        findings
    }

    fn port(&self, all: &[Self], port: Port) -> Finding {
        let name = format!("{} {}", port.protocol().to_uppercase(), port.number);
        let finding = |state: &str| Finding::new(port.check, format!("{name} is {state}"));
        if port.is_udp && self.observed.udp_in_use.contains(&port.number) {
            return finding("in use, so it was not checked").warning(
                "if an overlay network uses it, run `flotilla network check`; otherwise stop the program that `ss -ulpn` shows",
            );
        }
        let Some(sources) = self.blocked(all, port) else {
            return finding("open");
        };
        let blocked = finding(&format!("blocked from {sources}"));
        port.problem(blocked, &allow(port, &sources))
    }

    /// Lists the neighbours that do not reach a port of this host, if there are any.
    fn blocked(&self, all: &[Self], port: Port) -> Option<String> {
        self.sources(all, |from| match port.is_udp {
            true => self.observed.largest(port.number, from.number).is_none(),
            false => !from.has_connected(self, port.number),
        })
    }

    fn task_ports(&self, all: &[Self], port: u16) -> Finding {
        let Some(sources) = self.sources(all, |from| !from.has_connected(self, port)) else {
            return Finding::new("task ports", "reachable from the other hosts");
        };
        let text = format!("a container on TCP port {port} is not reachable from {sources}");
        Finding::new("task ports", text).warning(
            "if you will publish services, let the nodes reach the ports that Docker assigns on this host, usually 32768-60999",
        )
    }

    /// Returns `None` with encryption, since the tunnel adapts to the path.
    fn mtu(&self, all: &[Self], mtu: u16) -> Option<Finding> {
        let needed = mtu.saturating_add(OVERHEAD);
        let largest = |from: &Self| self.observed.largest(ports::OVERLAY.number, from.number);
        let passing = self.neighbours(all).filter_map(largest).min()?;
        let is_low = |from: &Self| largest(from).is_some_and(|size| size < needed);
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

    fn has_connected(&self, to: &Self, port: u16) -> bool {
        let address = SocketAddrV4::new(to.address, port);
        self.observed.connected.contains(&address)
    }

    /// Lists the addresses of the affected neighbours, if there are any.
    pub(crate) fn sources(
        &self,
        all: &[Self],
        is_affected: impl Fn(&Self) -> bool,
    ) -> Option<String> {
        let affected = self.neighbours(all).filter(|it| is_affected(it));
        let addresses: Vec<_> = affected.map(|it| it.address.to_string()).collect();
        (!addresses.is_empty()).then(|| addresses.join(","))
    }

    pub(crate) fn neighbours<'a>(&self, all: &'a [Self]) -> impl Iterator<Item = &'a Self> {
        all.iter()
            .filter(|it| (1..=NEIGHBOURS).contains(&it.number.abs_diff(self.number)))
    }
}

fn allow(port: Port, sources: &str) -> String {
    let protocol = port.protocol();
    let number = port.number;
    format!(
        "allow it in each firewall on the way (see docs/start/hosts.md); on this host: `iptables -I INPUT -p {protocol} --dport {number} -s {sources} -j ACCEPT`"
    )
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const PUBLISHED: u16 = 32768;

    fn ports(is_encrypted: bool) -> [Port; 4] {
        ports::all(is_encrypted, 2376, 4795)
    }

    pub(crate) fn healthy(count: u8) -> Vec<Peer> {
        let address = |number| Ipv4Addr::new(192, 0, 2, number);
        let sizes = || (0..count).map(|from| (from.into(), 1500)).collect();
        let tcp = |number| {
            let all = [2376, 4794, 4795, 4796, PUBLISHED];
            all.map(|port| SocketAddrV4::new(address(number), port))
        };
        let peer = |number: u8| Peer {
            number: number.into(),
            address: address(number),
            published: Some(PUBLISHED),
            observed: Response {
                received: [(4793, sizes()), (4794, sizes())].into(),
                connected: (0..count).flat_map(tcp).collect(),
                ..Response::default()
            },
        };
        (0..count).map(peer).collect()
    }

    /// Returns the first lines of the warnings and failures.
    pub(crate) fn problems(findings: impl Iterator<Item = Finding>) -> String {
        let lines = findings.filter_map(|it| Some(it.to_string().split_once('\n')?.0.to_owned()));
        lines.collect::<String>().trim().to_owned()
    }

    type Fault = fn(&mut Response);

    fn block(it: &mut Response, port: u16) {
        let address = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 1), port);
        it.connected.remove(&address);
    }

    #[test]
    fn encryption_needs_its_own_ports_and_no_others() {
        let cases: [(Fault, &str); 4] = [
            (|_| {}, ""),
            (
                |it| drop(it.received.remove(&4794)),
                "FAIL overlay port: UDP 4794 is blocked from 192.0.2.1,192.0.2.2",
            ),
            (
                |it| block(it, 4794),
                "FAIL relay port: TCP 4794 is blocked from 192.0.2.0",
            ),
            (
                |it| it.received.entry(4794).or_default().extend([(1, 576)]),
                "",
            ),
        ];
        for (fault, expected) in cases {
            let mut all = healthy(3);
            for peer in &mut all {
                peer.published = None;
                peer.observed.received.remove(&4793);
                block(&mut peer.observed, 4795);
            }
            fault(&mut all[0].observed);
            let findings = || {
                all.iter()
                    .flat_map(|it| it.findings(&all, &ports(true), 1450))
            };
            assert_eq!(problems(findings()), expected);
            for finding in findings() {
                let names_opt_out = finding.to_string().contains("encryption=off");
                assert_eq!(names_opt_out, finding.is_failure(), "{finding}");
            }
        }
    }

    #[test]
    fn each_fault_without_encryption_is_reported_once() {
        fn overlay(it: &mut Response) -> &mut std::collections::BTreeMap<usize, u16> {
            it.received.entry(4793).or_default()
        }
        let cases: [(Fault, u16, &str); 10] = [
            (|_| {}, 1450, ""),
            (
                |it| overlay(it).clear(),
                1450,
                "FAIL overlay port: UDP 4793 is blocked from 192.0.2.1,192.0.2.2",
            ),
            (
                |it| overlay(it).retain(|from, _| *from != 2),
                1450,
                "FAIL overlay port: UDP 4793 is blocked from 192.0.2.2",
            ),
            (
                |it| overlay(it).extend([(1, 1400)]),
                1450,
                "FAIL MTU: packets of 1500 bytes from 192.0.2.1 are lost; 1400 bytes arrive",
            ),
            (|it| overlay(it).extend([(1, 1400)]), 1350, ""),
            (
                |it| {
                    it.received.remove(&4794);
                    block(it, 4794);
                },
                1450,
                "",
            ),
            (
                |it| block(it, 2376),
                1450,
                "WARN manager port: TCP 2376 is blocked from 192.0.2.0",
            ),
            (
                |it| block(it, 4796),
                1450,
                "WARN volume copy port: TCP 4796 is blocked from 192.0.2.0",
            ),
            (
                |it| block(it, PUBLISHED),
                1450,
                "WARN task ports: a container on TCP port 32768 is not reachable from 192.0.2.0",
            ),
            (
                |it| {
                    it.udp_in_use.insert(4793);
                    overlay(it).clear();
                },
                1450,
                "WARN overlay port: UDP 4793 is in use, so it was not checked",
            ),
        ];
        for (fault, mtu, expected) in cases {
            let mut all = healthy(3);
            fault(&mut all[0].observed);
            let findings = all
                .iter()
                .flat_map(|it| it.findings(&all, &ports(false), mtu));
            assert_eq!(problems(findings), expected);
        }
    }

    #[test]
    fn a_single_host_has_no_paths() {
        let all = healthy(1);
        assert!(all[0].findings(&all, &ports(true), 1450).is_empty());
    }

    #[test]
    fn probes_are_bounded_and_skip_ports_in_use() {
        let mut all = healthy(100);
        all[51].observed.udp_in_use.insert(4793);
        let request = all[50].request(&all, &ports(false), 1000);
        assert_eq!(request.send_to.len(), 32 - 1);
        assert_eq!(request.sizes, [68, 576, 1000, 1050]);
    }
}
