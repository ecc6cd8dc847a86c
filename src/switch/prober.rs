//! Sends probes to the switches of the peers, through the network itself, and replies to theirs. Any traffic also keeps the
//! way open on hosts whose firewall lets in only replies.
//!
//! However many peers there are, a switch sends some twenty probes a second. It remembers the last ten for each peer.
//!
//! **Invariant**: a reply is never larger than its probe, and only peers get one. Lost ones are no peers here.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use crate::Configuration;
use crate::configuration::{Condition, Path};
use crate::paths::{Way, is_large};

/// The UDP port of probes, within the network: the one for echoes. No VXLAN device has it, whose socket may be in the container.
const PORT: u16 = 7;
const PROBE: &[u8; 8] = b"probe\0\0\x01";
const REPLY: &[u8; 8] = b"reply\0\0\x01";
const MARK: usize = 8;
/// A mark and a number.
const SMALL: usize = MARK + 8;
/// Bytes of IPv4 and UDP headers.
const HEADERS: usize = 28;
/// Number of probes a second to all peers together.
const A_SECOND: usize = 20;
/// Number of packets that are read before others have their turn.
const AT_ONCE: usize = 64;

/// Measures the ways to all peers.
#[derive(Debug)]
pub struct Prober {
    socket: UdpSocket,
    /// By the address of the peer's switch.
    peers: BTreeMap<Ipv4Addr, Peer>,
    largest: usize,
    due: Duration,
}

#[derive(Debug)]
struct Peer {
    name: String,
    way: Way,
    told: Condition,
}

impl Prober {
    /// Opens the socket at the switch's address.
    pub fn open(own: Ipv4Addr) -> io::Result<Self> {
        let socket = UdpSocket::bind((own, PORT))?;
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket,
            peers: BTreeMap::new(),
            largest: SMALL,
            due: Duration::ZERO,
        })
    }

    /// Follows the list of peers. What is known about those that stay is kept.
    pub fn follow(&mut self, configuration: &Configuration) {
        let mtu = usize::try_from(configuration.device.mtu).unwrap_or(SMALL);
        self.largest = mtu.saturating_sub(HEADERS).max(SMALL);
        let mut before = std::mem::take(&mut self.peers);
        for peer in configuration.peers.iter().filter(|peer| !peer.down) {
            let address = peer.block.switch();
            let known = before.remove(&address).filter(|one| one.name == peer.name);
            let new = || Peer {
                name: peer.name.clone(),
                way: Way::default(),
                told: Condition::Unknown,
            };
            self.peers.insert(address, known.unwrap_or_else(new));
        }
    }

    /// The time between two probes to the same peer. The peers wait as long, since all have the same number of them.
    fn pause(&self) -> Duration {
        let seconds = self.peers.len().div_ceil(A_SECOND).max(1);
        Duration::from_secs(u64::try_from(seconds).unwrap_or(1))
    }

    /// The time of the next probes.
    #[must_use]
    pub const fn due(&self) -> Duration {
        self.due
    }

    /// Sends a probe to each peer if it is time.
    pub fn send(&mut self, now: Duration) {
        if now < self.due {
            return;
        }
        self.due = now + self.pause();
        let mut packet = vec![0; self.largest];
        packet[..MARK].copy_from_slice(PROBE);
        for (address, peer) in &mut self.peers {
            let serial = peer.way.send(now);
            packet[MARK..SMALL].copy_from_slice(&serial.to_be_bytes());
            let length = if is_large(serial) {
                self.largest
            } else {
                SMALL
            };
            // A probe that cannot be sent counts as lost.
            drop(self.socket.send_to(&packet[..length], (*address, PORT)));
        }
    }

    /// Reads what has come.
    pub fn receive(&mut self, now: Duration) {
        let mut packet = [0; SMALL];
        for _ in 0..AT_ONCE {
            match self.socket.recv_from(&mut packet) {
                Ok((length, SocketAddr::V4(from))) if length >= SMALL => {
                    self.take(packet, *from.ip(), now);
                }
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // A peer's host may have said that nobody listens there.
                Err(_) => {}
            }
        }
    }

    fn take(&mut self, mut packet: [u8; SMALL], from: Ipv4Addr, now: Duration) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let (mark, serial) = packet.split_at_mut(MARK);
        if mark == PROBE {
            peer.way.hear(now);
            mark.copy_from_slice(REPLY);
            // The peer will ask again.
            drop(self.socket.send_to(&packet, (from, PORT)));
        } else if mark == REPLY
            && let Ok(serial) = <[u8; 8]>::try_from(&*serial)
        {
            peer.way.receive(u64::from_be_bytes(serial), now);
        }
    }

    /// All ways, or those whose condition has changed since they were told.
    pub fn tell(&mut self, now: Duration, all: bool) -> Vec<Path> {
        let pause = self.pause();
        let mut paths = Vec::new();
        for peer in self.peers.values_mut() {
            let judged = peer.way.judge(now);
            if !all && judged.condition == peer.told {
                continue;
            }
            peer.told = judged.condition;
            let micros = |trip: Duration| u64::try_from(trip.as_micros()).unwrap_or(u64::MAX);
            paths.push(Path {
                peer: peer.name.clone(),
                condition: judged.condition,
                loss_percent: judged.loss_percent,
                round_trip_micros: judged.round_trip.map(micros),
                hears: peer.way.hears(now, pause),
                silent_millis: peer.way.silence(now).map(|silence| micros(silence) / 1000),
            });
        }
        paths
    }
}

impl AsFd for Prober {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
