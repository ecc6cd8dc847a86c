//! The cluster's last 20,000 events, in the order they arrived.
//!
//! A follower keeps a position and reads from the ring, so a slow one costs the others nothing. A follower that falls
//! behind the ring misses the events that have left it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api_compat::event::Origin;
use bytes::Bytes;
use flotilla_model::inventory::NodeInfo;
use raft_store::watch;

/// Events kept, in memory only.
const CAPACITY: usize = 20_000;

/// One event, ready for clients.
#[derive(Debug)]
pub struct Happened {
    /// The event's number, in the order of arrival.
    pub number: u64,
    /// The event's time by the manager's clock: the engine's time, corrected by the difference of the clocks.
    pub at_nanos: i64,
    /// The node of the event. `None` if it is about the cluster.
    pub host: Option<Arc<NodeInfo>>,
    /// The line for clients, with the node's attributes and a line feed.
    pub line: Bytes,
}

impl Happened {
    /// The event's node, as events name it.
    pub fn origin(&self) -> Origin<'_> {
        let host = self.host.as_ref();
        host.map(|host| host.origin()).unwrap_or_default()
    }
}

/// The cluster's events.
#[derive(Debug)]
pub struct Ring {
    kept: Mutex<Kept>,
    newest: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Kept {
    /// The number of the first event kept.
    first: u64,
    events: VecDeque<Arc<Happened>>,
    overlays: BTreeSet<String>,
}

impl Default for Ring {
    fn default() -> Self {
        Self::new()
    }
}

impl Ring {
    /// Creates an empty ring.
    pub fn new() -> Self {
        Self {
            kept: Mutex::default(),
            newest: watch::Sender::new(0),
        }
    }

    /// Adds an event of a node and wakes the followers.
    pub fn push(&self, at_nanos: i64, host: &Arc<NodeInfo>, line: Bytes) {
        self.add(at_nanos, Some(Arc::clone(host)), line);
    }

    /// Adds an event about the cluster and wakes the followers.
    pub fn push_of_cluster(&self, at_nanos: i64, line: Bytes) {
        self.add(at_nanos, None, line);
    }

    /// Sets the names of the networks that cross hosts. Their `create` and `destroy` are events of the cluster, not of nodes.
    pub fn set_overlays(&self, names: BTreeSet<String>) {
        self.lock().overlays = names;
    }

    /// Returns true if a network of this name crosses hosts.
    pub fn is_overlay(&self, name: &str) -> bool {
        self.lock().overlays.contains(name)
    }

    fn add(&self, at_nanos: i64, host: Option<Arc<NodeInfo>>, line: Bytes) {
        let next = {
            let mut kept = self.lock();
            let number = kept.first + kept.events.len() as u64;
            kept.events.push_back(Arc::new(Happened {
                number,
                at_nanos,
                host,
                line,
            }));
            if kept.events.len() > CAPACITY {
                kept.events.pop_front();
                kept.first += 1;
            }
            number + 1
        };
        self.newest.send_replace(next);
    }

    /// The number that the next event will have, and a signal for its arrival.
    pub fn follow(&self) -> (u64, watch::Receiver<u64>) {
        let receiver = self.newest.subscribe();
        let kept = self.lock();
        (kept.first + kept.events.len() as u64, receiver)
    }

    /// Returns up to `limit` events from number `from` on.
    pub fn since(&self, from: u64, limit: usize) -> Vec<Arc<Happened>> {
        let kept = self.lock();
        let skip = usize::try_from(from.saturating_sub(kept.first)).unwrap_or(usize::MAX);
        kept.events.iter().skip(skip).take(limit).cloned().collect()
    }

    /// Returns all kept events before number `until`, sorted by time rather than arrival.
    pub fn history(&self, until: u64) -> Vec<Arc<Happened>> {
        let mut events: Vec<_> = {
            let kept = self.lock();
            kept.events
                .iter()
                .take_while(|e| e.number < until)
                .cloned()
                .collect()
        };
        events.sort_by_key(|happened| happened.at_nanos);
        events
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
