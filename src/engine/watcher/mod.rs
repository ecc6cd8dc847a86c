//! Keeps the inventory in step with one engine: follows its events, re-reads the objects they touch, and starts over when
//! the stream breaks.
//!
//! One task owns the whole state. Everything that happens is one arm of one `select!`.
//!
//! **Invariant**: no waiter hangs. A permanent read error, the sync after a broken stream, and the loss of the node all
//! wake it.

mod commands;
mod events;
mod links;
mod reads;
mod recent_events;
mod resync;
mod session;
mod subject;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flotilla_model::inventory::{Container, Details, Health, Liveness, Since, Unlisted};
use flotilla_model::{ContainerId, RequestId};
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Stopping;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http_body_util::BodyExt as _;
use raft_store::watch;
use serde_json::value::RawValue;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::error::Error;
use crate::event_log::Ring;
use crate::host::{Command, Host, ListKind};
use crate::reads::Inspected;
use crate::refresh_queue::{Read, Rereads};
use crate::shared_inventory::SharedInventory;
use crate::stale_images::{Due, Key};
use crate::throttle::Turns;
use crate::watcher::recent_events::RecentEvents;

/// Time within which an engine replays past events after a stream is opened.
const HISTORY_COMES_FIRST: Duration = Duration::from_secs(5);
/// Pause between two attempts to follow an engine that answers probes but gives no stream.
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// An object that is read again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Object {
    Container(ContainerId),
    List(ListKind),
}

/// The object that stands for all images.
const IMAGES: Object = Object::List(ListKind::Images);

/// The result of a read.
enum Landed {
    Container(ContainerId, Read, Result<Option<Box<Container>>, Error>),
    List(ListKind, Read, Result<(), Error>),
    /// With the events that this read covered before the stream delivered them.
    Images(Read, Result<Vec<Key>, Error>),
    /// With its turn, which the engine's next inspect takes over.
    Inspected(
        ContainerId,
        Result<Inspected, Error>,
        Option<OwnedSemaphorePermit>,
    ),
    /// The body of the list of all containers.
    All(Result<Bytes, Error>),
}

/// A waiter for one or more reads. It wakes when the last of them drops it.
type Waiter = Arc<oneshot::Sender<()>>;

type Flight = Pin<Box<dyn Future<Output = Landed> + Send>>;

/// A create by the manager that is under way.
#[derive(Debug, Default)]
struct CreateHold {
    container: Option<ContainerId>,
}

/// Facts from a container's events, kept until its list item is read.
#[derive(Debug, Default, Clone)]
struct Told {
    created: Option<i64>,
    since: Since,
    details: Option<Details>,
}

/// The task that watches one engine.
pub(super) struct Watcher {
    host: Arc<Host>,
    inventory: Arc<SharedInventory>,
    ring: Arc<Ring>,
    commands: mpsc::Receiver<Command>,
    stopping: Stopping,
    rereads: Rereads<Object, Waiter>,
    flights: FuturesUnordered<Flight>,
    creates: HashMap<RequestId, CreateHold>,
    told: BTreeMap<ContainerId, Told>,
    /// The linked containers of a container that is being removed. They are read again when the removal is done.
    parted: BTreeMap<ContainerId, Vec<ContainerId>>,
    /// Waiters for changes that were made without an event stream. The next sync shows these changes.
    blind: Vec<Waiter>,
    inspects: VecDeque<ContainerId>,
    inspecting: usize,
    /// The turns for opening a session, shared by all watchers.
    session_turns: Arc<Turns>,
    /// Permits shared by all watchers.
    inspect_turns: Arc<Semaphore>,
    /// The events of the last seconds. They prevent repeats after resuming.
    recent: RecentEvents,
    images_due: Due,
    /// The switches that events have told of. Clients hear nothing of them.
    switches: BTreeSet<ContainerId>,
    /// The engine's clock minus the manager's.
    clock_ahead_nanos: i64,
}

impl Watcher {
    pub(super) fn new(
        host: Arc<Host>,
        inventory: Arc<SharedInventory>,
        ring: Arc<Ring>,
        commands: mpsc::Receiver<Command>,
        session_turns: Arc<Turns>,
        inspect_turns: Arc<Semaphore>,
        stopping: Stopping,
    ) -> Self {
        Self {
            host,
            inventory,
            ring,
            commands,
            stopping,
            rereads: Rereads::default(),
            flights: FuturesUnordered::new(),
            creates: HashMap::new(),
            told: BTreeMap::new(),
            parted: BTreeMap::new(),
            blind: Vec::new(),
            inspects: VecDeque::new(),
            inspecting: 0,
            session_turns,
            inspect_turns,
            recent: RecentEvents::default(),
            images_due: Due::default(),
            switches: BTreeSet::new(),
            clock_ahead_nanos: 0,
        }
    }

    /// Watches until the manager stops. `promised` containers are shown until the engine has listed its own.
    pub(super) async fn run(mut self, promised: Vec<Unlisted>) {
        let mut stopping = self.stopping.clone();
        let mut health = self.host.watch_health();
        let host = Arc::clone(&self.host);
        self.show_promised(&promised).await;
        loop {
            tokio::select! {
                biased;
                () = stopping.wait() => return,
                () = host.until_left() => return self.leave(),
                // A lost engine may never close its stream.
                () = lost(&mut health) => {}
                ended = self.session() => if let Err(error) = ended {
                    tracing::debug!(%error, "event stream ended");
                }
            }
            self.reset();
            self.host.hint.notify_one();
            tokio::select! {
                biased;
                () = stopping.wait() => return,
                () = host.until_left() => return self.leave(),
                () = self.idle() => {}
            }
        }
    }

