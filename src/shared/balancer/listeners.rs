//! Opens, hands over and closes ports.
//!
//! **Invariant**: a port that was handed over keeps its routing, because its remaining clients still send requests.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, UdpSocket};

use crate::bind::{bind_tcp, bind_udp};
use crate::protocol::{Port, PortId, Protocol};
use crate::routing::Upstream;
use crate::runtime::{Task, spawn_detached};
use crate::{Balancer, lock, tcp, udp};

/// How long UDP flows still deliver replies after their port was handed over.
const LAST_REPLIES: Duration = Duration::from_secs(2);

/// What serves the clients of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Published,
    Relay,
    Health,
}

/// A routed port.
#[derive(Debug)]
pub(crate) struct Listener {
    address: Option<IpAddr>,
    pub(crate) upstream: Arc<Upstream>,
    /// The socket and the task that reads from it, while the port is open.
    open: Option<(Bound, Task)>,
}

#[derive(Debug)]
enum Bound {
    Tcp(Arc<TcpListener>),
    Udp(Arc<udp::Port>),
}

impl Balancer {
    /// Sets the routing of a port. Closes it if its address has changed.
    pub async fn route(&self, port: &Port) {
        let upstream = self
            .register(port.id, port.address, Purpose::Published)
            .await;
        self.set_routing(port, &upstream);
    }

    /// Opens a routed port unless it is open. `inherited` must be bound to it.
    pub fn open(&self, port: PortId, inherited: Option<OwnedFd>) -> io::Result<()> {
        let mut listeners = lock(&self.listeners);
        let Some(listener) = listeners.get_mut(&port).filter(|it| it.open.is_none()) else {
            return Ok(());
        };
        let upstream = Arc::clone(&listener.upstream);
        listener.open = Some(match port.protocol {
            Protocol::Tcp => {
                let socket = Arc::new(match inherited {
                    Some(socket) => TcpListener::from_std(socket.into())?,
                    None => bind_tcp(listener.address, port.number)?,
                });
                upstream.is_released.send_replace(false);
                let task = Task::spawn(tcp::serve(port, Arc::clone(&socket), upstream));
                (Bound::Tcp(socket), task)
            }
            Protocol::Udp => {
                let socket = match inherited {
                    Some(socket) => UdpSocket::from_std(socket.into())?,
                    None => bind_udp(listener.address, port.number)?,
                };
                let socket = udp::Port::new(socket, Arc::clone(&upstream.backends))?;
                let flows = Arc::clone(&self.shared.flows);
                let task = Task::spawn(udp::serve(port, Arc::clone(&socket), flows));
                (Bound::Udp(socket), task)
            }
        });
        tracing::debug!(%port, "listening on a published port");
        Ok(())
    }

    /// Returns the routed ports.
    pub fn ports(&self) -> Vec<PortId> {
        lock(&self.listeners).keys().copied().collect()
    }

    /// Returns true if this process listens on the port.
    pub fn is_open(&self, port: PortId) -> bool {
        lock(&self.listeners)
            .get(&port)
            .is_some_and(|it| it.open.is_some())
    }

    /// Returns a copy of an open port's socket, for another process.
    pub fn socket(&self, port: PortId) -> Option<io::Result<OwnedFd>> {
        Some(match &lock(&self.listeners).get(&port)?.open.as_ref()?.0 {
            Bound::Tcp(socket) => socket.as_fd().try_clone_to_owned(),
            Bound::Udp(socket) => socket.as_fd().try_clone_to_owned(),
        })
    }

    /// Stops listening because another process has taken over. HTTP clients are asked to reconnect.
    pub async fn release(&self, port: PortId) {
        let open = lock(&self.listeners).get_mut(&port).and_then(|listener| {
            listener.upstream.is_released.send_replace(true);
            listener.open.take()
        });
        let Some((socket, task)) = open else { return };
        task.stop().await;
        if let Bound::Udp(flows) = socket {
            spawn_detached(tracing::Span::none(), async move {
                tokio::time::sleep(LAST_REPLIES).await;
                drop(flows);
            });
        }
    }

    /// Removes a port and waits until it is free. Established connections stay open.
    pub async fn close(&self, port: PortId) {
        let Some(listener) = lock(&self.listeners).remove(&port) else {
            return;
        };
        if let Some((_, task)) = listener.open {
            task.stop().await;
        }
        listener.upstream.sites.store(None);
    }

    pub(crate) async fn register(
        &self,
        port: PortId,
        address: Option<IpAddr>,
        purpose: Purpose,
    ) -> Arc<Upstream> {
        let differs =
            |known: &Listener| (known.address, known.upstream.purpose) != (address, purpose);
        if lock(&self.listeners).get(&port).is_some_and(differs) {
            self.close(port).await;
        }
        let mut listeners = lock(&self.listeners);
        let listener = listeners.entry(port).or_insert_with(|| Listener {
            address,
            upstream: Arc::new(Upstream::new(Arc::clone(&self.shared), purpose)),
            open: None,
        });
        Arc::clone(&listener.upstream)
    }
}
