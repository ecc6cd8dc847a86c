//! The switch's forwarding rules. There are two lists of tc filters: one for frames from the node's bridge, which
//! arrive on the veth, and one for frames from peers. The first matching rule wins.
//!
//! A plain bridge would not work: engines without the userland proxy enable hairpin mode, so one broadcast would loop
//! between two nodes for ever.
//!
//! | frame | from the veth | from peers |
//! | --- | --- | --- |
//! | addressed to the switch | local | local |
//! | ARP request for a virtual IP | local | – |
//! | sent by a container on this node | to the peers | local |
//! | sent by any other container | local | to the veth |
//! | from the block of a node that is down or has left | – | local |
//!
//! Before these rules, a packet from another host must come from one of the [`senders`]. All others are dropped.
//!
//! *Local* frames go to the switch's own network stack. It forwards only connections to services, after SNAT.
//!
//! **Invariant**: a source that is redirected from peers to the veth is never redirected in the other direction. So
//! frames cannot loop, even if the nodes' configurations disagree.

use std::net::Ipv4Addr;

use crate::{Configuration, Subnet};

/// A MAC address. Each of the switch's two interfaces has one.
pub type Mac = [u8; 6];

/// A match and its action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The EtherType to match.
    pub protocol: Protocol,
    /// All keys must match.
    pub keys: Vec<Key>,
    /// The action for matching frames.
    pub action: Action,
}

/// The EtherType that a rule matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// IPv4
    Ip,
    /// ARP for IPv4
    Arp,
}

/// A match on four bytes of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Key {
    /// The offset from the network header. Earlier headers have negative offsets.
    pub offset: i32,
    /// The expected value.
    pub value: u32,
    /// The bits to compare.
    pub mask: u32,
}

/// The action of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Delivers the frame only to the switch's own network stack.
    Local,
    /// Redirects the frame to the other interface.
    Redirect,
    /// Delivers the frame locally and copies it to the other interface.
    Mirror,
}

/// The offset of the source address in an IPv4 header.
const IP_SOURCE: i32 = 12;
/// The offset of the destination address in an IPv4 header.
const IP_DESTINATION: i32 = 16;
/// The offset of the sender's IP address in an ARP packet.
const ARP_SENDER: i32 = 14;
/// The offset of the target IP address in an ARP packet.
const ARP_TARGET: i32 = 24;
/// The offset of the destination MAC address.
const ETHERNET_DESTINATION: i32 = -14;
/// The offset of the EtherType.
const ETHER_TYPE: i32 = -2;
/// The offset of the sending host's address. After decapsulation, the Ethernet, VXLAN, UDP and outer IPv4 headers still
/// precede the packet in the kernel's buffer.
const OUTER_SOURCE: i32 = -(14 + 8 + 8 + 20) + IP_SOURCE;

impl Rule {
    /// Returns the keys, with that for the EtherType.
    #[must_use]
    pub fn all_keys(&self) -> Vec<Key> {
        let ether_type: u16 = match self.protocol {
            Protocol::Ip => 0x0800,
            Protocol::Arp => 0x0806,
        };
        let mut all = keys(ETHER_TYPE, &ether_type.to_be_bytes(), &[0xff; 2]);
        all.extend(&self.keys);
        all
    }
}

/// Returns a match for each host whose packets are accepted: the peers that are not down.
#[must_use]
pub fn senders(configuration: &Configuration) -> Vec<Vec<Key>> {
    let up = configuration.peers.iter().filter(|peer| !peer.down);
    up.map(|peer| within(OUTER_SOURCE, Subnet::of_one(peer.address)))
        .collect()
}

