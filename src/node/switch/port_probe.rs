//! Tests ports and the path MTU between hosts or containers. Unlike [`crate::prober`], it needs no overlay.
//!
//! **Invariant**: it never replies to a packet, and exits by itself if its caller disappears.

use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};

use crate::port_check::{Request, Response, Setup};

const LIFETIME: Duration = Duration::from_secs(300);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a thread that waits for packets takes to close its port.
const RELEASE_DELAY: Duration = Duration::from_millis(100);
/// Spaces the packets, so that they do not overflow a receive buffer.
const PACKET_INTERVAL: Duration = Duration::from_millis(2);
/// The size of the IPv4 and UDP headers.
const HEADERS: usize = 28;

/// Serves requests until standard input ends. `argument` is a [`Setup`].
pub fn run(argument: &str) -> io::Result<()> {
    let setup: Setup = serde_json::from_str(argument)?;
    thread::spawn(|| {
        thread::sleep(LIFETIME);
        std::process::exit(0);
    });
    // The kernel completes handshakes by itself. If the port is taken, its owner accepts the connections.
    let listen = |port: &u16| TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port));
    let _listeners: Vec<_> = setup.tcp_ports.iter().map(listen).collect();
    let probe = Arc::new(Probe::open(setup)?);
    let mut receivers = Vec::new();
    for &port in &probe.setup.udp_ports {
        match UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                probe.observed().udp_in_use.insert(port);
            }
            bound => {
                let socket = bound?;
                let probe = Arc::clone(&probe);
                socket.set_read_timeout(Some(RELEASE_DELAY))?;
                receivers.push(thread::spawn(move || probe.receive(&socket, port)));
            }
        }
    }
    for line in io::stdin().lines() {
        let request: Request = serde_json::from_str(&line?)?;
        probe.execute(&request);
        if request.releases_udp {
            probe.is_released.store(true, Ordering::Relaxed);
            receivers.drain(..).for_each(|it| drop(it.join()));
        }
        let response = serde_json::to_string(&*probe.observed())?;
        io::stdout().write_all((response + "\n").as_bytes())?;
    }
    Ok(())
}

struct Probe {
    setup: Setup,
    /// Sends from an arbitrary port, so that no stateful firewall takes a packet for a reply.
    socket: UdpSocket,
    observed: Mutex<Response>,
    /// Ends the threads that receive UDP packets.
    is_released: AtomicBool,
}

impl Probe {
    fn open(setup: Setup) -> io::Result<Self> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        // Forbids fragmentation, and ignores the cached path MTU, which may predate a fix.
        set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?;
        Ok(Self {
            setup,
            socket,
            observed: Mutex::default(),
            is_released: AtomicBool::new(false),
        })
    }

    fn observed(&self) -> MutexGuard<'_, Response> {
        self.observed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn execute(&self, request: &Request) {
        thread::scope(|scope| {
            for &address in &request.connect_to {
                scope.spawn(move || self.connect(address));
            }
            for &size in &request.sizes {
                let packet = encode(&self.setup, size);
                for &address in &request.send_to {
                    // A packet that cannot be sent counts as lost.
                    drop(self.socket.send_to(&packet, address));
                    thread::sleep(PACKET_INTERVAL);
                }
            }
        });
    }

    fn connect(&self, address: SocketAddrV4) {
        match TcpStream::connect_timeout(&address.into(), CONNECT_TIMEOUT) {
            Ok(_) => drop(self.observed().connected.insert(address)),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                self.observed().refused.insert(address);
            }
            Err(_) => {}
        }
    }

    fn receive(&self, socket: &UdpSocket, port: u16) {
        let mut packet = vec![0; u16::MAX.into()];
        while !self.is_released.load(Ordering::Relaxed) {
            let length = socket.recv(&mut packet).unwrap_or(0);
            if let Some((host, size)) = decode(self.setup.run, &packet[..length]) {
                let mut observed = self.observed();
                let senders = observed.received.entry(port).or_default();
                let largest = senders.entry(host).or_default();
                *largest = size.max(*largest);
            }
        }
    }
}

/// Returns the payload of an IP packet of `size` bytes.
fn encode(setup: &Setup, size: u16) -> Vec<u8> {
    let mut packet = setup.run.to_be_bytes().to_vec();
    packet.extend((setup.host as u64).to_be_bytes());
    packet.resize(usize::from(size).saturating_sub(HEADERS), 0);
    packet
}

/// Returns the sender and the size of a packet, if it belongs to this run.
fn decode(run: u32, packet: &[u8]) -> Option<(usize, u16)> {
    let host = packet.strip_prefix(&run.to_be_bytes())?.first_chunk()?;
    let host = u64::from_be_bytes(*host).try_into().ok()?;
    Some((host, (packet.len() + HEADERS).try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_packets_of_this_run_count() {
        let setup = Setup {
            run: 7,
            host: 300,
            ..Setup::default()
        };
        let packet = encode(&setup, 1500);
        assert_eq!(packet.len(), 1472);
        assert_eq!(decode(7, &packet), Some((300, 1500)));
        assert_eq!(decode(8, &packet), None);
        assert_eq!(decode(7, &packet[..11]), None);
    }
}
