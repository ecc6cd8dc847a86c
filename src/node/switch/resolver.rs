//! The switch's DNS server. [`dns`] makes the decisions; this module does the I/O.
//!
//! A container can send its first query before the manager has seen it start. Such a query is held until a configuration lists
//! the container, because its networks and name servers are unknown until then.
//!
//! **Invariant**: memory use is bounded. When too many queries are held, the oldest is dropped.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::dns::{self, Decision, PORT};
use crate::forwarder::{Forwarder, Request};
use crate::names::Names;
use crate::query::{EDNS_BYTES, Transport};
use crate::resolver_tcp;

/// How long a query waits for its sender to be listed. An engine gives up on a server after four seconds.
pub const HOLD_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_HELD: usize = 512;
/// The number of packets that are read before other work is done.
const BATCH: usize = 64;

/// The names, shared with the threads of TCP connections.
#[derive(Debug, Default)]
pub struct Shared {
    names: Mutex<Names>,
    /// Notified when the names are replaced.
    pub replaced: Condvar,
}

impl Shared {
    /// Locks the names.
    pub fn names(&self) -> MutexGuard<'_, Names> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Responds to queries over UDP and TCP.
#[derive(Debug)]
pub struct Resolver {
    shared: Arc<Shared>,
    socket: UdpSocket,
    tcp: resolver_tcp::Server,
    forwarder: Forwarder,
    /// Queries of unlisted containers with their deadlines, oldest first.
    held: VecDeque<(Request, Duration)>,
    rotation: usize,
}

impl Resolver {
    /// Binds the sockets to the switch's address.
    pub fn open(own: Ipv4Addr) -> io::Result<Self> {
        let socket = UdpSocket::bind((own, PORT))?;
        Self::with_sockets(socket, TcpListener::bind((own, PORT))?)
    }

    fn with_sockets(socket: UdpSocket, listener: TcpListener) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let shared = Arc::default();
        Ok(Self {
            tcp: resolver_tcp::Server::new(listener, Arc::clone(&shared))?,
            shared,
            forwarder: Forwarder::new(socket.try_clone()?),
            socket,
            held: VecDeque::new(),
            rotation: 0,
        })
    }

    /// Replaces the names, and responds to the held queries of containers that are listed now.
    pub fn configure(&mut self, names: Names, now: Duration) {
        *self.shared.names() = names;
        self.shared.replaced.notify_all();
        for (request, deadline) in std::mem::take(&mut self.held) {
            self.handle(request, deadline, now);
        }
    }

    /// Returns the sockets to poll.
    pub fn sockets(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let own = [self.socket.as_fd(), self.tcp.as_fd()];
        own.into_iter().chain(self.forwarder.sockets())
    }

    /// Returns when [`Self::serve`] must run even if no socket is readable.
    #[must_use]
    pub fn due(&self) -> Duration {
        let held = self.held.front().map(|(_, deadline)| *deadline);
        let deadlines = held.into_iter().chain(self.forwarder.due());
        deadlines.min().unwrap_or(Duration::MAX)
    }

    /// Handles readable sockets and expired deadlines. `readable` has an entry for each of [`Self::sockets`].
    pub fn serve(&mut self, readable: &[bool], now: Duration) {
        let [queries, connections, upstream @ ..] = readable else {
            return;
        };
        self.forwarder.receive(upstream, now);
        let expired = self.held.partition_point(|(_, deadline)| *deadline <= now);
        for (request, deadline) in self.held.drain(..expired).collect::<Vec<_>>() {
            self.handle(request, deadline, now);
        }
        if *queries {
            self.receive(now);
        }
        if *connections {
            self.tcp.accept();
        }
    }

    fn receive(&mut self, now: Duration) {
        let mut packet = [0; EDNS_BYTES as usize];
        for _ in 0..BATCH {
            match self.socket.recv_from(&mut packet) {
                Ok((length, client)) => {
                    let query = packet[..length].to_vec();
                    self.handle(Request { query, client }, now + HOLD_TIMEOUT, now);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => {}
            }
        }
    }

    /// Responds to a query, forwards it, or holds it until `deadline`.
    fn handle(&mut self, request: Request, deadline: Duration, now: Duration) {
        let IpAddr::V4(sender) = request.client.ip() else {
            return;
        };
        let mut names = self.shared.names();
        if now >= deadline {
            names.stop_expecting(sender);
        }
        let rotation = &mut self.rotation;
        let decision = dns::decide(&names, &request.query, sender, Transport::Udp, rotation);
        drop(names);
        match decision {
            // If a response cannot be sent, the client retries.
            Decision::Reply(reply) => drop(self.socket.send_to(&reply, request.client)),
            Decision::Forward(servers) => self.forwarder.forward(request, servers, now),
            Decision::Wait => {
                if self.held.len() >= MAX_HELD {
                    self.held.pop_front();
                }
                self.held.push_back((request, deadline));
            }
            Decision::Ignore => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::event::{PollFd, PollFlags, poll};
    use serde_json::json;
    use simple_dns::{Packet, RCODE, TYPE};

    use super::*;
    use crate::names::tests::{members, names_with};
    use crate::query::tests::query;

    #[test]
    fn a_first_query_waits_for_the_configuration_or_the_deadline() {
        let loopback = (Ipv4Addr::LOCALHOST, 0);
        let socket = UdpSocket::bind(loopback);
        let client = UdpSocket::bind(loopback);
        let socket = socket.unwrap();
        let client = client.unwrap();
        client.connect(socket.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(HOLD_TIMEOUT)).unwrap();
        let mut resolver =
            Resolver::with_sockets(socket, TcpListener::bind(loopback).unwrap()).unwrap();
        let hold = |resolver: &mut Resolver| {
            resolver.configure(names_with("", &json!({"resolution": {}})), Duration::ZERO);
            client.send(&query("api", TYPE::A, None)).unwrap();
            poll(&mut [PollFd::new(&resolver.socket, PollFlags::IN)], None).unwrap();
            resolver.serve(&[true, false], Duration::ZERO);
            assert_eq!(resolver.due(), HOLD_TIMEOUT);
        };
        let response = || {
            let mut packet = [0; 512];
            let length = client.recv(&mut packet).unwrap();
            let response = Packet::parse(&packet[..length]).unwrap();
            (response.rcode(), response.answers.len())
        };

        hold(&mut resolver);
        let listed = json!({"resolution": {
            "clients": [{"address": "127.0.0.1", "networks": ["back"], "upstream": "refuse"}],
            "zones": [{"network": "back", "subnet": "10.98.0.0/16", "members": members("api=10.98.1.2")}],
        }});
        resolver.configure(names_with("", &listed), Duration::ZERO);
        assert_eq!(response(), (RCODE::NoError, 1));

        hold(&mut resolver);
        resolver.serve(&[false, false], HOLD_TIMEOUT);
        assert_eq!(response(), (RCODE::Refused, 0));
        assert_eq!(resolver.due(), Duration::MAX);
    }
}
