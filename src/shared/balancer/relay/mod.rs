//! Encrypted connections to tasks on other hosts. Each is one mutual TLS connection to the relay of the task's node.
//!
//! | module | purpose |
//! | --- | --- |
//! | `tls` | keys and handshakes |
//! | `wire` | messages and datagrams |
//! | `links` | heartbeats, which show how each node can be reached |
//! | `server` | a node's side |
//!
//! A node behind NAT accepts no connections. Its peers ask it over its link to connect back, and those without such a
//! link, such as managers, go through a peer that has one.
//!
//! **Invariant**: nothing is sent or served before the other side's key is checked.

mod links;
mod server;
#[cfg(test)]
mod tests;
mod tls;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flotilla_protocol::agent::PublicKey;
use tokio::sync::{oneshot, watch};

use self::links::Peer;
use self::wire::Message;
use crate::lock;
use crate::protocol::{Node, Port, PortId, RELAY_PORT, ShortId};
use crate::runtime::{Task, poll_until, watched};
use flotilla_agent::identity::Identity;

pub(crate) use self::server::serve;
pub(crate) use self::tls::Stream;
pub use self::wire::fuzz;
pub(crate) use self::wire::{Destination, copy_both, read_frame, write_frame};

/// How often a pending connection checks for a path around NAT.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One end of the relay: a node's, or a manager's, which only connects.
#[derive(Debug)]
pub struct Relay {
    identity: Mutex<Arc<Identity>>,
    port: u16,
    /// This node. `None` on a manager.
    own: Mutex<Option<String>>,
    /// The other nodes, each with the task that keeps a link to it.
    peers: Mutex<BTreeMap<String, (Arc<Peer>, Task)>>,
    manager_keys: Mutex<Vec<PublicKey>>,
    /// The tasks of this node, each with its own address.
    tasks: watch::Sender<BTreeMap<Destination, Option<SocketAddr>>>,
    /// The ports that other containers of this node publish.
    forwarded: watch::Sender<BTreeSet<PortId>>,
    /// The connections that peers were asked to open.
    callbacks: Mutex<BTreeMap<(PublicKey, u64), oneshot::Sender<Stream>>>,
    next_callback: AtomicU64,
    /// Has one more reference for each connection that this node has opened at a peer's request.
    reverse_connections: Arc<()>,
    /// True once a successor on this host has the listening socket.
    is_retired: AtomicBool,
}

impl Relay {
    /// Creates an end with the Ed25519 key from `seed`.
    pub fn new(seed: &[u8; 32]) -> io::Result<Self> {
        Ok(Self {
            identity: Mutex::new(Arc::new(Identity::new(seed)?)),
            port: RELAY_PORT,
            own: Mutex::default(),
            peers: Mutex::default(),
            manager_keys: Mutex::default(),
            tasks: watched(BTreeMap::new()),
            forwarded: watched(BTreeSet::new()),
            callbacks: Mutex::default(),
            next_callback: AtomicU64::new(0),
            reverse_connections: Arc::default(),
            is_retired: AtomicBool::new(false),
        })
    }

    /// Changes a manager's key for new connections.
    pub fn set_key(&self, seed: &[u8; 32]) -> io::Result<()> {
        *lock(&self.identity) = Arc::new(Identity::new(seed)?);
        Ok(())
    }

    /// Sets the nodes. Those without a key are not trusted.
    pub fn set_nodes(self: &Arc<Self>, nodes: &BTreeMap<String, Node>) {
        let mut peers = lock(&self.peers);
        peers.retain(|id, (peer, _)| {
            nodes
                .get(id)
                .is_some_and(|node| node.address == peer.address && node.key == Some(peer.key))
        });
        for (id, node) in nodes.iter().filter(|(id, _)| !self.is_own(id)) {
            // With its own key, this relay would forward to itself.
            let Some(key) = node.key.filter(|key| *key != self.key()) else {
                continue;
            };
            peers.entry(id.clone()).or_insert_with(|| {
                let peer = Arc::new(Peer::new(node.address.clone(), key));
                let link = links::maintain(Arc::clone(self), Arc::clone(&peer));
                (peer, Task::spawn(link))
            });
        }
    }

    /// Sets this node, the tasks that it serves, and the managers' keys. A node that is added again has a new ID.
    pub(crate) fn set_served(&self, node: &str, ports: &[Port], manager_keys: Vec<PublicKey>) {
        *lock(&self.own) = Some(node.to_owned());
        *lock(&self.manager_keys) = manager_keys;
        let mut tasks = BTreeMap::new();
        for port in ports {
            let backends = port.services.iter().flat_map(|it| &it.backends);
            let own = backends.filter(|backend| self.is_own(&backend.node));
            tasks.extend(own.map(|it| (Destination::of(it, port.id.protocol), it.direct)));
        }
        self.tasks.send_replace(tasks);
    }