/// Returns the rules for frames from the node's bridge.
#[must_use]
pub fn from_veth(configuration: &Configuration, own: Mac) -> Vec<Rule> {
    let mut rules = local_delivery(own);
    // Every switch answers ARP for virtual IPs, so a request must reach only the client's local switch.
    let services = configuration.service_block.iter();
    rules.extend(
        services.map(|block| rule(Protocol::Arp, within(ARP_TARGET, *block), Action::Local)),
    );
    for (source, is_local) in sources(configuration) {
        let (ip, arp) = match is_local {
            true => (Action::Redirect, Action::Mirror),
            false => (Action::Local, Action::Local),
        };
        rules.extend(source_rules(source, ip, arp));
    }
    rules
}

/// Returns the rules for frames from peers.
#[must_use]
pub fn from_peers(configuration: &Configuration, own: Mac) -> Vec<Rule> {
    let mut rules = local_delivery(own);
    let down = configuration.peers.iter().filter(|peer| peer.down);
    // Their hosts may have joined again as new nodes.
    let former = down.map(|peer| &peer.block).chain(&configuration.former);
    rules.extend(former.flat_map(|block| source_rules(*block, Action::Local, Action::Local)));
    for (source, is_local) in sources(configuration) {
        let (ip, arp) = match is_local {
            true => (Action::Local, Action::Local),
            false => (Action::Redirect, Action::Mirror),
        };
        rules.extend(source_rules(source, ip, arp));
    }
    rules.push(rule(Protocol::Ip, vec![], Action::Redirect));
    // Mirrored, because the switch itself must learn remote MAC addresses too.
    rules.push(rule(Protocol::Arp, vec![], Action::Mirror));
    rules
}

/// Returns the rules for frames from the bridge of an encrypted network.
///
/// The switch's network stack gets only packets for the subnet, so it cannot route any to the outside. The rest goes
/// straight to the tunnel, which drops what is not for a remote container. That includes the frames that the bridge
/// floods because a static address has left the node, while containers still cache its MAC address.
#[must_use]
pub fn encrypted(subnet: Subnet, own: Mac) -> Vec<Rule> {
    let mut routed = keys(ETHERNET_DESTINATION, &own, &[0xff; 6]);
    routed.extend(within(IP_DESTINATION, subnet));
    vec![
        rule(Protocol::Ip, routed, Action::Local),
        rule(Protocol::Ip, vec![], Action::Redirect),
    ]
}

/// Returns the sources that need a rule, and whether each is on this node. Exceptions come first.
fn sources(configuration: &Configuration) -> impl Iterator<Item = (Subnet, bool)> {
    let one = |is_local| move |address: &Ipv4Addr| (Subnet::of_one(*address), is_local);
    let departed = configuration.departed.iter().map(one(false));
    let guests = configuration.guests.iter().map(one(true));
    departed.chain(guests).chain([(configuration.block, true)])
}

fn local_delivery(own: Mac) -> Vec<Rule> {
    let keys = keys(ETHERNET_DESTINATION, &own, &[0xff; 6]);
    let both = [Protocol::Ip, Protocol::Arp];
    let both = both.map(|protocol| rule(protocol, keys.clone(), Action::Local));
    both.into()
}

fn source_rules(source: Subnet, ip: Action, arp: Action) -> [Rule; 2] {
    [
        rule(Protocol::Ip, within(IP_SOURCE, source), ip),
        rule(Protocol::Arp, within(ARP_SENDER, source), arp),
    ]
}

/// Returns the keys that match an address in `block`.
fn within(offset: i32, block: Subnet) -> Vec<Key> {
    keys(offset, &block.first().octets(), &block.mask().to_be_bytes())
}

const fn rule(protocol: Protocol, keys: Vec<Key>, action: Action) -> Rule {
    Rule {
        protocol,
        keys,
        action,
    }
}

