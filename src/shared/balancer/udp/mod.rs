//! UDP: sends each client's datagrams to one container, and the replies back. Such a flow ends when both sides are
//! silent for a while, and moves to another container when its own has stopped.
//!
//! **Invariant**: the number of flows is limited, and a new client is always served: older flows are dropped for it.

mod channel;
mod eviction;
mod socket;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use tokio::net::UdpSocket;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use self::channel::Channel;
use self::eviction::Usage;
use self::socket::{Peer, PortSocket};
use crate::backends::Backends;
use crate::lock;
use crate::protocol::{PortId, Protocol};
use crate::runtime::{self, spawn_detached};
use crate::target::{Path, Target, local_address};

pub(super) use self::channel::{connect, receive, send};

/// Maximum number of flows of all ports together. Each takes one of the machine's roughly 28,000 ephemeral ports.
pub(super) const MAX_FLOWS: usize = 16_384;
/// Flows that a port may have even if other ports have used up the shared limit.
const GUARANTEED_FLOWS: usize = 256;
/// Time after which a silent flow ends, as in docker-proxy.
const IDLE: Duration = Duration::from_secs(90);
/// How long the address of a node is cached. All clients of a port wait while a name is resolved.
const ADDRESS_TTL: Duration = Duration::from_secs(10);
/// Largest possible datagram.
const DATAGRAM_BYTES: usize = 65_535;

/// The state shared by a port's flows.
#[derive(Debug)]
pub(super) struct Port {
    socket: PortSocket,
    backends: Arc<Backends>,
    flows: Mutex<BTreeMap<Peer, Entry>>,
}

/// A flow in the table of its port. Dropping it ends the flow.
#[derive(Debug)]
struct Entry {
    flow: Arc<Flow>,
    _permit: Option<OwnedSemaphorePermit>,
    _stop: oneshot::Sender<()>,
}

/// The datagrams between one client and one container.
#[derive(Debug)]
struct Flow {
    peer: Peer,
    target: Arc<Target>,
    channel: Channel,
    usage: Mutex<Usage>,
}

/// Forwards the datagrams of a port's clients.
struct Forwarder {
    port: Arc<Port>,
    number: u16,
    /// Limits the flows of all ports.
    capacity: Arc<Semaphore>,
    /// The address of each node by its name, and when it expires.
    addresses: BTreeMap<String, (SocketAddr, Instant)>,
}

/// Forwards datagrams until it is cancelled.
pub(super) async fn serve(id: PortId, port: Arc<Port>, capacity: Arc<Semaphore>) {
    let mut forwarder = Forwarder {
        port,
        number: id.number,
        capacity,
        addresses: BTreeMap::new(),
    };
    let mut buffer = vec![0; DATAGRAM_BYTES];
    loop {
        let received = forwarder.port.socket.receive(&mut buffer).await;
        // An error here is about an earlier reply that a client did not accept.
        if let Ok((length, peer)) = received {
            forwarder.forward(&buffer[..length], peer).await;
        }
    }
}

impl Forwarder {
    async fn forward(&mut self, datagram: &[u8], peer: Peer) {
        // A send reports the rejection of an earlier datagram, so this one gets a second attempt.
        for _ in 0..2 {
            let Some(flow) = self.flow_of(peer).await else {
                return;
            };
            flow.record(1);
            match flow.channel.send(datagram).await {
                Err(error) => self.port.fail(&flow, &error),
                Ok(()) => return,
            }
        }
    }

    /// Returns the client's flow. Opens one if it has none, or if its container is gone.
    async fn flow_of(&mut self, peer: Peer) -> Option<Arc<Flow>> {
        let backends = &self.port.backends;
        let known = lock(&self.port.flows)
            .get(&peer)
            .map(|entry| Arc::clone(&entry.flow));
        // Neither a stopped container nor a lost node reliably rejects datagrams.
        let known = known.filter(|flow| backends.is_running(flow.target.backend));
        if known.as_ref().is_some_and(|flow| flow.target.host.is_up()) {
            return known;
        }
        let next = backends.candidates().into_iter().next();
        // If no node is up, the container may well be running while its engine restarts.
        let Some(target) = next.filter(|next| known.is_none() || next.host.is_up()) else {
            return known;
        };
        match self.connect(&target).await {
            Ok(channel) => Some(self.open(peer, target, channel)),
            Err(error) => {
                tracing::debug!(host = target.host.address(), %error, "datagram dropped");
                self.port.backends.eject(target.backend);
                None
            }
        }
    }

    async fn connect(&mut self, target: &Target) -> io::Result<Channel> {
        let protocol = Protocol::Udp;
        let number = target.backend.port;
        let to = match &target.path {
            Path::Published => {
                let mut to = self.resolve(target.host.address()).await?;
                to.set_port(number);
                to
            }
            Path::Local(direct) => local_address(PortId { protocol, number }, *direct),
            Path::Relayed(relay, node) => {
                return Ok(Channel::relayed(
                    Arc::clone(relay),
                    target.destination(node, protocol),
                ));
            }
        };
        connect(to).await.map(Channel::Plain)
    }

