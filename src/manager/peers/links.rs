//! The transport for Raft messages.
//!
//! Each manager dials every peer and sends on that connection. It sends on an inbound connection only if it cannot dial
//! the peer: because it does not know the address yet, or to notify a removed member.
//!
//! **Invariant**: sending never blocks. A message that cannot be sent promptly is dropped, and Raft retransmits as
//! needed.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use flotilla_model::{Backoff, ManagerId};
use flotilla_runtime::fd_budget::run_unauthenticated;
use flotilla_state::Cluster;
use parking_lot::Mutex;
use raft_store::{FRAME_BYTES, Message, Status, Store, Transport};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter};
use tokio::sync::Notify;

use crate::contact::Contact;
use crate::keys::Keys;
use crate::link_thread::{self, Watchdog};
use crate::outbox::{Outbox, Outgoing, outbox};
use crate::purpose::Purpose;
use crate::stream::with_timeout;
use crate::upgrade::Guard;

/// The reconnect delay.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// Timeout for writing a batch of messages.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// The lifetime of a connection with a retired key.
const RETIRED_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of messages between two flushes.
const BATCH: usize = 64;
/// Size of the buffers of a connection.
const BUFFER_BYTES: usize = 64 << 10;

/// The connections to all peers. Clones share them.
#[derive(Debug, Clone)]
pub struct Links(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    keys: Keys,
    guard: Guard,
    /// Outbound connections.
    links: Mutex<BTreeMap<ManagerId, Link>>,
    /// Inbound connections.
    inbound: Mutex<BTreeMap<ManagerId, (u64, Outbox)>>,
    watchdog: Watchdog,
}

/// Closes all links when dropped. Their tasks would outlive the main runtime.
struct CloseOnDrop<'a>(&'a Shared);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.links.lock().clear();
    }
}

#[derive(Debug)]
struct Link {
    address: String,
    outbox: Outbox,
    state: Arc<State>,
}

/// The state that a link shares with its task.
#[derive(Debug, Default)]
struct State {
    phase: AtomicU8,
    /// Cuts the backoff short when the peer connects to this manager.
    retry_now: Notify,
}

/// The first attempt is in progress, so messages may be queued.
const DIALLING: u8 = 0;
const UP: u8 = 1;
const DOWN: u8 = 2;

impl Links {
    /// Creates the links. They stay disconnected until [`Managers::start`](crate::Managers::start).
    pub(crate) fn new(keys: Keys) -> Self {
        Self(Arc::new(Shared {
            keys,
            guard: Guard::default(),
            links: Mutex::default(),
            inbound: Mutex::default(),
            watchdog: Watchdog::new(),
        }))
    }

    /// Returns the keys of the cluster's managers.
    pub(super) fn keys(&self) -> &Keys {
        &self.0.keys
    }

    /// Returns the guard against managers of old versions.
    pub(super) fn guard(&self) -> &Guard {
        &self.0.guard
    }

    /// Returns the transport for the Raft store.
    pub fn transport(&self) -> impl Transport {
        let links = self.clone();
        move |message: Message| links.send(message)
    }

    fn send(&self, message: Message) -> bool {
        if self.0.watchdog.has_expired() {
            return false;
        }
        let to = ManagerId::from_bytes(message.to.0);
        let links = self.0.links.lock();
        let link = links.get(&to);
        let phase = link.map_or(DOWN, |link| link.state.phase.load(Ordering::Acquire));
        match (phase, link, self.0.inbound.lock().get(&to)) {
            (UP, Some(link), _) | (DIALLING, Some(link), None) => link.outbox.put(message),
            (_, _, Some((_, outbox))) => outbox.put(message),
            (_, _, None) => false,
        }
    }

    /// Returns true if this manager has a connection to the other one.
    pub(super) fn is_up(&self, member: ManagerId) -> bool {
        let links = self.0.links.lock();
        let link = links.get(&member);
        link.is_some_and(|link| link.state.phase.load(Ordering::Acquire) == UP)
    }

    /// Returns true if the first attempt to connect to each other member has ended.
    pub(super) fn has_tried_all(&self, status: &Status) -> bool {
        let links = self.0.links.lock();
        addresses(status).keys().all(|member| {
            let link = links.get(member);
            link.is_some_and(|link| link.state.phase.load(Ordering::Acquire) != DIALLING)
        })
    }

    /// Keeps a link to each other member, until the store ends.
    pub(super) async fn follow(self, store: Store<Cluster>) {
        let mut status = store.status();
        let mut ended = std::pin::pin!(store.ended());
        let mut feeding = std::pin::pin!(self.0.watchdog.feed());
        let _closing = CloseOnDrop(&self.0);
        loop {
            let now = status.borrow_and_update();
            self.adjust(&addresses(&now), &store);
            drop(now);
            tokio::select! {
                biased;
                _ = &mut ended => break,
                never = &mut feeding => match never {},
                changed = status.changed() => if changed.is_err() { break },
            }
        }
    }

    /// Opens and closes links to match `addresses`.
    fn adjust(&self, addresses: &BTreeMap<ManagerId, String>, store: &Store<Cluster>) {
        let mut links = self.0.links.lock();
        links.retain(|member, link| addresses.get(member) == Some(&link.address));
        for (member, address) in addresses {
            links.entry(*member).or_insert_with(|| {
                let (outbox, outgoing) = outbox();
                let state = Arc::<State>::default();
                let link = Link {
                    address: address.clone(),
                    outbox,
                    state: Arc::clone(&state),
                };
                let task =
                    self.clone()
                        .maintain(*member, address.clone(), outgoing, state, store.clone());
                link_thread::spawn(tracing::info_span!("link", %member, address), task);
                link
            });
        }
    }