    /// Sets the ports that other containers of this node publish.
    pub(crate) fn set_forwarded(&self, ports: BTreeSet<PortId>) {
        self.forwarded.send_replace(ports);
    }

    pub(crate) fn key(&self) -> PublicKey {
        lock(&self.identity).key
    }

    fn identity(&self) -> Arc<Identity> {
        Arc::clone(&lock(&self.identity))
    }

    pub(crate) fn is_own(&self, node: &str) -> bool {
        lock(&self.own).as_deref() == Some(node)
    }

    /// Leaves the links to a successor, through which new connections go from now on.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Relaxed);
    }

    pub(crate) fn has_reverse_connections(&self) -> bool {
        Arc::strong_count(&self.reverse_connections) > 1
    }

    /// Returns true if a recent heartbeat shows a path to the node.
    pub fn reaches(&self, node: &str) -> bool {
        self.is_retired.load(Relaxed)
            || self
                .peer(node)
                .is_some_and(|it| it.accepts() || it.connects())
            || self.forwarder(node).is_some()
    }

    /// Returns the nodes to which recent heartbeats show a path.
    pub fn linked(&self) -> BTreeSet<String> {
        let mut nodes: BTreeSet<_> = lock(&self.peers).keys().cloned().collect();
        nodes.retain(|node| self.reaches(node));
        nodes
    }

    /// Returns true if a container accepts a TCP connection at a port on its node's loopback address. The caller needs a timeout.
    pub async fn is_accepted_by(&self, node: &str, container: ShortId, port: u16) -> bool {
        let to = Destination {
            node: node.to_owned(),
            container,
            is_public: false,
            port: PortId::tcp(port),
        };
        self.connect(to).await.is_ok()
    }

    /// Connects to a task.
    pub(crate) async fn connect(&self, to: Destination) -> io::Result<Stream> {
        self.connect_with(to, true).await
    }

    async fn connect_with(&self, to: Destination, may_forward: bool) -> io::Result<Stream> {
        let mut stream = self.open(&to.node, may_forward).await?;
        Message::Connect(to).write(&mut stream.io).await?;
        match Message::read(&mut stream.io).await? {
            Message::Connected => Ok(stream),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Opens a connection to a node's relay, or to one that forwards to it.
    async fn open(&self, node: &str, may_forward: bool) -> io::Result<Stream> {
        if self.is_retired.load(Relaxed) {
            return Stream::connect(&self.identity(), ("127.0.0.1", self.port), self.key()).await;
        }
        let peer = self
            .peer(node)
            .ok_or_else(|| io::Error::other("its node has no relay yet"))?;
        if peer.accepts() {
            return self.dial(&peer).await;
        }
        let forwarder = || self.forwarder(node).filter(|_| may_forward);
        // The links may be reconnecting, so a refusal is not final. The caller has a timeout.
        tokio::select! {
            biased;
            () = poll_until(POLL_INTERVAL, || peer.accepts() || peer.link().is_some() || forwarder().is_some()) => {}
            Ok(stream) = self.dial(&peer) => return Ok(stream),
        }
        let Some(link) = peer.link() else {
            return self.dial(&forwarder().unwrap_or(peer)).await;
        };
        let number = self.next_callback.fetch_add(1, Relaxed);
        let (sender, stream) = oneshot::channel();
        {
            let mut callbacks = lock(&self.callbacks);
            callbacks.retain(|_, waiting| !waiting.is_closed());
            callbacks.insert((peer.key, number), sender);
        }
        link.send(number).await.map_err(io::Error::other)?;
        stream.await.map_err(io::Error::other)
    }

    async fn dial(&self, peer: &Peer) -> io::Result<Stream> {
        Box::pin(Stream::connect(
            &self.identity(),
            (&peer.address, self.port),
            peer.key,
        ))
        .await
    }

    fn peer(&self, node: &str) -> Option<Arc<Peer>> {
        lock(&self.peers)
            .get(node)
            .map(|(peer, _)| Arc::clone(peer))
    }

    fn forwarder(&self, node: &str) -> Option<Arc<Peer>> {
        self.find_peer(|peer| peer.forwards_to(node))
    }

    fn find_peer(&self, is_wanted: impl Fn(&Peer) -> bool) -> Option<Arc<Peer>> {
        lock(&self.peers)
            .values()
            .map(|(peer, _)| peer)
            .find(|it| is_wanted(it))
            .cloned()
    }

    fn is_manager(&self, key: PublicKey) -> bool {
        lock(&self.manager_keys).contains(&key)
    }

    fn trusts(&self, key: PublicKey) -> bool {
        key == self.key()
            || self.is_manager(key)
            || self.find_peer(|peer| peer.key == key).is_some()
    }
}
