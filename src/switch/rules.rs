//! Which frames go where. Two lists of rules for the kernel's classifier, one for frames that come from the node's bridge
//! (the *leg*), one for those that come from peers. The first rule that fits decides.
//!
//! A plain bridge would not do: engines without userland proxy have a bridge return each frame to where it came from, and one
//! broadcast would then circle between two nodes for ever.
//!
//! | frame | from the leg | from peers |
//! | --- | --- | --- |
//! | for the switch itself | stays | stays |
//! | that asks for a service's address | stays | – |
//! | of a container of this node | to the peers | stays |
//! | of another container | stays | to the leg |
//! | of a node that is down or has left | – | stays |
//!
//! *Stays* means that the switch's own network stack gets it. It forwards nothing but connections to services, which come from the
//! switch itself from there on. For all else that is the end of the frame.
//!
//! **Invariant**: what comes from peers and goes to the leg has a source that the other list keeps back. So no frame travels
//! twice, whatever the configurations of the nodes are.

use std::net::Ipv4Addr;

use crate::{Configuration, Peer, Subnet};

/// A hardware address. The switch has one on each side.
pub type Mac = [u8; 6];

/// A rule: what has to fit, and what is done then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The kind of packet.
    pub protocol: Protocol,
    /// All of these must fit.
    pub keys: Vec<Key>,
    /// What is done.
    pub action: Action,
}

/// The kind of packet that a rule is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// IPv4
    Ip,
    /// ARP for IPv4
    Arp,
}

/// Four bytes of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Key {
    /// Where they begin, counted from the packet's header. What is before it has negative offsets.
    pub offset: i32,
    /// Their value.
    pub value: u32,
    /// The bits that count.
    pub mask: u32,
}

/// What is done with a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The switch's own network stack gets it, and nobody else.
    Stay,
    /// The other side gets it.
    Cross,
    /// Both get it.
    Both,
}

/// Where the source address is in an IPv4 header.
const IP_SOURCE: i32 = 12;
/// Where the sender's address is in an ARP packet.
const ARP_SENDER: i32 = 14;
/// Where the address is that an ARP packet asks for.
const ARP_TARGET: i32 = 24;
/// Where the destination's hardware address is.
const ETHERNET_DESTINATION: i32 = -14;
/// Where the source address of the host is that sent a frame: Ethernet, VXLAN, UDP and IPv4 headers are before the packet,
/// and the kernel keeps them there.
const OUTER_SOURCE: i32 = -(14 + 8 + 8 + 20) + IP_SOURCE;

/// The rules for frames that come from the node's bridge.
#[must_use]
pub fn from_leg(configuration: &Configuration, own: Mac) -> Vec<Rule> {
    let mut rules = for_the_switch(own);
    // Every switch answers for the addresses of services, and a client's own one is to be the only one that hears it.
    let services = configuration.service_block.iter();
    rules.extend(
        services.map(|block| rule(Protocol::Arp, within(ARP_TARGET, *block), Action::Stay)),
    );
    for (source, is_here) in sources(configuration) {
        let (ip, arp) = match is_here {
            true => (Action::Cross, Action::Both),
            false => (Action::Stay, Action::Stay),
        };
        rules.extend(of_source(source, ip, arp));
    }
    rules
}

/// The rules for frames that come from peers.
#[must_use]
pub fn from_peers(configuration: &Configuration, own: Mac) -> Vec<Rule> {
    let mut rules = for_the_switch(own);
    let down = configuration.peers.iter().filter(|peer| peer.down);
    rules.extend(down.flat_map(of_peer));
    let former = configuration.former.iter();
    rules.extend(former.flat_map(|block| of_source(*block, Action::Stay, Action::Stay)));
    for (source, is_here) in sources(configuration) {
        let (ip, arp) = match is_here {
            true => (Action::Stay, Action::Stay),
            false => (Action::Cross, Action::Both),
        };
        rules.extend(of_source(source, ip, arp));
    }
    rules.push(rule(Protocol::Ip, vec![], Action::Cross));
    // Both: the switch has to learn which hardware address its peers have.
    rules.push(rule(Protocol::Arp, vec![], Action::Both));
    rules
}

