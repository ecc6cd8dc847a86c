//! The connections that carry the messages of the replicated log.
//!
//! Each manager dials each other one and sends its messages there. What comes in by that connection is for the rare case that
//! the other manager cannot dial this one: because it does not know the address yet, or because this one was removed and is
//! to hear of it.
//!
//! **Invariant**: whoever sends a message never waits. A message that cannot leave soon is dropped, and the store sends again
//! what matters.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use flotilla_model::ManagerId;
use flotilla_runtime::spawn::spawn_stream;
use flotilla_state::Cluster;
use parking_lot::Mutex;
use raft_store::{FRAME_BYTES, Message, Status, Store, Transport};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter};
use tokio::sync::Notify;

use crate::contact::Contact;
use crate::outbox::{Outbox, Outgoing, outbox};
use crate::purpose::Purpose;
use crate::stream::{connect, in_time};
use crate::trust::Trust;

/// Pause after the first failed attempt to reach a manager. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// Longest pause between two attempts.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// Time limit for a batch of messages to leave.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// Most messages between two flushes.
const BATCH: usize = 64;
/// Size of the buffers of a connection.
const BUFFER_BYTES: usize = 64 << 10;

/// The ways to the other managers. Clones share them.
#[derive(Debug, Clone)]
pub struct Links(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    trust: Trust,
    /// The connections that this manager opens.
    links: Mutex<BTreeMap<ManagerId, Link>>,
    /// The connections that others have opened.
    returns: Mutex<BTreeMap<ManagerId, (u64, Outbox)>>,
}

#[derive(Debug)]
struct Link {
    address: String,
    outbox: Outbox,
    state: Arc<State>,
}

/// What a link's task says of it.
#[derive(Debug, Default)]
struct State {
    phase: AtomicU8,
    /// Ends a pause, because the other manager has just been heard.
    hurry: Notify,
}

/// The first attempt is under way, so messages may wait for it.
const DIALLING: u8 = 0;
const UP: u8 = 1;
const DOWN: u8 = 2;

impl Links {
    /// Creates the links of a manager. They lead nowhere until [`Managers::start`](crate::Managers::start).
    pub fn new(trust: Trust) -> Self {
        Self(Arc::new(Shared {
            trust,
            links: Mutex::default(),
            returns: Mutex::default(),
        }))
    }

    /// The keys of the cluster's managers.
    pub(super) fn trust(&self) -> &Trust {
        &self.0.trust
    }

    /// The way out for the messages of a store.
    pub fn transport(&self) -> impl Transport {
        let links = self.clone();
        move |message: Message| links.send(message)
    }

