//! A connection between two keepers: TLS with their keys, carrying requests and responses.
//!
//! **Invariant**: the other side of a [`Link`] has proven that it owns [`Link::key`].

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use flotilla_agent::identity::{Identity, peer_key};
use flotilla_keeper_decisions::leases;
use flotilla_protocol::agent::PublicKey;
use flotilla_protocol::keeper::{PORT, Peer};
use rustix::net::sockopt;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, ServerConnection, StreamOwned};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::backup::storage::Operation;
use crate::replica::store::Offer;
use crate::tree::frame;

/// Timeout for a connection and its handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a peer that is alive but slow, such as one that flushes a large copy.
pub(crate) const SLOW_TIMEOUT: Duration = Duration::from_secs(900);
/// Timeout for a peer whose host has gone silent.
const DEAD_TIMEOUT: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const BUFFER_BYTES: usize = 64 << 10;

/// A request. Keepers of different versions exchange these, so variants are only appended.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Renews leases. The response has a boolean for each.
    Leases(Vec<leases::Request>),
    /// Begins to send a generation of volumes.
    Generation(Vec<Offer>),
    /// Never sent. A variant is encoded as its position.
    Reserved,
    /// Uses the repository in this directory of the other node.
    StorageIn(String, Operation),
}

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// An encrypted connection.
pub(crate) struct Link {
    stream: BufReader<Box<dyn Stream>>,
    pub(crate) socket: TcpStream,
    pub(crate) key: PublicKey,
    /// The number of bytes written.
    pub(crate) sent: u64,
}

impl Link {
    pub(crate) fn connect(identity: &Identity, peer: &Peer) -> io::Result<Self> {
        let unreachable = |error: io::Error| {
            let Peer { name, address, .. } = peer;
            let why = format!("cannot reach node {name} at {address}, TCP port {PORT}: {error}");
            io::Error::new(io::ErrorKind::NotConnected, why)
        };
        Self::dial(identity, peer).map_err(unreachable)
    }

    fn dial(identity: &Identity, peer: &Peer) -> io::Result<Self> {
        let mut addresses: Vec<_> = (&*peer.address, PORT).to_socket_addrs()?.collect();
        addresses.sort_by_key(|it| it.is_ipv6());
        let address = addresses.first().ok_or(io::ErrorKind::NotFound)?;
        let mut socket = configured(TcpStream::connect_timeout(address, CONNECT_TIMEOUT)?)?;
        let name = ServerName::from(address.ip());
        let tls = ClientConnection::new(Arc::clone(&identity.client), name);
        let mut tls = tls.map_err(io::Error::other)?;
        while tls.is_handshaking() {
            tls.complete_io(&mut socket)?;
        }
        match peer_key(&tls)? == peer.key {
            true => Self::new(peer.key, socket.try_clone()?, StreamOwned::new(tls, socket)),
            false => Err(io::Error::other("its keeper has an unexpected key")),
        }
    }

    /// Accepts any key. The caller decides what it may do.
    pub(crate) fn accept(identity: &Identity, socket: TcpStream) -> io::Result<Self> {
        let mut socket = configured(socket)?;
        let tls = ServerConnection::new(Arc::clone(&identity.server));
        let mut tls = tls.map_err(io::Error::other)?;
        while tls.is_handshaking() {
            tls.complete_io(&mut socket)?;
        }
        Self::new(
            peer_key(&tls)?,
            socket.try_clone()?,
            StreamOwned::new(tls, socket),
        )
    }

    fn new(key: PublicKey, socket: TcpStream, stream: impl Stream + 'static) -> io::Result<Self> {
        let link = Self {
            stream: BufReader::with_capacity(BUFFER_BYTES, Box::new(stream)),
            socket,
            key,
            sent: 0,
        };
        link.set_timeout(SLOW_TIMEOUT)?;
        Ok(link)
    }

    pub(crate) fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(Some(timeout))?;
        self.socket.set_write_timeout(Some(timeout))
    }

    pub(crate) fn send(&mut self, value: &impl Serialize) -> io::Result<()> {
        frame::write(self, value)?;
        self.flush()
    }

    /// Sends a successful response.
    pub(crate) fn respond(&mut self, value: &impl Serialize) -> io::Result<()> {
        self.send(&Ok::<_, String>(value))
    }

    /// Sends an error as the response. The other side gets it as text.
    pub(crate) fn refuse(&mut self, error: &impl ToString) -> io::Result<()> {
        self.send(&Err::<(), _>(error.to_string()))
    }

    /// Reads a response. The inner error is the other side's.
    pub(crate) fn response<T: DeserializeOwned>(&mut self) -> io::Result<Result<T, String>> {
        frame::read(self)
    }

    /// Returns a writer for many small values.
    pub(crate) fn buffered(&mut self) -> BufWriter<&mut Self> {
        BufWriter::with_capacity(BUFFER_BYTES, self)
    }
}

impl Read for Link {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer)
    }
}

impl Write for Link {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.stream.get_mut().write(bytes)?;
        self.sent += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.get_mut().flush()
    }
}

fn configured(socket: TcpStream) -> io::Result<TcpStream> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    socket.set_write_timeout(Some(CONNECT_TIMEOUT))?;
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_user_timeout(&socket, DEAD_TIMEOUT.as_millis() as u32)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_keep_their_positions() {
        let list = Operation::List(String::new());
        for (request, position) in [
            (Request::Leases(Vec::new()), 0),
            (Request::Generation(Vec::new()), 1),
            (Request::StorageIn(String::new(), list), 3),
        ] {
            assert_eq!(postcard::to_vec(&request).unwrap()[0], position);
        }
    }
}
