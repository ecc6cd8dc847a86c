//! Forwards UDP queries to upstream servers, each from a socket of its own, so that its source port is random.
//!
//! An engine waits four seconds for each server. If the host's first server is down, the switch's engine responds just after the
//! client's engine has given up. Such a late response is kept briefly for the client's retry.
//!
//! **Invariant**: memory use is bounded. When too many queries are pending, the oldest is dropped.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use crate::query::{failure, is_failure, is_response_to};

/// The time limit for a server that is not the last. The third server is reached before the client's engine gives up.
pub const SERVER_TIMEOUT: Duration = Duration::from_millis(1500);
/// The time limit for the last server. That may be the engine, which tries three servers for four seconds each.
pub const LAST_SERVER_TIMEOUT: Duration = Duration::from_secs(13);
/// After this time the client may have stopped waiting for the response.
const LATE: Duration = Duration::from_millis(3500);
/// How long a late response is kept.
const LATE_RESPONSE_TTL: Duration = Duration::from_secs(5);
/// Stays well below the usual limit of 1,024 open files.
const MAX_PENDING: usize = 512;
const MAX_LATE: usize = 64;

/// A query and its sender.
#[derive(Debug, Clone)]
pub struct Request {
    /// The packet.
    pub query: Vec<u8>,
    /// Where the response goes.
    pub client: SocketAddr,
}

/// The queries that are waiting for upstream servers.
#[derive(Debug)]
pub struct Forwarder {
    /// The socket on which clients sent their queries.
    responses: UdpSocket,
    pending: VecDeque<Pending>,
    late: VecDeque<Late>,
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct Pending {
    request: Request,
    received: Duration,
    socket: UdpSocket,
    deadline: Duration,
    next_servers: VecDeque<SocketAddr>,
}

#[derive(Debug)]
struct Late {
    request: Request,
    response: Vec<u8>,
    expires: Duration,
}

impl Request {
    /// Returns true if both are the same query of the same container, apart from the ID.
    fn repeats(&self, other: &Self) -> bool {
        self.client.ip() == other.client.ip() && self.query.get(2..) == other.query.get(2..)
    }

    /// Sends a response with this query's ID. If that fails, the client retries.
    fn respond(&self, socket: &UdpSocket, response: &[u8]) {
        if let (Some(id), Some(rest)) = (self.query.get(..2), response.get(2..)) {
            drop(socket.send_to(&[id, rest].concat(), self.client));
        }
    }
}

impl Forwarder {
    /// Creates a forwarder that sends responses from this socket.
    #[must_use]
    pub fn new(responses: UdpSocket) -> Self {
        Self {
            responses,
            pending: VecDeque::new(),
            late: VecDeque::new(),
            buffer: vec![0; u16::MAX.into()],
        }
    }

    /// Returns the sockets on which upstream responses arrive.
    pub fn sockets(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.pending.iter().map(|pending| pending.socket.as_fd())
    }

    /// Returns the earliest deadline of a pending query.
    #[must_use]
    pub fn due(&self) -> Option<Duration> {
        self.pending.iter().map(|pending| pending.deadline).min()
    }

    /// Sends a query to the first of these servers.
    pub fn forward(&mut self, request: Request, servers: Vec<SocketAddr>, now: Duration) {
        self.late.retain(|late| now < late.expires);
        match self.late.iter().find(|it| request.repeats(&it.request)) {
            Some(late) => request.respond(&self.responses, &late.response),
            None => self.try_next(request, servers.into(), now, now),
        }
    }

    /// Relays responses, and fails over to the next server on errors. `readable` has an entry for each of
    /// [`Self::sockets`].
    pub fn receive(&mut self, readable: &[bool], now: Duration) {
        let mut ended = Vec::new();
        for index in (0..self.pending.len()).rev() {
            let pending = &self.pending[index];
            let outcome = match readable.get(index) {
                Some(true) => pending.read(&mut self.buffer),
                Some(false) | None => Ok(None),
            };
            if now >= pending.deadline || !matches!(outcome, Ok(None)) {
                let response = outcome.ok().flatten();
                ended.extend(self.pending.remove(index).map(|it| (it, response)));
            }
        }
        for (pending, response) in ended {
            match response.filter(|response| !is_failure(response)) {
                Some(response) => self.deliver(pending, response, now),
                None => self.try_next(pending.request, pending.next_servers, pending.received, now),
            }
        }
    }

    fn deliver(&mut self, pending: Pending, response: Vec<u8>, now: Duration) {
        let request = pending.request;
        request.respond(&self.responses, &response);
        if now.saturating_sub(pending.received) < LATE {
            return;
        }
        self.pending.retain(|retry| {
            let is_retry = retry.request.repeats(&request);
            if is_retry {
                retry.request.respond(&self.responses, &response);
            }
            !is_retry
        });
        if self.late.len() >= MAX_LATE {
            self.late.pop_front();
        }
        self.late.push_back(Late {
            request,
            response,
            expires: now + LATE_RESPONSE_TTL,
        });
    }