    fn send(&self, message: Message) -> bool {
        let to = ManagerId::from_bytes(message.to.0);
        let links = self.0.links.lock();
        let link = links.get(&to);
        let phase = link.map_or(DOWN, |link| link.state.phase.load(Ordering::Acquire));
        match (phase, link, self.0.returns.lock().get(&to)) {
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

    /// Keeps a link to each other member, until the store ends.
    pub(super) async fn follow(self, store: Store<Cluster>) {
        let mut status = store.status();
        let mut ended = std::pin::pin!(store.ended());
        loop {
            let now = status.borrow_and_update();
            self.adjust(&addresses(&now), &store);
            drop(now);
            tokio::select! {
                biased;
                _ = &mut ended => break,
                changed = status.changed() => if changed.is_err() { break },
            }
        }
        self.0.links.lock().clear();
    }

    /// Begins and ends links, so that they are those to `addresses`.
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
                let keeping =
                    self.clone()
                        .keep(*member, address.clone(), outgoing, state, store.clone());
                spawn_stream(tracing::info_span!("link", %member, address), keeping);
                link
            });
        }
    }

    /// Keeps a connection to one manager, until nobody can send to it any more.
    async fn keep(
        self,
        member: ManagerId,
        address: String,
        mut outgoing: Outgoing,
        state: Arc<State>,
        store: Store<Cluster>,
    ) {
        let mut pause = FIRST_PAUSE;
        let mut was_told = false;
        while !outgoing.is_over() {
            let connected = connect(self.trust(), member, &address, Purpose::Log).await;
            let error = match connected {
                Ok(stream) => {
                    state.phase.store(UP, Ordering::Release);
                    tracing::info!("connected to another manager");
                    (pause, was_told) = (FIRST_PAUSE, false);
                    self.converse(stream, member, &mut outgoing, &store).await
                }
                Err(error) => error,
            };
            state.phase.store(DOWN, Ordering::Release);
            // What waits would be out of date by the time it arrived.
            while outgoing.next_now().is_some() {}
            if outgoing.is_over() {
                return;
            }
            if !std::mem::replace(&mut was_told, true) {
                tracing::warn!(%error, "another manager is not connected");
            }
            // A pause may end early.
            let _ = tokio::time::timeout(pause, state.hurry.notified()).await;
            pause = LONGEST_PAUSE.min(pause * 2);
        }
    }

    /// Serves a connection that another manager has opened.
    pub(super) async fn receive(
        self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin,
        from: ManagerId,
        store: Store<Cluster>,
    ) {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let (outbox, mut outgoing) = outbox();
        self.0.returns.lock().insert(from, (number, outbox));
        if let Some(link) = self.0.links.lock().get(&from) {
            link.state.hurry.notify_one();
        }
        let error = self.converse(stream, from, &mut outgoing, &store).await;
        tracing::debug!(%error, "another manager's connection has ended");
        let mut returns = self.0.returns.lock();
        if returns
            .get(&from)
            .is_some_and(|(latest, _)| *latest == number)
        {
            returns.remove(&from);
        }
    }

    /// Carries messages both ways until the connection or the store ends. Returns the reason.
    async fn converse(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin,
        other: ManagerId,
        outgoing: &mut Outgoing,
        store: &Store<Cluster>,
    ) -> io::Error {
        let (reader, writer) = tokio::io::split(stream);
        let ended = tokio::select! {
            heard = self.hear(reader, other, store) => heard,
            sent = speak(writer, outgoing) => sent,
            why = store.ended() => Err(io::Error::other(why.to_string())),
        };
        match ended {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => error,
            // A manager that is killed says no good-bye.
            Ok(()) | Err(_) => io::Error::new(io::ErrorKind::ConnectionAborted, "it has left"),
        }
    }

    /// Passes on what the other manager says. It can only speak for itself.
    async fn hear(
        &self,
        reader: impl AsyncRead + Unpin,
        other: ManagerId,
        store: &Store<Cluster>,
    ) -> io::Result<()> {
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
        let trust = self.trust();
        let expected = (trust.cluster(), other, trust.member());
        while let Some(message) = Message::read(&mut reader, FRAME_BYTES).await? {
            let said = (
                flotilla_model::ClusterId::from_bytes(message.cluster.0),
                ManagerId::from_bytes(message.from.0),
                ManagerId::from_bytes(message.to.0),
            );
            if said != expected {
                let text = format!(
                    "a message from {} to {} of cluster {}",
                    said.1, said.2, said.0
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            let delivered = store.deliver(message).await;
            delivered.map_err(|ended| io::Error::other(ended.to_string()))?;
        }
        Ok(())
    }
}

/// Writes messages as they come. Those that come together leave together.
async fn speak(writer: impl AsyncWrite + Unpin, outgoing: &mut Outgoing) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(BUFFER_BYTES, writer);
    while let Some(first) = outgoing.next().await {
        let batch = async {
            first.write(&mut writer).await?;
            for _ in 1..BATCH {
                let Some(next) = outgoing.next_now() else {
                    break;
                };
                next.write(&mut writer).await?;
            }
            writer.flush().await
        };
        in_time(WRITE_TIMEOUT, batch).await?;
    }
    Ok(())
}

/// The addresses of the other members, as far as they have one.
fn addresses(status: &Status) -> BTreeMap<ManagerId, String> {
    let others = status.members.iter();
    let others = others.filter(|(member, _)| **member != status.member);
    let addressed = others.filter_map(|(member, peer)| {
        let contact = Contact::read(&peer.context)?;
        Some((ManagerId::from_bytes(member.0), contact.address))
    });
    addressed.collect()
}
