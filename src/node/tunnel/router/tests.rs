//! Whole routers on the [`Testbed`]. All times are simulated.

use std::mem::take;

use flotilla_protocol::tunnel::LinkState;

use super::*;
use crate::admission::WITHOUT_COOKIE;
use crate::packet::{get16, tcp};
use crate::segmentation::Offload;
use crate::testbed::{Testbed, UDP, endpoint, ip_packet, tcp_packet};

const SECOND: Duration = Duration::from_secs(1);
const MARKER: &[u8] = b"confidential-payload";

impl Testbed {
    fn connected(hosts: u8, behind_nat: &[u8]) -> Self {
        let mut testbed = Self::new(hosts);
        testbed.behind_nat.extend(behind_nat);
        testbed.advance(5 * SECOND);
        testbed
    }

    /// Sends a packet, and returns what the host `to` delivers.
    fn send(&mut self, from: u8, to: u8, packet: &[u8]) -> Vec<Vec<u8>> {
        self.host(to).output.delivered.clear();
        self.forward(from, &[&[0; Offload::LENGTH], packet].concat());
        take(&mut self.host(to).output.delivered)
    }

    fn passes(&mut self, from: u8, to: u8) -> bool {
        let packet = ip_packet(from, to, UDP, MARKER);
        self.send(from, to, &packet) == [packet]
    }

    fn passes_both_ways(&mut self, a: u8, b: u8) -> bool {
        self.passes(a, b) && self.passes(b, a)
    }

    fn link(&mut self, from: u8, to: u8) -> Link {
        let now = self.now;
        self.host(from).router.links(now)[&to.to_string()].clone()
    }

    fn restart(&mut self, number: u8) {
        let host = self.host(number);
        host.router = Router::new(&Configuration::default(), &host.keys);
        self.configure(number, |_| {});
    }

    fn cut(&mut self, a: u8, b: u8) {
        self.cuts.extend([(a, b), (b, a)]);
    }
}

#[test]
fn all_hosts_reach_each_other_and_the_wire_shows_no_payload() {
    for behind_nat in [&[][..], &[2], &[1, 2]] {
        let mut testbed = Testbed::connected(3, behind_nat);
        for (a, b) in [(0, 1), (0, 2), (1, 2)] {
            assert!(
                testbed.passes_both_ways(a, b),
                "{a} and {b}, NAT at {behind_nat:?}"
            );
        }
        let relay = (behind_nat.len() == 2).then(|| "0".to_owned());
        assert_eq!(testbed.link(1, 2).relay, relay);
        let mut windows = testbed
            .capture
            .iter()
            .flat_map(|it| it.windows(MARKER.len()));
        assert!(!windows.any(|it| it == MARKER));
    }
}

#[test]
fn a_cut_is_bypassed_through_a_third_host_until_it_heals() {
    let mut testbed = Testbed::connected(3, &[]);
    testbed.cut(0, 1);
    testbed.advance(4 * SECOND);
    assert!(testbed.passes_both_ways(0, 1));
    testbed.cuts.clear();
    testbed.advance(4 * SECOND);
    assert_eq!(
        (testbed.link(0, 1).relay, testbed.link(1, 0).relay),
        (None, None)
    );
}

#[test]
fn packets_pass_a_second_after_a_restart_or_a_cut() {
    for behind_nat in [&[][..], &[0], &[1]] {
        let mut testbed = Testbed::connected(2, behind_nat);
        testbed.restart(0);
        testbed.advance(SECOND);
        assert!(
            testbed.passes_both_ways(0, 1),
            "after a restart, NAT at {behind_nat:?}"
        );
        testbed.cut(0, 1);
        testbed.advance(20 * SECOND);
        assert!(!testbed.passes(0, 1));
        testbed.cuts.clear();
        testbed.advance(SECOND);
        assert!(
            testbed.passes_both_ways(0, 1),
            "after a cut, NAT at {behind_nat:?}"
        );
    }
}

#[test]
fn a_peer_sends_only_from_its_addresses_and_into_its_networks() {
    let mut testbed = Testbed::connected(3, &[]);
    // Host 1 ignores its own policy.
    let sends = |testbed: &mut Testbed, source, destination| {
        let now = testbed.now;
        let host = testbed.host(1);
        let packet = ip_packet(source, destination, UDP, MARKER);
        host.router
            .send_packet(NodeId::of("0"), packet[..].into(), now, &mut host.output);
        testbed.settle();
        !take(&mut testbed.host(0).output.delivered).is_empty()
    };
    assert!(sends(&mut testbed, 1, 0));
    for (source, destination) in [(2, 0), (0, 0), (9, 0), (1, 2)] {
        assert!(
            !sends(&mut testbed, source, destination),
            "{source} to {destination}"
        );
    }
    testbed.configure(0, |it| {
        it.networks[0].owners.retain(|(_, node)| node != "1")
    });
    assert!(!sends(&mut testbed, 1, 0));
}