/// The addresses that need a rule, and whether their containers are on this node. Exceptions come first.
fn sources(configuration: &Configuration) -> impl Iterator<Item = (Subnet, bool)> {
    let one = |is_here| move |address: &Ipv4Addr| (Subnet::of_one(*address), is_here);
    let departed = configuration.departed.iter().map(one(false));
    let guests = configuration.guests.iter().map(one(true));
    departed.chain(guests).chain([(configuration.block, true)])
}

fn for_the_switch(own: Mac) -> Vec<Rule> {
    let keys = keys(ETHERNET_DESTINATION, &own, &[0xff; 6]);
    let both = [Protocol::Ip, Protocol::Arp];
    let both = both.map(|protocol| rule(protocol, keys.clone(), Action::Stay));
    both.into()
}

fn of_source(source: Subnet, ip: Action, arp: Action) -> [Rule; 2] {
    [
        rule(Protocol::Ip, within(IP_SOURCE, source), ip),
        rule(Protocol::Arp, within(ARP_SENDER, source), arp),
    ]
}

/// The keys for an address of a block.
fn within(offset: i32, block: Subnet) -> Vec<Key> {
    keys(offset, &block.first().octets(), &block.mask().to_be_bytes())
}

/// Keeps back all that a lost node sends: by its host's address, for it may have single addresses that another node has by
/// now, and by its block, for its host may have several addresses.
fn of_peer(peer: &Peer) -> impl Iterator<Item = Rule> {
    let outer = keys(OUTER_SOURCE, &peer.address.octets(), &[0xff; 4]);
    let by_host = [Protocol::Ip, Protocol::Arp];
    let by_host = by_host.map(|protocol| rule(protocol, outer.clone(), Action::Stay));
    let by_block = of_source(peer.block, Action::Stay, Action::Stay);
    by_host.into_iter().chain(by_block)
}

const fn rule(protocol: Protocol, keys: Vec<Key>, action: Action) -> Rule {
    Rule {
        protocol,
        keys,
        action,
    }
}

