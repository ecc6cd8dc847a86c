//! Probes the peer switches through the overlay and replies to their probes.
//!
//! A switch sends at most about 20 probes per second in total, and keeps the last ten for each peer.
//!
//! **Invariant**: a reply is never larger than its probe, and is only sent to peers that are not down.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use crate::configuration::{Condition, Path};
use crate::path_monitor::{PathMonitor, is_large};
use crate::{Configuration, Subnet, owners};

/// The UDP port for probes inside the overlay: the echo port, which no VXLAN socket in the container would use.
const PORT: u16 = 7;
const PROBE: &[u8; 8] = b"probe\0\0\x01";
const REPLY: &[u8; 8] = b"reply\0\0\x01";
/// Precedes a [table of owners](owners).
const OWNERS: &[u8; 8] = b"owners\0\x01";
/// The size of the largest such packet that is sent. It has room for a block of 254 addresses.
const MAX_OWNERS: usize = 1100;
const MAGIC_LEN: usize = 8;
/// The size of a small probe: the magic and a sequence number.
const SMALL: usize = MAGIC_LEN + 8;
/// The size of the IPv4 and UDP headers.
const HEADERS: usize = 28;
/// The probe rate, summed over all peers.
const PROBES_PER_SECOND: usize = 20;
/// The number of packets that are read before other work is done.
const BATCH: usize = 64;

/// Measures the paths to all peers.
#[derive(Debug)]
pub struct Prober {
    socket: UdpSocket,
    /// Keyed by the address of the peer's switch.
    peers: BTreeMap<Ipv4Addr, Peer>,
    largest: usize,
    /// The packet with this switch's table of owners.
    owners: Vec<u8>,
    due: Duration,
}

#[derive(Debug)]
struct Peer {
    name: String,
    block: Subnet,
    monitor: PathMonitor,
    reported: Condition,
    /// Its latest table of owners.
    owners: Vec<u8>,
}