#[test]
fn a_removed_peer_loses_its_session_and_gets_no_new_one() {
    let mut testbed = Testbed::connected(3, &[]);
    testbed.configure(0, |it| it.peers.retain(|name, _| name != "1"));
    for _ in 0..2 {
        assert!(!testbed.passes(1, 0) && !testbed.passes(0, 1));
        testbed.advance(5 * SECOND);
    }
    assert!(testbed.passes_both_ways(0, 2));
}

#[test]
fn replayed_datagrams_deliver_nothing_and_move_no_route() {
    let mut testbed = Testbed::connected(2, &[]);
    assert!(testbed.passes(1, 0));
    for datagram in take(&mut testbed.capture) {
        testbed.receive(0, endpoint(9), &datagram);
    }
    testbed.settle();
    assert!(testbed.host(0).output.delivered.is_empty());
    assert_eq!(testbed.link(0, 1).endpoint, endpoint(1).into());
    assert!(testbed.passes_both_ways(0, 1));
}

#[test]
fn a_peer_connects_while_others_send_many_handshakes() {
    let mut testbed = Testbed::new(2);
    testbed.cut(0, 1);
    testbed.advance(TICK);
    // The second datagram is the handshake of host 1. Behind NAT, only that host can start one.
    let handshake = testbed.capture[1].clone();
    testbed.cuts.clear();
    testbed.behind_nat.insert(1);
    for _ in 0..20 {
        for _ in 0..2 * WITHOUT_COOKIE {
            testbed.receive(0, endpoint(9), &handshake);
        }
        testbed.advance(TICK);
    }
    const COOKIE_REPLY: u8 = 3;
    assert!(testbed.capture.iter().any(|it| it[0] == COOKIE_REPLY));
    assert!(testbed.passes_both_ways(0, 1));
}

#[test]
fn simultaneous_key_rotations_lose_no_packet() {
    for pause in [Duration::ZERO, SECOND] {
        let mut testbed = Testbed::connected(2, &[]);
        let old = testbed.host(0).keys.current.public;
        // Each host announces its next key, and then switches to it. Its peer learns of each step later.
        for (number, is_accepted) in [(0, false), (1, false), (0, true), (1, true)] {
            let keys = &mut testbed.host(number).keys;
            let step = Configuration {
                expired_key: Some(keys.current.public),
                accepted_key: keys.public().next.filter(|_| is_accepted),
                ..Configuration::default()
            };
            *keys = keys.rotated(&step, [100 + number; 32]).unwrap();
            for host in [number, 1 - number] {
                testbed.configure(host, |_| {});
                testbed.advance(pause + TICK);
                assert!(
                    testbed.passes_both_ways(0, 1),
                    "{number} {is_accepted} {host}"
                );
            }
        }
        assert_ne!(testbed.host(0).keys.current.public, old);
    }
}

#[test]
fn tcp_is_clamped_and_cut_to_the_path_mtu() {
    let mut testbed = Testbed::connected(2, &[]);
    for (wire, expected) in [(1500, 1440), (1280, 1220), (1450, 1390)] {
        testbed.mtu = wire;
        testbed.advance(15 * SECOND);
        assert_eq!(testbed.link(0, 1).mtu, Some(expected.into()));
        let syn = tcp_packet(0, 1, tcp::SYN, &[1, 1, 1, 1, 2, 4, 0xff, 0xff], &[]);
        assert_eq!(get16(&testbed.send(0, 1, &syn)[0], 46), expected - 40);
        let pieces = testbed.send(0, 1, &tcp_packet(0, 1, tcp::ACK, &[], &[0; 1400]));
        assert_eq!(pieces.iter().map(|it| it.len() - 40).sum::<usize>(), 1400);
    }
}

#[test]
fn the_link_state_shows_why_handshakes_fail() {
    let state = |prepare: fn(&mut Testbed)| {
        let mut testbed = Testbed::new(2);
        prepare(&mut testbed);
        testbed.advance(5 * SECOND);
        testbed.link(0, 1).state
    };
    assert_eq!(state(|_| {}), LinkState::Established);
    assert_eq!(state(|it| it.cut(0, 1)), LinkState::Silent);
    assert_eq!(state(|it| it.cuts.extend([(0, 1)])), LinkState::OneWay);
    let replace_key = |testbed: &mut Testbed| {
        testbed.host(1).keys = Keyring::new([99; 32]);
        testbed.restart(1);
    };
    assert_eq!(state(replace_key), LinkState::Rejected);
}