/// The keys for bytes at any offset. The kernel compares words that begin at a multiple of four.
fn keys(offset: i32, value: &[u8], mask: &[u8]) -> Vec<Key> {
    let begin = offset.div_euclid(4) * 4;
    let lead = usize::try_from(offset - begin).unwrap_or_default();
    let words = |bytes: &[u8]| {
        let mut padded = vec![0; lead];
        padded.extend_from_slice(bytes);
        padded.resize(padded.len().next_multiple_of(4), 0);
        let words = padded.chunks_exact(4);
        let words = words.map(|word| word.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte)));
        words.collect::<Vec<_>>()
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
    use crate::{Device, Mode};

    const OWN: Mac = [2, 0x42, 10, 99, 1, 254];
    const OTHER: Mac = [2, 0x42, 10, 99, 1, 7];
    const ALL: Mac = [0xff; 6];
    /// Number of bytes before the packet's header in a frame of these tests.
    const BEFORE: usize = 52;

    /// Node 1 of three. Node 3 is down, node 4 has left, 10.99.2.9 lives here and 10.99.1.9 on node 2.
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
                mode: Mode::Host,
            },
            peers: vec![peer(2, false), peer(3, true)],
            former: vec!["10.99.4.0/24".parse().expect("a block")],
            guests: vec![Ipv4Addr::new(10, 99, 2, 9)],
            departed: vec![Ipv4Addr::new(10, 99, 1, 9)],
            members: vec![],
            own_servers: vec![],
            with_way_out: None,
            service_block: Some("10.99.0.0/24".parse().expect("a block")),
            virtual_addresses: vec![],
            resolution: None,
        }
    }

    /// What happens to a frame of `source` that `host` has sent.
    fn fate(rules: &[Rule], protocol: Protocol, to: Mac, source: &str, host: u8) -> Option<Action> {
        let source: Ipv4Addr = source.parse().expect("an address");
        let mut frame = [0; BEFORE + 40];
        let mut put = |offset: i32, bytes: &[u8]| {
            let at = usize::try_from(offset + 52).expect("within the frame");
            frame[at..at + bytes.len()].copy_from_slice(bytes);
        };
        put(OUTER_SOURCE, &[192, 0, 2, host]);
        put(ETHERNET_DESTINATION, &to);
        let at = match protocol {
            Protocol::Ip => IP_SOURCE,
            Protocol::Arp => ARP_SENDER,
        };
        put(at, &source.octets());
        let fits = |key: &Key| {
            let at = usize::try_from(key.offset + 52).expect("within the frame");
            let word = u32::from_be_bytes(frame[at..at + 4].try_into().expect("four bytes"));
            word & key.mask == key.value
        };
        let mut rules = rules.iter();
        let found = rules.find(|rule| rule.protocol == protocol && rule.keys.iter().all(fits));
        found.map(|rule| rule.action)
    }

    #[test]
    fn only_what_lives_here_goes_out() {
        let rules = from_leg(&configuration(), OWN);
        for (to, source, ip, arp) in [
            (OTHER, "10.99.1.7", Some(Action::Cross), Some(Action::Both)),
            (ALL, "10.99.1.7", Some(Action::Cross), Some(Action::Both)),
            (OWN, "10.99.1.7", Some(Action::Stay), Some(Action::Stay)),
            (ALL, "10.99.2.7", None, None),
            (ALL, "10.99.2.9", Some(Action::Cross), Some(Action::Both)),
            (ALL, "10.99.1.9", Some(Action::Stay), Some(Action::Stay)),
            (ALL, "0.0.0.0", None, None),
        ] {
            assert_eq!(fate(&rules, Protocol::Ip, to, source, 0), ip, "{source}");
            assert_eq!(fate(&rules, Protocol::Arp, to, source, 0), arp, "{source}");
        }
    }

    #[test]
    fn only_the_own_switch_is_asked_for_a_service() {
        let rules = from_leg(&configuration(), OWN);
        let asks_for = |target: Ipv4Addr| {
            let fits = |key: &Key| {
                let address = u32::from(target);
                key.offset == ARP_TARGET && address & key.mask == key.value
            };
            let mut rules = rules.iter().filter(|rule| rule.protocol == Protocol::Arp);
            rules.any(|rule| rule.action == Action::Stay && rule.keys.iter().all(fits))
        };
        assert!(asks_for(Ipv4Addr::new(10, 99, 0, 5)));
        assert!(!asks_for(Ipv4Addr::new(10, 99, 2, 5)));
    }

    #[test]
    fn what_lives_elsewhere_comes_in() {
        let rules = from_peers(&configuration(), OWN);
        for (to, source, host, ip, arp) in [
            (OTHER, "10.99.2.7", 2, Action::Cross, Action::Both),
            (OWN, "10.99.2.7", 2, Action::Stay, Action::Stay),
            (ALL, "10.99.1.9", 2, Action::Cross, Action::Both),
            (ALL, "10.99.1.7", 2, Action::Stay, Action::Stay),
            (ALL, "10.99.2.9", 2, Action::Stay, Action::Stay),
            // A lost node, by its host, and by its block if it sends from another address.
            (ALL, "10.99.1.9", 3, Action::Stay, Action::Stay),
            (ALL, "10.99.3.7", 4, Action::Stay, Action::Stay),
            // A node that has left the cluster.
            (ALL, "10.99.4.7", 4, Action::Stay, Action::Stay),
            (ALL, "10.99.5.7", 5, Action::Cross, Action::Both),
        ] {
            assert_eq!(
                fate(&rules, Protocol::Ip, to, source, host),
                Some(ip),
                "{source}"
            );
            assert_eq!(
                fate(&rules, Protocol::Arp, to, source, host),
                Some(arp),
                "{source}"
            );
        }
    }

    #[test]
    fn no_frame_travels_twice() {
        let configuration = configuration();
        let (leg, peers) = (
            from_leg(&configuration, OWN),
            from_peers(&configuration, OWN),
        );
        let crosses = |fate: Option<Action>| !matches!(fate, None | Some(Action::Stay));
        for source in (0..4).flat_map(|node| (0..=255).map(move |host| (node, host))) {
            let source = format!("10.99.{}.{}", source.0, source.1);
            for protocol in [Protocol::Ip, Protocol::Arp] {
                let comes_in = crosses(fate(&peers, protocol, ALL, &source, 2));
                let goes_out = crosses(fate(&leg, protocol, ALL, &source, 2));
                assert!(!(comes_in && goes_out), "{source}");
            }
        }
    }
}