    /// Sends the query to the first server that can be reached. Responds with SERVFAIL if none is left.
    fn try_next(
        &mut self,
        request: Request,
        mut next_servers: VecDeque<SocketAddr>,
        received: Duration,
        now: Duration,
    ) {
        while let Some(server) = next_servers.pop_front() {
            let Ok(socket) = send(&request.query, server) else {
                continue;
            };
            if self.pending.len() >= MAX_PENDING {
                self.pending.pop_front();
            }
            let timeout = match next_servers.is_empty() {
                true => LAST_SERVER_TIMEOUT,
                false => SERVER_TIMEOUT,
            };
            return self.pending.push_back(Pending {
                request,
                received,
                socket,
                deadline: now + timeout,
                next_servers,
            });
        }
        if let Some(response) = failure(&request.query) {
            request.respond(&self.responses, &response);
        }
    }
}

impl Pending {
    /// Returns the server's response, if it has arrived. An error means that the server is unreachable.
    fn read(&self, buffer: &mut [u8]) -> io::Result<Option<Vec<u8>>> {
        match self.socket.recv(buffer) {
            Ok(length) => {
                let packet = &buffer[..length];
                Ok(is_response_to(&self.request.query, packet).then(|| packet.to_vec()))
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn send(query: &[u8], server: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_nonblocking(true)?;
    socket.connect(server)?;
    socket.send(query)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use simple_dns::{RCODE, TYPE};

    use super::*;
    use crate::query::Query;
    use crate::query::tests::query;

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn socket() -> UdpSocket {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket
    }

    fn request(client: &UdpSocket, id: u8) -> Request {
        let mut query = query("example.com", TYPE::A, None);
        query[1] = id;
        let client = client.local_addr().unwrap();
        Request { query, client }
    }

    fn addresses(servers: &[UdpSocket]) -> Vec<SocketAddr> {
        servers.iter().map(|it| it.local_addr().unwrap()).collect()
    }

    /// Responds to the server's oldest query and polls the forwarder.
    fn respond(server: &UdpSocket, code: RCODE, forwarder: &mut Forwarder, now: Duration) {
        let mut packet = [0; 512];
        let (length, sender) = server.recv_from(&mut packet).unwrap();
        let response = Query::parse(&packet[..length]).unwrap().empty(code);
        server.send_to(&response.unwrap(), sender).unwrap();
        let sockets = forwarder.sockets();
        let mut sources: Vec<_> = sockets
            .map(|socket| PollFd::from_borrowed_fd(socket, PollFlags::IN))
            .collect();
        poll(&mut sources, Timespec::try_from(TIMEOUT).ok().as_ref()).unwrap();
        let readable: Vec<_> = sources.iter().map(|it| !it.revents().is_empty()).collect();
        forwarder.receive(&readable, now);
    }

    /// Returns the low ID byte and the code of the next response.
    fn response(client: &UdpSocket) -> (u8, RCODE) {
        let mut packet = [0; 512];
        client.recv(&mut packet).unwrap();
        (packet[1], u16::from(packet[3] & 0x0f).into())
    }

    #[test]
    fn silent_and_refusing_servers_are_skipped() {
        let client = socket();
        let mut forwarder = Forwarder::new(socket());
        let servers = [socket(), socket(), socket()];
        for (last, expected) in [
            (RCODE::NameError, RCODE::NameError),
            (RCODE::Refused, RCODE::ServerFailure),
        ] {
            forwarder.forward(request(&client, 1), addresses(&servers), Duration::ZERO);
            assert_eq!(forwarder.due(), Some(SERVER_TIMEOUT));
            forwarder.receive(&[], SERVER_TIMEOUT);
            respond(&servers[1], RCODE::Refused, &mut forwarder, SERVER_TIMEOUT);
            respond(&servers[2], last, &mut forwarder, SERVER_TIMEOUT);
            assert_eq!(response(&client), (1, expected));
            assert_eq!(forwarder.due(), None);
        }
    }

    #[test]
    fn a_late_response_serves_retries_for_a_short_time() {
        let client = socket();
        let mut forwarder = Forwarder::new(socket());
        let server = [socket()];
        forwarder.forward(request(&client, 1), addresses(&server), Duration::ZERO);
        forwarder.forward(request(&client, 2), addresses(&server), LATE);
        respond(&server[0], RCODE::NoError, &mut forwarder, LATE);
        forwarder.forward(request(&client, 3), addresses(&server), LATE);
        for id in 1..=3 {
            assert_eq!(response(&client), (id, RCODE::NoError));
        }
        assert_eq!(forwarder.sockets().count(), 0);
        forwarder.forward(
            request(&client, 4),
            addresses(&server),
            LATE + LATE_RESPONSE_TTL,
        );
        assert_eq!(forwarder.sockets().count(), 1);
    }

    #[test]
    fn pending_queries_are_bounded() {
        let client = socket();
        let mut forwarder = Forwarder::new(socket());
        let server = [socket()];
        for _ in 0..MAX_PENDING + 10 {
            forwarder.forward(request(&client, 1), addresses(&server), Duration::ZERO);
        }
        assert_eq!(forwarder.sockets().count(), MAX_PENDING);
    }
}