impl Prober {
    /// Binds the socket to the switch's address.
    pub fn open(own: Ipv4Addr) -> io::Result<Self> {
        let socket = UdpSocket::bind((own, PORT))?;
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket,
            peers: BTreeMap::new(),
            largest: SMALL,
            owners: Vec::new(),
            due: Duration::ZERO,
        })
    }

    /// Updates the set of peers, keeping the history of those that remain.
    pub fn configure(&mut self, configuration: &Configuration) {
        let mtu = usize::try_from(configuration.device.mtu).unwrap_or(SMALL);
        self.largest = mtu.saturating_sub(HEADERS).max(SMALL);
        let mut previous = std::mem::take(&mut self.peers);
        for peer in configuration.peers.iter().filter(|peer| !peer.down) {
            let address = peer.block.switch();
            let known = previous
                .remove(&address)
                .filter(|one| one.name == peer.name);
            let new = || Peer {
                name: peer.name.clone(),
                block: peer.block,
                monitor: PathMonitor::default(),
                reported: Condition::Unknown,
                owners: Vec::new(),
            };
            self.peers.insert(address, known.unwrap_or_else(new));
        }
        let owners = [&OWNERS[..], &owners::encode(configuration)].concat();
        let has_changed = owners.get(SMALL..) != self.owners.get(SMALL..);
        self.owners = owners;
        // An address that has become free may be reused before the next probe.
        if has_changed {
            self.send_owners();
        }
    }

    fn send_owners(&self) {
        for address in self
            .peers
            .keys()
            .filter(|_| self.owners.len() <= MAX_OWNERS)
        {
            // The next one follows with the probes.
            drop(self.socket.send_to(&self.owners, (*address, PORT)));
        }
    }

    /// Returns the addresses that have changed hands, according to the peers' tables.
    #[must_use]
    pub fn outdated(&self, configuration: &Configuration) -> Vec<Ipv4Addr> {
        let mut all = Vec::new();
        for peer in self.peers.values() {
            all.append(&mut owners::outdated(
                configuration,
                peer.block,
                &peer.owners,
            ));
        }
        all
    }

    /// Returns the probe interval for one peer. All switches have the same number of peers, and so the same interval.
    fn interval(&self) -> Duration {
        let seconds = self.peers.len().div_ceil(PROBES_PER_SECOND).max(1);
        Duration::from_secs(u64::try_from(seconds).unwrap_or(1))
    }

    /// Returns when the next probes are due.
    #[must_use]
    pub const fn due(&self) -> Duration {
        self.due
    }

    /// Sends a probe to each peer if one is due.
    pub fn send(&mut self, now: Duration) {
        if now < self.due {
            return;
        }
        self.due = now + self.interval();
        self.send_owners();
        let mut packet = vec![0; self.largest];
        packet[..MAGIC_LEN].copy_from_slice(PROBE);
        for (address, peer) in &mut self.peers {
            let sequence = peer.monitor.send(now);
            packet[MAGIC_LEN..SMALL].copy_from_slice(&sequence.to_be_bytes());
            let length = if is_large(sequence) {
                self.largest
            } else {
                SMALL
            };
            // A probe that cannot be sent counts as lost.
            drop(self.socket.send_to(&packet[..length], (*address, PORT)));
        }
    }

    /// Handles the pending packets. Returns true if a peer's table of owners has changed.
    pub fn receive(&mut self, now: Duration) -> bool {
        let mut has_changed = false;
        let mut packet = [0; MAX_OWNERS];
        for _ in 0..BATCH {
            match self.socket.recv_from(&mut packet) {
                Ok((length, SocketAddr::V4(from))) if length >= SMALL => {
                    has_changed |= self.handle(&mut packet[..length], *from.ip(), now);
                }
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                // Possibly an ICMP port unreachable error from a peer.
                Err(_) => {}
            }
        }
        has_changed
    }

    fn handle(&mut self, packet: &mut [u8], from: Ipv4Addr, now: Duration) -> bool {
        let Some(peer) = self.peers.get_mut(&from) else {
            return false;
        };
        if let Some(table) = packet.strip_prefix(OWNERS) {
            let has_changed = table != peer.owners;
            table.clone_into(&mut peer.owners);
            return has_changed;
        }
        let packet = &mut packet[..SMALL];
        let (magic, sequence) = packet.split_at_mut(MAGIC_LEN);
        if magic == PROBE {
            peer.monitor.receive_probe(now);
            magic.copy_from_slice(REPLY);
            // The peer will probe again.
            drop(self.socket.send_to(packet, (from, PORT)));
        } else if magic == REPLY
            && let Ok(sequence) = <[u8; 8]>::try_from(&*sequence)
        {
            peer.monitor.receive(u64::from_be_bytes(sequence), now);
        }
        false
    }

    /// Returns the blocks of the peers that were last reported as silent.
    #[must_use]
    pub fn silent_blocks(&self) -> Vec<Subnet> {
        let silent = self
            .peers
            .values()
            .filter(|peer| peer.reported == Condition::Silent);
        silent.map(|peer| peer.block).collect()
    }

    /// Returns the paths to all peers.
    #[must_use]
    pub fn paths(&self, now: Duration) -> Vec<Path> {
        let interval = self.interval();
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let paths = self.peers.values().map(|peer| {
            let stats = peer.monitor.stats(now);
            Path {
                peer: peer.name.clone(),
                condition: stats.condition,
                loss_percent: stats.loss_percent,
                round_trip_micros: stats.round_trip.map(micros),
                hears: peer.monitor.receives_probes(now, interval),
                silent_millis: peer
                    .monitor
                    .silence(now)
                    .map(|silence| micros(silence) / 1000),
            }
        });
        paths.collect()
    }

    /// Records the condition of each path. Returns true if one has changed since the last call.
    pub fn note_conditions(&mut self, now: Duration) -> bool {
        let mut has_changed = false;
        for peer in self.peers.values_mut() {
            let condition = peer.monitor.stats(now).condition;
            has_changed |= std::mem::replace(&mut peer.reported, condition) != condition;
        }
        has_changed
    }
}

impl AsFd for Prober {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