/// Returns the keys that match bytes at any offset. The kernel compares only aligned 32-bit words.
fn keys(offset: i32, value: &[u8], mask: &[u8]) -> Vec<Key> {
    let begin = offset.div_euclid(4) * 4;
    let lead = usize::try_from(offset - begin).unwrap_or_default();
    let words = |bytes: &[u8]| {
        let mut padded = vec![0; lead];
        padded.extend_from_slice(bytes);
        padded.resize(padded.len().next_multiple_of(4), 0);
        let words = padded.as_chunks().0.iter();
        Vec::from_iter(words.copied().map(u32::from_be_bytes))
    };
    let words = words(value).into_iter().zip(words(mask));
    let keys = (begin..).step_by(4).zip(words);
    keys.map(|(offset, (value, mask))| Key {
        offset,
        value,
        mask,
    })
    .filter(|key| key.mask != 0)
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Device, Peer};

    const OWN: Mac = [2, 0x42, 10, 99, 1, 254];
    const OTHER: Mac = [2, 0x42, 10, 99, 1, 7];
    const BROADCAST: Mac = [0xff; 6];
    /// The number of bytes before the network header in a test frame.
    const HEADROOM: usize = 52;

    /// Node 1 of three. Node 3 is down, node 4 has left, 10.99.2.9 is on this node and 10.99.1.9 on node 2.
    fn configuration() -> Configuration {
        let peer = |number: u8, down| Peer {
            name: format!("node{number}"),
            address: Ipv4Addr::new(192, 0, 2, number),
            block: Subnet::around(Ipv4Addr::new(10, 99, number, 0), 24).expect("a block"),
            down,
        };
        Configuration {
            format: 1,
            revision: 1,
            network: "ov".to_owned(),
            block: "10.99.1.0/24".parse().expect("a block"),
            device: Device {
                vni: 99,
                port: 4793,
                mtu: 1450,
            },
            host: None,
            peers: vec![peer(2, false), peer(3, true)],
            former: vec!["10.99.4.0/24".parse().expect("a block")],
            guests: vec![Ipv4Addr::new(10, 99, 2, 9)],
            departed: vec![Ipv4Addr::new(10, 99, 1, 9)],
            members: vec![],
            own_servers: vec![],
            with_egress: None,
            service_block: Some("10.99.0.0/24".parse().expect("a block")),
            encryption: None,
            virtual_addresses: vec![],
            resolution: None,
        }
    }

    /// Returns whether keys match a frame from `source` that `host` sent.
    fn frame(protocol: Protocol, to: Mac, source: &str, host: u8) -> impl Fn(&[Key]) -> bool {
        let source: Ipv4Addr = source.parse().expect("an address");
        let mut frame = [0; HEADROOM + 40];
        let mut put = |offset: i32, bytes: &[u8]| {
            let at = usize::try_from(offset + 52).expect("within the frame");
            frame[at..at + bytes.len()].copy_from_slice(bytes);
        };
        put(OUTER_SOURCE, &[192, 0, 2, host]);
        put(ETHERNET_DESTINATION, &to);
        let (at, ether_type) = match protocol {
            Protocol::Ip => (IP_SOURCE, [8, 0]),
            Protocol::Arp => (ARP_SENDER, [8, 6]),
        };
        put(ETHER_TYPE, &ether_type);
        put(at, &source.octets());
        move |keys| {
            keys.iter().all(|key| {
                let at = usize::try_from(key.offset + 52).expect("within the frame");
                let word = u32::from_be_bytes(frame[at..at + 4].try_into().expect("four bytes"));
                word & key.mask == key.value
            })
        }
    }

    /// Returns the action for such a frame.
    fn verdict(
        rules: &[Rule],
        protocol: Protocol,
        to: Mac,
        source: &str,
        host: u8,
    ) -> Option<Action> {
        let is_match = frame(protocol, to, source, host);
        let found = rules.iter().find(|rule| is_match(&rule.all_keys()));
        found.map(|rule| rule.action)
    }

    #[test]
    fn only_peers_that_are_up_may_send() {
        let senders = senders(&configuration());
        // This node, a peer, one that is down, one that has left, and a host that never was a node.
        for (host, expected) in [(1, false), (2, true), (3, false), (4, false), (5, false)] {
            let is_match = frame(Protocol::Ip, OWN, "10.99.2.7", host);
            assert_eq!(
                senders.iter().any(|keys| is_match(keys)),
                expected,
                "{host}"
            );
        }
    }

    #[test]
    fn only_local_sources_are_sent_to_peers() {
        let rules = from_veth(&configuration(), OWN);
        for (to, source, ip, arp) in [
            (
                OTHER,
                "10.99.1.7",
                Some(Action::Redirect),
                Some(Action::Mirror),
            ),
            (
                BROADCAST,
                "10.99.1.7",
                Some(Action::Redirect),
                Some(Action::Mirror),
            ),
            (OWN, "10.99.1.7", Some(Action::Local), Some(Action::Local)),
            (BROADCAST, "10.99.2.7", None, None),
            (
                BROADCAST,
                "10.99.2.9",
                Some(Action::Redirect),
                Some(Action::Mirror),
            ),
            (
                BROADCAST,
                "10.99.1.9",
                Some(Action::Local),
                Some(Action::Local),
            ),
            (BROADCAST, "0.0.0.0", None, None),
        ] {
            assert_eq!(verdict(&rules, Protocol::Ip, to, source, 0), ip, "{source}");
            assert_eq!(
                verdict(&rules, Protocol::Arp, to, source, 0),
                arp,
                "{source}"
            );
        }
    }

    #[test]
    fn arp_for_a_virtual_ip_stays_local() {
        let rules = from_veth(&configuration(), OWN);
        let stays_local = |target: Ipv4Addr| {
            let is_match = |key: &Key| {
                let address = u32::from(target);
                key.offset == ARP_TARGET && address & key.mask == key.value
            };
            let mut rules = rules.iter().filter(|rule| rule.protocol == Protocol::Arp);
            rules.any(|rule| rule.action == Action::Local && rule.keys.iter().all(is_match))
        };
        assert!(stays_local(Ipv4Addr::new(10, 99, 0, 5)));
        assert!(!stays_local(Ipv4Addr::new(10, 99, 2, 5)));
    }

    #[test]
    fn remote_sources_are_sent_to_the_bridge() {
        let rules = from_peers(&configuration(), OWN);
        for (to, source, host, ip, arp) in [
            (OTHER, "10.99.2.7", 2, Action::Redirect, Action::Mirror),
            (OWN, "10.99.2.7", 2, Action::Local, Action::Local),
            (BROADCAST, "10.99.1.9", 2, Action::Redirect, Action::Mirror),
            (BROADCAST, "10.99.1.7", 2, Action::Local, Action::Local),
            (BROADCAST, "10.99.2.9", 2, Action::Local, Action::Local),
            // The blocks of a node that is down, and of one that has left the cluster.
            (BROADCAST, "10.99.3.7", 2, Action::Local, Action::Local),
            (BROADCAST, "10.99.4.7", 2, Action::Local, Action::Local),
            // A static address outside all blocks.
            (BROADCAST, "10.99.5.7", 2, Action::Redirect, Action::Mirror),
        ] {
            assert_eq!(
                verdict(&rules, Protocol::Ip, to, source, host),
                Some(ip),
                "{source}"
            );
            assert_eq!(
                verdict(&rules, Protocol::Arp, to, source, host),
                Some(arp),
                "{source}"
            );
        }
    }

    #[test]
    fn frames_cannot_loop() {
        let configuration = configuration();
        let veth = from_veth(&configuration, OWN);
        let peers = from_peers(&configuration, OWN);
        let is_forwarded = |verdict: Option<Action>| !matches!(verdict, None | Some(Action::Local));
        for source in (0..4).flat_map(|node| (0..=255).map(move |host| (node, host))) {
            let source = format!("10.99.{}.{}", source.0, source.1);
            for protocol in [Protocol::Ip, Protocol::Arp] {
                let inbound = is_forwarded(verdict(&peers, protocol, BROADCAST, &source, 2));
                let outbound = is_forwarded(verdict(&veth, protocol, BROADCAST, &source, 2));
                assert!(!(inbound && outbound), "{source}");
            }
        }
    }
}
