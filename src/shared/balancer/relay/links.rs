//! Links: long-lived connections that carry heartbeats, and requests to connect back.
//!
//! **Invariant**: a path counts only while its heartbeats are recent.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use flotilla_protocol::agent::PublicKey;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout, timeout_at};

use super::wire::Message;
use super::{Relay, Stream, server};
use crate::lock;
use crate::runtime::{deadline, instant, spawn_detached};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// The silence after which a link is dead.
const TIMEOUT: Duration = Duration::from_millis(1750);
/// The number of requests to connect back that may wait for a link.
const QUEUE_CAPACITY: usize = 256;

/// Another node.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) address: String,
    pub(super) key: PublicKey,
    /// When the link to it expires, and the nodes to which it forwards.
    outbound: Mutex<Option<(Instant, Vec<String>)>>,
    /// When its link to this node expires, and the queue of that link.
    inbound: Mutex<Option<(Instant, mpsc::Sender<u64>)>>,
}

impl Peer {
    pub(super) fn new(address: String, key: PublicKey) -> Self {
        Self {
            address,
            key,
            outbound: Mutex::default(),
            inbound: Mutex::default(),
        }
    }

    /// Returns true if it accepts connections from here.
    pub(super) fn accepts(&self) -> bool {
        current(&lock(&self.outbound)).is_some()
    }

    /// Returns true if it connects to this node.
    pub(super) fn connects(&self) -> bool {
        current(&lock(&self.inbound)).is_some()
    }

    pub(super) fn link(&self) -> Option<mpsc::Sender<u64>> {
        current(&lock(&self.inbound))
            .filter(|it| !it.is_closed())
            .cloned()
    }

    pub(super) fn forwards_to(&self, node: &str) -> bool {
        current(&lock(&self.outbound)).is_some_and(|nodes| nodes.iter().any(|it| it == node))
    }
}

fn current<T>(link: &Option<(Instant, T)>) -> Option<&T> {
    let (expires, value) = link.as_ref()?;
    (instant() < *expires).then_some(value)
}

/// Keeps a link to a peer until this process retires.
pub(super) async fn maintain(relay: Arc<Relay>, peer: Arc<Peer>) {
    while !relay.is_retired.load(Relaxed) {
        let began = instant();
        if let Err(error) = follow(&relay, &peer).await {
            tracing::trace!(address = peer.address, %error, "a relay link has ended");
        }
        sleep(HEARTBEAT_INTERVAL.saturating_sub(instant() - began)).await;
    }
}

async fn follow(relay: &Arc<Relay>, peer: &Arc<Peer>) -> io::Result<()> {
    let mut stream = timeout(TIMEOUT, relay.dial(peer)).await??;
    Message::Link.write(&mut stream.io).await?;
    loop {
        match timeout(TIMEOUT, Message::read(&mut stream.io)).await?? {
            // The peer sends nothing until it has the response, so no request is lost.
            Message::Heartbeat(_) if relay.is_retired.load(Relaxed) => return Ok(()),
            Message::Heartbeat(nodes) => {
                *lock(&peer.outbound) = Some((deadline(TIMEOUT), nodes));
                Message::Heartbeat(Vec::new()).write(&mut stream.io).await?;
            }
            Message::ConnectBack(number) => {
                let relay = Arc::clone(relay);
                let peer = Arc::clone(peer);
                spawn_detached(tracing::Span::none(), async move {
                    let _ = server::connect_back(&relay, &peer, number).await;
                });
            }
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

/// Serves a link that a peer or a manager has opened.
pub(super) async fn serve(relay: &Relay, mut stream: Stream) -> io::Result<()> {
    let (queue, mut requests) = mpsc::channel(QUEUE_CAPACITY);
    let mut is_new = true;
    while relay.trusts(stream.key) {
        Message::Heartbeat(behind_nat(relay))
            .write(&mut stream.io)
            .await?;
        timeout(TIMEOUT, Message::read(&mut stream.io)).await??;
        if let Some(peer) = relay.find_peer(|peer| peer.key == stream.key) {
            // During an upgrade a node has two links, and the newer one wins.
            if is_new || peer.link().is_none_or(|it| it.same_channel(&queue)) {
                *lock(&peer.inbound) = Some((deadline(TIMEOUT), queue.clone()));
            }
            is_new = false;
        }
        let next = deadline(HEARTBEAT_INTERVAL).into();
        while let Ok(Some(number)) = timeout_at(next, requests.recv()).await {
            timeout(TIMEOUT, Message::ConnectBack(number).write(&mut stream.io)).await??;
        }
    }
    Ok(())
}

/// Returns the nodes that connect to this one, but accept no connections.
fn behind_nat(relay: &Relay) -> Vec<String> {
    let peers = lock(&relay.peers);
    let hidden = peers
        .iter()
        .filter(|(_, (it, _))| it.connects() && !it.accepts());
    hidden.map(|(node, _)| node.clone()).collect()
}
