//! Routers on a simulated network with NAT, cuts and a limited MTU. Cryptography is real; sockets and time are not.
//!
//! Host `n` has the address `192.0.2.n`, and owns `10.1.n.0/24` in the network `10.1.0.0/16`.

use std::collections::{BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use flotilla_protocol::Subnet;
use flotilla_protocol::tunnel::{Configuration, Network, PORT, Peer};

use crate::keys::Keyring;
use crate::packet::{Header, ip};
use crate::router::{Router, Sink, TICK};

#[cfg(test)]
pub(crate) const UDP: u8 = 17;
/// The IP and UDP headers of a datagram between hosts.
const OUTER_HEADERS: usize = 28;
/// A NAT's port for traffic to host `n` is this plus `n`, so no other host can use it.
const NAT_PORTS: u16 = 40_000;

pub(crate) struct Testbed {
    pub(crate) hosts: Vec<Host>,
    pub(crate) now: Duration,
    pub(crate) mtu: usize,
    /// The senders and receivers between which nothing passes.
    pub(crate) cuts: BTreeSet<(u8, u8)>,
    pub(crate) behind_nat: BTreeSet<u8>,
    /// All datagrams that were sent.
    pub(crate) capture: Vec<Vec<u8>>,
    /// The senders and receivers for which a NAT has a mapping.
    mappings: BTreeSet<(u8, u8)>,
}

pub(crate) struct Host {
    pub(crate) router: Router,
    pub(crate) keys: Keyring,
    pub(crate) output: Output,
}

#[derive(Default)]
pub(crate) struct Output {
    sent: VecDeque<(SocketAddrV4, Vec<u8>)>,
    pub(crate) delivered: Vec<Vec<u8>>,
}

impl Sink for Output {
    fn send(&mut self, to: SocketAddrV4, datagram: &[u8]) {
        self.sent.push_back((to, datagram.to_vec()));
    }

    fn deliver(&mut self, _: Subnet, _: Header, packet: &[u8]) {
        self.delivered.push(packet.to_vec());
    }
}

impl Testbed {
    /// Returns configured hosts that have sent nothing yet.
    pub(crate) fn new(hosts: u8) -> Self {
        let host = |number| {
            let keys = Keyring::new([number + 1; 32]);
            Host {
                router: Router::new(&Configuration::default(), &keys),
                keys,
                output: Output::default(),
            }
        };
        let mut testbed = Self {
            hosts: (0..hosts).map(host).collect(),
            now: Duration::ZERO,
            mtu: 1500,
            cuts: BTreeSet::new(),
            behind_nat: BTreeSet::new(),
            capture: Vec::new(),
            mappings: BTreeSet::new(),
        };
        (0..hosts).for_each(|host| testbed.configure(host, |_| {}));
        testbed
    }

    pub(crate) fn host(&mut self, number: u8) -> &mut Host {
        &mut self.hosts[usize::from(number)]
    }

    /// Gives a host the current keys of all others, after `edit` has changed that configuration.
    pub(crate) fn configure(&mut self, own: u8, edit: impl FnOnce(&mut Configuration)) {
        let mut configuration = Configuration::default();
        let mut owners = Vec::new();
        for (host, number) in self.hosts.iter().zip(0..) {
            let address = *endpoint(number).ip();
            let keys = host.keys.public();
            configuration
                .peers
                .insert(number.to_string(), Peer { address, keys });
            owners.push((
                format!("10.1.{number}.0/24").parse().expect("a block"),
                number.to_string(),
            ));
        }
        configuration.node = own.to_string();
        configuration.port = PORT;
        configuration.peers.remove(&configuration.node);
        configuration.networks.push(Network {
            subnet: subnet(),
            owners,
            unobserved: BTreeSet::new(),
        });
        edit(&mut configuration);
        let host = self.host(own);
        host.router.configure(&configuration, &host.keys);
    }

    pub(crate) fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += TICK;
            for number in 0..self.hosts.len() {
                let host = &mut self.hosts[number];
                host.router.tick(self.now, &mut host.output);
                self.settle();
            }
        }
    }

    /// Hands a frame from a TUN device to a host.
    #[cfg(test)]
    pub(crate) fn forward(&mut self, from: u8, frame: &[u8]) {
        let now = self.now;
        let host = self.host(from);
        host.router.forward(subnet(), frame, now, &mut host.output);
        self.settle();
    }

    /// Hands a datagram to a host, whatever is cut. Its responses are carried by the next [`Self::settle`].
    pub(crate) fn receive(&mut self, to: u8, from: SocketAddrV4, datagram: &[u8]) {
        let now = self.now;
        let host = self.host(to);
        host.router.receive(from, datagram, now, &mut host.output);
    }

    /// Carries datagrams until none is left.
    pub(crate) fn settle(&mut self) {
        let next = |hosts: &mut [Host]| {
            let mut hosts = hosts.iter_mut().zip(0..);
            hosts.find_map(|(host, number)| Some((number, host.output.sent.pop_front()?)))
        };
        while let Some((from, (address, datagram))) = next(&mut self.hosts) {
            if let Some((to, source)) = self.carry(from, address, datagram.len()) {
                self.receive(to, source, &datagram);
            }
            self.capture.push(datagram);
        }
    }

    /// Returns the receiver of a datagram and the source that it sees, unless the datagram is lost.
    fn carry(
        &mut self,
        from: u8,
        address: SocketAddrV4,
        length: usize,
    ) -> Option<(u8, SocketAddrV4)> {
        let to = address.ip().octets()[3];
        let outside = |own: u8, other: u8| match self.behind_nat.contains(&own) {
            true => SocketAddrV4::new(*endpoint(own).ip(), NAT_PORTS + u16::from(other)),
            false => endpoint(own),
        };
        self.mappings.insert((from, to));
        let passes = usize::from(to) < self.hosts.len()
            && address == outside(to, from)
            && (!self.behind_nat.contains(&to) || self.mappings.contains(&(to, from)))
            && length + OUTER_HEADERS <= self.mtu
            && !self.cuts.contains(&(from, to));
        passes.then(|| (to, outside(from, to)))
    }
}

pub(crate) fn endpoint(host: u8) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, host), PORT)
}

fn subnet() -> Subnet {
    "10.1.0.0/16".parse().expect("a subnet")
}

/// Returns a packet between containers on two hosts.
pub(crate) fn ip_packet(from: u8, to: u8, protocol: u8, payload: &[u8]) -> Vec<u8> {
    let [high, low] = ((ip::HEADER + payload.len()) as u16).to_be_bytes();
    let fields = [0x45, 0, high, low, 0, 0, 0, 0, 64, protocol, 0, 0];
    [&fields[..], &[10, 1, from, 2], &[10, 1, to, 2], payload].concat()
}

/// Returns a TCP segment with the sequence number 0.
#[cfg(test)]
pub(crate) fn tcp_packet(from: u8, to: u8, flags: u8, options: &[u8], payload: &[u8]) -> Vec<u8> {
    use crate::packet::tcp;
    let mut header = [0; tcp::HEADER];
    header[tcp::DATA_OFFSET] = (((tcp::HEADER + options.len()) / 4) << 4) as u8;
    header[tcp::FLAGS] = flags;
    ip_packet(
        from,
        to,
        tcp::PROTOCOL,
        &[&header, options, payload].concat(),
    )
}
