//! An in-memory Docker Engine, and the [`checker`] of cluster invariants.
//!
//! [`Engine`] models containers, networks, volumes, images and events, and responds like Docker Engine 28.5.2. It opens
//! no sockets, never waits and runs no processes. The simulation calls it in memory; the integration tests serve it on
//! sockets and compare it with a real engine.
//!
//! **Invariant**: a change and its events become visible atomically, and event times are monotonic.

pub mod checker;

pub mod agents;
mod archives;
mod containers;
mod health;
mod images;
mod journal;
mod keepers;
mod networks;
mod output;
mod ports;
mod render;
mod routes;
mod switches;
#[cfg(test)]
mod tests;
mod trees;
mod usage;
mod volumes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use serde_json::Value;
use tokio::sync::mpsc;

pub use containers::{Container, Phase};
pub use images::Image;
pub use keepers::KeeperRun;
pub use networks::{Attachment, Network};
pub use output::PrintingRun;
pub use ports::Bound;
pub use render::Identity;
pub use routes::{EngineRequest, ResponseBody, error, unversioned};
pub use volumes::{Mount, Volume};

use flotilla_runtime::clock;

use containers::Waiter;
use render::Counts;

/// The number of past events that a real engine buffers.
const EVENT_BUFFER_SIZE: usize = 256;
/// An event subscriber that lags by this many events is dropped.
const SUBSCRIBER_BACKLOG: usize = 65_536;
/// The first sequence number for network, volume and image IDs.
const FIRST_OBJECT_ID: u64 = 1 << 40;

/// The status and message of an error response.
pub type ApiError = (u16, String);

#[derive(Debug, Default)]
struct State {
    /// The engine's unique number.
    engine: u64,
    containers: BTreeMap<String, Container>,
    /// Container IDs by creation time, which is unique within an engine.
    order: BTreeMap<i64, String>,
    names: BTreeMap<String, String>,
    /// The containers whose removal is in progress.
    removing: BTreeSet<String>,
    next: u64,
    /// By ID.
    networks: BTreeMap<String, Network>,
    /// By name.
    volumes: BTreeMap<String, Volume>,
    /// By ID.
    images: BTreeMap<String, Image>,
    /// The number of network, volume and image IDs generated.
    object_ids: u64,
    last: i64,
    buffered_events: VecDeque<(i64, Bytes)>,
    subscribers: Vec<mpsc::Sender<Bytes>>,
    waiters: Vec<Waiter>,
    journal: Option<journal::Journal>,
    printing_runs: Vec<PrintingRun>,
    usage: usage::Usage,
}

/// An in-memory Docker Engine.
#[derive(Debug)]
pub struct Engine {
    identity: Identity,
    state: Mutex<State>,
}

impl Engine {
    /// Creates an engine with `containers` running containers. If `labelled`, every five form a Compose project.
    pub fn new(identity: Identity, containers: usize, labelled: bool) -> Self {
        let number = identity.number;
        let begin = now() - 3_600_000_000_000;
        let mut state = State {
            engine: number,
            next: containers as u64,
            ..State::default()
        };
        let busybox = Image::busybox();
        state.images.insert(busybox.id.clone(), busybox);
        state.add_predefined(begin);
        let bridge = Attachment {
            name: "bridge".to_owned(),
            id: render::network_ids(number)[2].clone(),
            ..Attachment::default()
        };
        for index in 0..containers as u64 {
            let global = number * containers as u64 + index;
            let labels = if labelled {
                vec![
                    (
                        "com.docker.compose.project".to_owned(),
                        format!("p{}", global / 5),
                    ),
                    ("com.docker.compose.service".to_owned(), "web".to_owned()),
                ]
            } else {
                Vec::new()
            };
            // Creation times are 100 ms apart, so that several share a second but none are equal.
            let at = begin + (global as i64 % 30_000) * 100_000_000 + index as i64;
            state.insert(Container {
                number: global,
                name: format!("c{global}"),
                labels,
                phase: Phase::Running,
                started: Some(at + 50_000_000),
                networks: vec![bridge.clone()],
                ..Container::plain(render::id(number, index), at)
            });
        }
        Self {
            identity,
            state: Mutex::new(state),
        }
    }