    async fn resolve(&mut self, node: &str) -> io::Result<SocketAddr> {
        let now = runtime::instant();
        if let Some((address, expires)) = self.addresses.get(node)
            && now < *expires
        {
            return Ok(*address);
        }
        // Engines may publish on IPv4 only, and UDP cannot try one address after the other.
        let found = tokio::net::lookup_host((node, 0)).await?;
        let address = found.min_by_key(SocketAddr::is_ipv6);
        let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
        self.addresses.retain(|_, (_, expires)| now < *expires);
        self.addresses
            .insert(node.to_owned(), (address, now + ADDRESS_TTL));
        Ok(address)
    }

    /// Starts a flow, which replaces any that the client had.
    fn open(&self, peer: Peer, target: Arc<Target>, channel: Channel) -> Arc<Flow> {
        let flow = Arc::new(Flow {
            peer,
            target,
            channel,
            usage: Mutex::new(Usage {
                last: runtime::instant(),
                received: 0,
            }),
        });
        let (stop, stopped) = oneshot::channel();
        let mut flows = lock(&self.port.flows);
        flows.remove(&peer);
        let entry = Entry {
            flow: Arc::clone(&flow),
            _permit: self.evict_for_permit(&mut flows),
            _stop: stop,
        };
        flows.insert(peer, entry);
        drop(flows);
        let span =
            tracing::debug_span!("datagrams", port = self.number, client = %flow.peer.client);
        let port = Arc::downgrade(&self.port);
        spawn_detached(span, Arc::clone(&flow).run(port, stopped));
        flow
    }

    /// Drops flows if the shared limit is reached. Returns the permit for a new flow, if there is one.
    fn evict_for_permit(&self, flows: &mut BTreeMap<Peer, Entry>) -> Option<OwnedSemaphorePermit> {
        let acquire = || Arc::clone(&self.capacity).try_acquire_owned().ok();
        let permit = acquire();
        if permit.is_some() || flows.len() < GUARANTEED_FLOWS {
            return permit;
        }
        let usage = flows.iter().map(|(peer, it)| (*peer, it.flow.usage()));
        for peer in eviction::choose(usage.collect()) {
            flows.remove(&peer);
        }
        acquire()
    }
}

impl AsFd for Port {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.0.as_fd()
    }
}

impl Port {
    pub(super) fn new(socket: UdpSocket, backends: Arc<Backends>) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            socket: PortSocket::new(socket)?,
            backends,
            flows: Mutex::default(),
        }))
    }

    /// Ends a flow whose node has rejected a datagram, and ejects its container.
    fn fail(&self, flow: &Arc<Flow>, error: &io::Error) {
        let target = &flow.target;
        tracing::debug!(container = %target.backend.container, host = target.host.address(), %error, "ejected");
        self.backends.eject(target.backend);
        self.remove(flow);
    }

    /// Removes a flow, unless another has replaced it.
    fn remove(&self, flow: &Arc<Flow>) {
        let mut flows = lock(&self.flows);
        let current = flows.get(&flow.peer);
        if current.is_some_and(|entry| Arc::ptr_eq(&entry.flow, flow)) {
            flows.remove(&flow.peer);
        }
    }
}

impl Flow {
    fn usage(&self) -> Usage {
        *lock(&self.usage)
    }

    /// Records activity, with the number of datagrams that came from the client.
    fn record(&self, received: u8) {
        let mut usage = lock(&self.usage);
        usage.last = runtime::instant();
        usage.received = usage.received.saturating_add(received);
    }

    /// Forwards replies until the flow ends. The reference to the port is weak, so that no flow keeps its socket open.
    async fn run(self: Arc<Self>, port: Weak<Port>, stopped: oneshot::Receiver<()>) {
        let ended = tokio::select! {
            biased;
            _ = stopped => return,
            ended = self.forward_replies(&port) => ended,
        };
        match (port.upgrade(), ended) {
            (Some(port), Ok(())) => port.remove(&self),
            (Some(port), Err(error)) => port.fail(&self, &error),
            (None, _) => {}
        }
    }

    async fn forward_replies(&self, port: &Weak<Port>) -> io::Result<()> {
        loop {
            let idle_at = self.usage().last + IDLE;
            if idle_at <= runtime::instant() {
                return Ok(());
            }
            let Ok(received) =
                tokio::time::timeout_at(idle_at.into(), self.channel.receive()).await
            else {
                continue;
            };
            let datagram = received?;
            self.record(0);
            let Some(port) = port.upgrade() else {
                return Ok(());
            };
            port.backends.mark_reachable(self.target.backend);
            // A client that does not accept replies is not the balancer's concern.
            let _ = port.socket.send(&datagram, self.peer).await;
        }
    }
}
