//! Connects to one backend.
//!
//! **Invariant**: a relayed backend is never reached in clear text.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::protocol::{PortId, Protocol, ProxyProtocol};
use crate::relay::{Destination, Relay, Stream};
use crate::round_robin::Backend;
use crate::web::IdlePool;
use crate::{Host, bind};

/// The extra time for a relayed connection, which takes several round trips.
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);

/// A backend with its connection details.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) backend: Backend,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) path: Path,
    /// The PROXY protocol version that it expects.
    pub(crate) proxy_protocol: Option<ProxyProtocol>,
    /// Its idle connections, in HTTP mode.
    pub(crate) idle: Arc<IdlePool>,
    /// Marks the container as in use while a port routes to it or a connection is open.
    pub(crate) _open: Arc<()>,
}

/// How a backend is reached.
#[derive(Debug)]
pub(crate) enum Path {
    /// At its published port.
    Published,
    /// On this host, where its own address may be known.
    Local(Option<SocketAddr>),
    /// Through the relay of this node.
    Relayed(Arc<Relay>, String),
}

/// A connection to a backend.
#[derive(Debug)]
pub(crate) enum Connection {
    Plain(TcpStream),
    Relayed(Stream),
}

impl Target {
    pub(crate) async fn connect(&self, limit: Duration) -> io::Result<Connection> {
        let port = self.backend.port;
        let plain = match &self.path {
            Path::Published => {
                timeout(limit, TcpStream::connect((self.host.address(), port))).await
            }
            Path::Local(direct) => {
                let address = local_address(PortId::tcp(port), *direct);
                timeout(limit, TcpStream::connect(address)).await
            }
            Path::Relayed(relay, node) => {
                let connecting = Box::pin(relay.connect(self.destination(node, Protocol::Tcp)));
                return Ok(Connection::Relayed(
                    timeout(limit + RELAY_TIMEOUT, connecting).await??,
                ));
            }
        };
        Ok(Connection::Plain(plain??))
    }

    pub(crate) fn destination(&self, node: &str, protocol: Protocol) -> Destination {
        Destination {
            node: node.to_owned(),
            container: self.backend.container,
            is_public: self.backend.is_public,
            port: PortId {
                protocol,
                number: self.backend.port,
            },
        }
    }
}

/// Returns the address of a container on this host.
///
/// Its own address is preferred, because the loopback port leads through docker-proxy, which is slow and accepts
/// connections before the container does. But once the engine has released the published port, the container has
/// stopped, and another one may have its address.
pub(crate) fn local_address(published: PortId, direct: Option<SocketAddr>) -> SocketAddr {
    let direct = direct.filter(|_| bind::is_in_use(None, published));
    direct.unwrap_or_else(|| (Ipv4Addr::LOCALHOST, published.number).into())
}
