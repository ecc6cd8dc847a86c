//! DNS over TCP, which clients use after a truncated response. Each connection has a thread.
//!
//! **Invariant**: memory use is bounded. A connection over the limit is closed.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, PoisonError};
use std::thread;
use std::time::Duration;

use crate::dns::{self, Decision};
use crate::forwarder::{LAST_SERVER_TIMEOUT, SERVER_TIMEOUT};
use crate::query::{Transport, failure, is_failure};
use crate::resolver::{HOLD_TIMEOUT, Shared};

/// Stays below the process limit of the switch's container.
const MAX_CONNECTIONS: usize = 48;
/// The time limit for each read from a client and each write to it.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
const STACK: usize = 128 * 1024;

/// Accepts connections.
#[derive(Debug)]
pub struct Server {
    listener: TcpListener,
    shared: Arc<Shared>,
    /// Each connection holds a clone.
    connections: Arc<()>,
    /// The number of connections so far. An engine opens one for each query, so this rotates the answers.
    accepted: usize,
}

impl Server {
    /// Creates a server on this listener.
    pub fn new(listener: TcpListener, shared: Arc<Shared>) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self {
            listener,
            shared,
            connections: Arc::default(),
            accepted: 0,
        })
    }

    /// Accepts all pending connections.
    pub fn accept(&mut self) {
        while let Ok((connection, client)) = self.listener.accept() {
            let IpAddr::V4(client) = client.ip() else {
                continue;
            };
            if Arc::strong_count(&self.connections) > MAX_CONNECTIONS {
                continue;
            }
            self.accepted = self.accepted.wrapping_add(1);
            let permit = Arc::clone(&self.connections);
            let rotation = self.accepted;
            let shared = Arc::clone(&self.shared);
            let work = move || {
                // After an error, the client sees the connection end.
                drop(serve(&shared, connection, client, rotation));
                drop(permit);
            };
            drop(thread::Builder::new().stack_size(STACK).spawn(work));
        }
    }
}

impl AsFd for Server {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}

/// Responds to the queries of one connection until it ends.
fn serve(
    shared: &Shared,
    mut connection: TcpStream,
    client: Ipv4Addr,
    mut rotation: usize,
) -> io::Result<()> {
    connection.set_nonblocking(false)?;
    connection.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    connection.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    loop {
        let query = read(&mut connection)?;
        let response = match decide(shared, &query, client, &mut rotation) {
            Decision::Reply(response) => Some(response),
            Decision::Forward(servers) => forward(&query, &servers).or_else(|| failure(&query)),
            Decision::Wait | Decision::Ignore => None,
        };
        let Some(response) = response else {
            return Ok(());
        };
        write(&mut connection, &response)?;
    }
}

/// Decides how to handle a query, first waiting for the configuration that lists its sender if necessary.
fn decide(shared: &Shared, query: &[u8], client: Ipv4Addr, rotation: &mut usize) -> Decision {
    let names = shared.names();
    match dns::decide(&names, query, client, Transport::Tcp, rotation) {
        Decision::Wait => {}
        decided => return decided,
    }
    let listed = &shared.replaced;
    let waited = listed.wait_timeout_while(names, HOLD_TIMEOUT, |names| names.expects(client));
    let (mut names, outcome) = waited.unwrap_or_else(PoisonError::into_inner);
    if outcome.timed_out() {
        names.stop_expecting(client);
    }
    dns::decide(&names, query, client, Transport::Tcp, rotation)
}

/// Tries the servers in order and returns the first response that is not a failure.
fn forward(query: &[u8], servers: &[SocketAddr]) -> Option<Vec<u8>> {
    servers.iter().zip(1..).find_map(|(server, number)| {
        let timeout = match number == servers.len() {
            true => LAST_SERVER_TIMEOUT,
            false => SERVER_TIMEOUT,
        };
        let response = exchange(query, server, timeout).ok();
        response.filter(|response| !is_failure(response))
    })
}

fn exchange(query: &[u8], server: &SocketAddr, timeout: Duration) -> io::Result<Vec<u8>> {
    let mut upstream = TcpStream::connect_timeout(server, timeout)?;
    upstream.set_read_timeout(Some(timeout))?;
    upstream.set_write_timeout(Some(timeout))?;
    write(&mut upstream, query)?;
    read(&mut upstream)
}

/// Reads a length-prefixed packet.
fn read(connection: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 2];
    connection.read_exact(&mut length)?;
    let mut packet = vec![0; usize::from(u16::from_be_bytes(length))];
    connection.read_exact(&mut packet)?;
    Ok(packet)
}

fn write(connection: &mut TcpStream, packet: &[u8]) -> io::Result<()> {
    let length = u16::try_from(packet.len()).map_err(|_| io::ErrorKind::InvalidData)?;
    connection.write_all(&[&length.to_be_bytes(), packet].concat())
}