    /// Shows the containers that the state has for this node. A few at a time, since a starting manager has other work
    /// too.
    async fn show_promised(&mut self, promised: &[Unlisted]) {
        const AT_ONCE: usize = 64;
        for some in promised.chunks(AT_ONCE) {
            for unlisted in some {
                match Container::unlisted(unlisted, &self.host.info) {
                    Ok(container) => self.inventory.put(container),
                    Err(error) => {
                        tracing::warn!(%error, container = %unlisted.id, "a promise cannot be shown");
                    }
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Removes all containers of a node that has left.
    fn leave(self) {
        let node = self.host.info.id;
        self.inventory.replace_node(node, Vec::new());
    }

    /// Waits between two sessions. While the node is down, nobody waits for it.
    async fn idle(&mut self) {
        let mut health = self.host.watch_health();
        let up = async {
            tokio::time::sleep(RECONNECT_PAUSE).await;
            let _ = health
                .wait_for(|health| health.liveness != Liveness::Down)
                .await;
        };
        tokio::pin!(up);
        loop {
            if !self.host.is_up() {
                self.blind.clear();
            }
            tokio::select! {
                biased;
                () = &mut up => return,
                Some(command) = self.commands.recv() => self.obey_blind(command),
                () = tokio::time::sleep(RECONNECT_PAUSE), if !self.blind.is_empty() => {}
            }
        }
    }

    /// Runs one event stream, from connect to break.
    async fn session(&mut self) -> Result<(), Error> {
        // Commands wait until the lists have been read, since these may not show a change that is finished meanwhile.
        let opening = session::open(Arc::clone(&self.host), self.recent.newest());
        let opened = self.session_turns.take(Box::pin(opening)).await?;
        self.clock_ahead_nanos = opened.clock_ahead_nanos;
        // Events from before this moment are history, and the lists that were just read include them. Only events that
        // arrive now can be history. Later events may have older times too, if the engine's clock is set back.
        let history = (opened.engine_nanos, clock::deadline(HISTORY_COMES_FIRST));
        let mut stream = opened.events;
        let mut lines = BytesMut::new();
        self.sync(opened.containers)?;
        let mut next_look = clock::deadline(crate::watcher::resync::first_pause(
            self.host.info.id,
            self.nodes(),
        ));
        loop {
            self.launch_inspects();
            let overdue = self
                .rereads
                .next_deadline()
                .map(tokio::time::Instant::from_std);
            // The rarest come first: deadlines, then commands, each of which waits for an engine's answer, then finished
            // reads. Events come last, because there can be floods of them.
            tokio::select! {
                biased;
                () = sleep_until(overdue) => {
                    for (object, read) in self.rereads.overdue(clock::instant()) {
                        self.launch(object, read);
                    }
                }
                () = sleep_until(Some(next_look.into())) => {
                    next_look = clock::deadline(crate::watcher::resync::pause(self.nodes()));
                    self.look_for_missed();
                }
                Some(command) = self.commands.recv() => self.obey(command),
                Some(landed) = self.flights.next(), if !self.flights.is_empty() => self.land(landed),
                frame = stream.frame() => {
                    let frame = match frame {
                        None => return Ok(()),
                        Some(Err(error)) => return Err(self.host.client.invalid_response(error)),
                        Some(Ok(frame)) => frame,
                    };
                    if let Ok(data) = frame.into_data() {
                        lines.extend_from_slice(&data);
                        self.take_lines(&mut lines, history)?;
                    }
                }
            }
        }
    }

    /// Records all containers that the engine has. The list itself is not kept, since it is as large as the result.
    fn sync(&mut self, body: Bytes) -> Result<(), Error> {
        let items: Vec<&RawValue> = serde_json::from_slice(&body)
            .map_err(|error| self.host.client.invalid_response(error))?;
        let mut listed = Vec::with_capacity(items.len());
        let (mut second, mut rank) = (0, 0);
        for item in items {
            match Container::read(item.get().as_bytes(), &self.host.info) {
                Ok(mut container) => {
                    // The list is newest first. Containers of the same second keep the engine's order.
                    rank = if container.created_nanos == second {
                        rank + 1
                    } else {
                        0
                    };
                    second = container.created_nanos;
                    container.created_nanos += 999_999_999 - rank;
                    self.remember(&mut container, false);
                    self.inspects.push_back(container.id);
                    listed.push(container);
                }
                Err(error) => tracing::warn!(%error, "a container of this engine cannot be read"),
            }
        }
        self.inventory.replace_node(self.host.info.id, listed);
        self.host.show_listed();
        self.blind.clear();
        self.note_usage_known();
        Ok(())
    }

    /// Forgets the unfinished work of a broken stream. Its waiters are served by the next sync.
    fn reset(&mut self) {
        self.host.show_unlisted();
        self.blind.extend(self.rereads.clear());
        self.flights = FuturesUnordered::new();
        self.creates.clear();
        self.told.clear();
        self.parted.clear();
        self.inspects.clear();
        self.inspecting = 0;
        self.images_due = Due::default();
    }
}

async fn lost(health: &mut watch::Receiver<Health>) {
    // An error means that the host has left the cluster, which is a loss too.
    let _ = health
        .wait_for(|health| health.liveness == Liveness::Down)
        .await;
}

async fn sleep_until(deadline: Option<tokio::time::Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
