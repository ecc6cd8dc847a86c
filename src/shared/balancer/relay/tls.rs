//! Connections that are encrypted with the keys of agents.
//!
//! **Invariant**: the other side of a [`Stream`] has proven that it owns [`Stream::key`].

use std::io;
use std::sync::Arc;

use flotilla_agent::identity::{Identity, peer_key};
use flotilla_protocol::agent::PublicKey;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::socket::{Peer, Socket, Transport};

/// An encrypted connection.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) io: Box<TlsStream<Transport>>,
    pub(crate) socket: Arc<Socket>,
    /// Resolves when `io` is dropped.
    pub(crate) released: oneshot::Receiver<()>,
    /// The other side's key.
    pub(super) key: PublicKey,
}

impl Stream {
    /// Connects to the owner of a key.
    pub(super) async fn connect(
        identity: &Identity,
        address: (&str, u16),
        expected: PublicKey,
    ) -> io::Result<Self> {
        let tcp = TcpStream::connect(address).await?;
        let name = ServerName::from(tcp.peer_addr()?.ip());
        let (socket, transport, released) = Socket::share(tcp, Peer::Client);
        let io = TlsConnector::from(Arc::clone(&identity.client))
            .connect(name, transport)
            .await?;
        let stream = Self::new(io.into(), socket, released)?;
        match stream.key == expected {
            true => Ok(stream),
            false => Err(io::Error::other("the relay has an unexpected key")),
        }
    }

    /// Accepts any key. The caller decides whether to trust it.
    pub(super) async fn accept(identity: &Identity, tcp: TcpStream) -> io::Result<Self> {
        let (socket, transport, released) = Socket::share(tcp, Peer::Client);
        let io = TlsAcceptor::from(Arc::clone(&identity.server))
            .accept(transport)
            .await?;
        Self::new(io.into(), socket, released)
    }

    fn new(
        io: TlsStream<Transport>,
        socket: Arc<Socket>,
        released: oneshot::Receiver<()>,
    ) -> io::Result<Self> {
        Ok(Self {
            key: peer_key(io.get_ref().1)?,
            io: Box::new(io),
            socket,
            released,
        })
    }
}