    /// Maintains the connection to one peer until its outbox is dropped.
    async fn maintain(
        self,
        member: ManagerId,
        address: String,
        mut outgoing: Outgoing,
        state: Arc<State>,
        store: Store<Cluster>,
    ) {
        let mut backoff = BACKOFF.initial;
        // Whether the failure that was logged last was the guard's refusal.
        let mut logged = None;
        while !outgoing.is_closed() {
            let connected = self.keys().connect(member, &address, Purpose::Log).await;
            let connected = connected.and_then(|stream| {
                let protocol = stream.get_ref().1.alpn_protocol();
                self.guard().check(&store, member, protocol)?;
                Ok(stream)
            });
            let error = match connected {
                Ok(stream) => {
                    state.phase.store(UP, Ordering::Release);
                    tracing::info!("connected to another manager");
                    backoff = BACKOFF.initial;
                    logged = None;
                    self.exchange(stream, member, &mut outgoing, &store, |_| true)
                        .await
                }
                Err(error) => error,
            };
            state.phase.store(DOWN, Ordering::Release);
            // Queued messages would be stale after reconnecting.
            while outgoing.try_next().is_some() {}
            if outgoing.is_closed() {
                return;
            }
            let is_refused = error.kind() == io::ErrorKind::Unsupported;
            if logged.replace(is_refused) != Some(is_refused) {
                tracing::warn!(%error, "another manager is not connected");
            }
            // An inbound connection from the peer ends the backoff early.
            let _ = tokio::time::timeout(backoff, state.retry_now.notified()).await;
            backoff = BACKOFF.after(backoff);
        }
    }

    /// Serves a connection that another manager has opened. With a retired key, it can only ask for its removal,
    /// and has the limits of an unauthenticated one.
    pub(super) async fn receive(
        self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin,
        from: ManagerId,
        store: Store<Cluster>,
        is_retired: bool,
    ) {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let (outbox, mut outgoing) = outbox();
        self.0.inbound.lock().insert(from, (number, outbox));
        if let Some(link) = self.0.links.lock().get(&from) {
            link.state.retry_now.notify_one();
        }
        let error = match is_retired {
            false => {
                self.exchange(stream, from, &mut outgoing, &store, |_| true)
                    .await
            }
            true => {
                let exchange = self.exchange(
                    stream,
                    from,
                    &mut outgoing,
                    &store,
                    Message::is_removal_check,
                );
                let limited = run_unauthenticated(with_timeout(RETIRED_TIMEOUT, async {
                    Ok(exchange.await)
                }));
                limited.await.unwrap_or_else(|error| error)
            }
        };
        tracing::debug!(%error, "another manager's connection has ended");
        let mut inbound = self.0.inbound.lock();
        if inbound
            .get(&from)
            .is_some_and(|(latest, _)| *latest == number)
        {
            inbound.remove(&from);
        }
    }

    /// Carries messages both ways until the connection or the store ends. Returns the reason.
    async fn exchange(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin,
        other: ManagerId,
        outgoing: &mut Outgoing,
        store: &Store<Cluster>,
        is_allowed: fn(&Message) -> bool,
    ) -> io::Error {
        let (reader, writer) = tokio::io::split(stream);
        let ended = tokio::select! {
            heard = self.read_messages(reader, other, store, is_allowed) => heard,
            sent = write_messages(writer, outgoing) => sent,
            why = store.ended() => Err(io::Error::other(why.to_string())),
        };
        match ended {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => error,
            // A killed manager sends no TLS close_notify.
            Ok(()) | Err(_) => io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the peer closed the connection",
            ),
        }
    }

    /// Delivers the peer's messages to the store. Fails if one has the wrong cluster, sender or recipient.
    async fn read_messages(
        &self,
        reader: impl AsyncRead + Unpin,
        other: ManagerId,
        store: &Store<Cluster>,
        is_allowed: fn(&Message) -> bool,
    ) -> io::Result<()> {
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
        let trust = self.keys().current();
        let expected = (trust.cluster(), other, trust.member());
        while let Some(message) = Message::read(&mut reader, FRAME_BYTES).await? {
            let actual = (
                flotilla_model::ClusterId::from_bytes(message.cluster.0),
                ManagerId::from_bytes(message.from.0),
                ManagerId::from_bytes(message.to.0),
            );
            if actual != expected {
                let text = format!(
                    "a message from {} to {} of cluster {}",
                    actual.1, actual.2, actual.0
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            if !is_allowed(&message) {
                continue;
            }
            let delivered = store.deliver(message).await;
            delivered.map_err(|ended| io::Error::other(ended.to_string()))?;
        }
        Ok(())
    }
}

/// Writes queued messages in batches.
async fn write_messages(
    writer: impl AsyncWrite + Unpin,
    outgoing: &mut Outgoing,
) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(BUFFER_BYTES, writer);
    while let Some(first) = outgoing.next().await {
        let batch = async {
            first.write(&mut writer).await?;
            for _ in 1..BATCH {
                let Some(next) = outgoing.try_next() else {
                    break;
                };
                next.write(&mut writer).await?;
            }
            writer.flush().await
        };
        with_timeout(WRITE_TIMEOUT, batch).await?;
    }
    Ok(())
}

/// Returns the addresses of the peers that have one.
fn addresses(status: &Status) -> BTreeMap<ManagerId, String> {
    let others = status.members.iter();
    let others = others.filter(|(member, _)| **member != status.member);
    let addressed = others.filter_map(|(member, peer)| {
        let contact = Contact::read(&peer.context)?;
        Some((ManagerId::from_bytes(member.0), contact.address))
    });
    addressed.collect()
}