    /// Returns the node's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.identity.name
    }

    /// Returns all containers, sorted by ID.
    #[must_use]
    pub fn containers(&self) -> Vec<Container> {
        self.lock().containers.values().cloned().collect()
    }

    /// Returns the full IDs of all containers, sorted.
    #[must_use]
    pub fn ids(&self) -> Vec<String> {
        self.lock().containers.keys().cloned().collect()
    }

    /// Emits a container event with one identifying attribute, without changing any state.
    pub fn tell(&self, id: &str, action: &str, attribute: (&str, &str)) {
        self.lock().container_event(id, action, &[attribute]);
    }

    fn info(&self) -> String {
        let state = self.lock();
        let count = |phase| {
            state
                .containers
                .values()
                .filter(|container| container.phase == phase)
                .count()
        };
        let counts = Counts {
            all: state.containers.len(),
            running: count(Phase::Running),
            paused: count(Phase::Paused),
        };
        drop(state);
        render::info(&self.identity, counts, now())
    }

    /// Simulates a crash and restart: running containers exit without events, and event streams close.
    pub fn restart(&self) {
        let mut state = self.lock();
        state.buffered_events.clear();
        state.subscribers.clear();
        state.end_all(137);
    }

    /// Simulates a restart with `live-restore`, which loses only the buffered events.
    pub fn forget_events(&self) {
        self.lock().buffered_events.clear();
    }

    /// Stops all containers as in a graceful shutdown, in which they exit with 0 on SIGTERM.
    pub fn stop_all(&self) {
        self.lock().end_all(0);
    }

    /// Returns true if an event stream is open.
    pub fn has_subscribers(&self) -> bool {
        self.lock().subscribers.iter().any(|one| !one.is_closed())
    }

    /// Closes all event streams.
    pub fn drop_subscribers(&self) {
        self.lock().subscribers.clear();
    }

    /// Returns the buffered events from `since` on.
    fn buffered_events(&self, since: Option<i64>) -> Vec<u8> {
        let state = self.lock();
        let since = since.unwrap_or_default();
        let lines = state.buffered_events.iter().filter(|(at, _)| *at >= since);
        lines.flat_map(|(_, line)| line.to_vec()).collect()
    }

    /// Streams the buffered events from `since` (nanoseconds since 1970) on, followed by new ones.
    fn subscribe(&self, since: Option<i64>) -> mpsc::Receiver<Bytes> {
        let mut state = self.lock();
        let (sender, receiver) = mpsc::channel(SUBSCRIBER_BACKLOG);
        if let Some(since) = since {
            for (_, line) in state.buffered_events.iter().filter(|(at, _)| *at >= since) {
                // The channel is larger than the event buffer.
                drop(sender.try_send(line.clone()));
            }
        }
        state.subscribers.push(sender);
        receiver
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Generates an ID for a network, volume or image.
    fn fresh_id(&mut self) -> String {
        self.object_ids += 1;
        render::id(self.engine, FIRST_OBJECT_ID + self.object_ids)
    }

    fn event(&mut self, kind: &str, action: &str, actor: &str, attributes: &[(&str, &str)]) {
        let at = self.tick();
        let line = Bytes::from(render::event(kind, action, actor, attributes, at));
        if self.buffered_events.len() == EVENT_BUFFER_SIZE {
            self.buffered_events.pop_front();
        }
        self.buffered_events.push_back((at, line.clone()));
        self.subscribers
            .retain(|subscriber| subscriber.try_send(line.clone()).is_ok());
    }

    fn tick(&mut self) -> i64 {
        self.last = now().max(self.last + 1);
        self.last
    }
}

fn now() -> i64 {
    i64::try_from(clock::now().as_nanosecond()).unwrap_or(i64::MAX)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns the entries of a JSON object of strings.
fn pairs(value: &Value) -> Vec<(String, String)> {
    let members = value.as_object().into_iter().flatten();
    members
        .map(|(key, value)| (key.clone(), text(value)))
        .collect()
}
