//! The CPU and memory that containers use: one reader of one-shot stats for all who want to know.
//!
//! A look-up answers from memory at once and registers interest for a short while. A node with such interest has a task that
//! reads its engine. Look-ups do not lock the inventory, so they may be made within a view.
//!
//! **Invariant**: no engine is asked without interest, and more look-ups do not cause more requests.

mod reading;
mod samples;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_model::inventory::Container;
use flotilla_model::{ContainerId, NodeId};
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Tasks;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _};
use http::StatusCode;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::{EngineCall, Fleet, Host};
use reading::Reading;

pub use samples::Used;
use samples::{SOON, Samples};

/// The time for which a look-up keeps its figures fresh.
const INTEREST: Duration = Duration::from_secs(15);
/// Nodes asked at once.
const NODES: usize = 16;
/// Containers of one node asked at once.
const CONTAINERS: usize = 4;
/// The mean pause between two requests, over all engines: 200 a second.
const APART: Duration = Duration::from_millis(5);
/// After a rest, the requests of this much time may leave without a pause.
const BURST: Duration = Duration::from_secs(10);
/// Time limit for one reading.
const PATIENCE: Duration = Duration::from_secs(5);
/// The time after which a node lets others have their turn.
const TURN: Duration = Duration::from_secs(10);
/// The pause between two looks of a caller that waits for figures.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

impl Fleet {
    /// The last figures of a container. `None` at the first look, if it does not run, and if its node is down.
    pub fn used_by(&self, container: &Container) -> Option<Used> {
        let host = self
            .host(&container.host.id)
            .filter(|_| container.state.is_up())?;
        self.usage
            .want(&host, Some(container.id), clock::deadline(INTEREST))
    }

    /// The last figures of all containers of a node together. `None` until each was read, and if the node is down.
    pub fn used_on(&self, node: NodeId) -> Option<Used> {
        self.usage
            .want(&self.host(&node)?, None, clock::deadline(INTEREST))
    }

    /// Waits for fresh figures of all nodes, for a caller that looks only once. Nodes that take longer are missing.
    pub fn measure(&self, patience: Duration) -> BoxFuture<'_, BTreeMap<NodeId, Used>> {
        Box::pin(async move {
            let (began, until) = (clock::instant(), clock::deadline(patience));
            let fresh = |host: &Arc<Host>| {
                let used = self.usage.want(host, None, until)?;
                (used.at >= began).then_some((host.info.id, used))
            };
            self.usage.hurry.notify_waiters();
            loop {
                let hosts = self.hosts();
                let known: BTreeMap<_, _> = hosts.values().filter_map(fresh).collect();
                let readable = hosts.values().filter(|host| is_readable(host));
                if known.len() >= readable.count() || clock::instant() >= until {
                    return known;
                }
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        })
    }
}

/// The shared reader.
#[derive(Debug)]
pub(super) struct Usage {
    /// Each entry has one task, which removes it in the end.
    nodes: Mutex<BTreeMap<NodeId, Samples>>,
    turns: Semaphore,
    /// The time at which all requests so far would have left, were there no bursts.
    booked: Mutex<Instant>,
    /// Ends the pauses of the tasks.
    hurry: Notify,
    tasks: Tasks,
}

impl Usage {
    pub(super) fn new(tasks: Tasks) -> Arc<Self> {
        Arc::new(Self {
            nodes: Mutex::default(),
            turns: Semaphore::new(NODES),
            booked: Mutex::new(clock::instant()),
            hurry: Notify::new(),
            tasks,
        })
    }

    fn want(
        self: &Arc<Self>,
        host: &Arc<Host>,
        container: Option<ContainerId>,
        until: Instant,
    ) -> Option<Used> {
        if !is_readable(host) {
            return None;
        }
        let mut nodes = self.nodes.lock();
        if !nodes.contains_key(&host.info.id) {
            let span = tracing::info_span!(parent: None, "usage", node = %host.info.name);
            self.tasks
                .spawn(span, Arc::clone(self).follow(Arc::clone(host)));
        }
        nodes
            .entry(host.info.id)
            .or_default()
            .want(container, until)
    }

    /// Reads a node's containers until nothing is wanted or known of it, or it is lost.
    async fn follow(self: Arc<Self>, host: Arc<Host>) {
        let mut stopping = self.tasks.stopping();
        let rounds = async {
            while !self.with(&host, |samples| samples.is_empty()) {
                let hurry = self.hurry.notified();
                self.round(&host).await;
                let _ = tokio::time::timeout(SOON, hurry).await;
            }
        };
        tokio::select! {
            biased;
            () = stopping.wait() => {}
            _ = host.lost() => {}
            () = rounds => {}
        }
        self.nodes.lock().remove(&host.info.id);
    }

    async fn round(&self, host: &Host) {
        let _turn = self.turns.acquire().await;
        let (now, running) = (clock::instant(), running_on(host));
        self.with(host, |samples| samples.expire(&running, now));
        stream::iter(self.with(host, |samples| samples.due(&running, now)))
            .take_until(tokio::time::sleep(TURN))
            .for_each_concurrent(CONTAINERS, |container| self.sample(host, container))
            .await;
        self.with(host, |samples| samples.add_up(&running, now));
    }

    async fn sample(&self, host: &Host, container: ContainerId) {
        tokio::time::sleep(self.book(clock::instant())).await;
        let reading = read(host, container).await;
        self.with(host, |samples| {
            samples.record(container, reading, clock::instant())
        });
    }

    /// Books a request, and returns the time for which it has to wait.
    fn book(&self, now: Instant) -> Duration {
        let mut booked = self.booked.lock();
        *booked = now.max(*booked) + APART;
        booked.saturating_duration_since(now + BURST)
    }

    fn with<T>(&self, host: &Host, work: impl FnOnce(&mut Samples) -> T) -> T {
        work(self.nodes.lock().entry(host.info.id).or_default())
    }
}

fn is_readable(host: &Host) -> bool {
    host.is_up() && host.is_synced()
}

fn running_on(host: &Host) -> BTreeSet<ContainerId> {
    let inventory = host.inventory.read();
    let running = inventory
        .on_node(&host.info.id)
        .filter(|one| one.state.is_up());
    running.map(|container| container.id).collect()
}

async fn read(host: &Host, container: ContainerId) -> Option<Reading> {
    let call = EngineCall::get(format!(
        "/containers/{container}/stats?stream=false&one-shot=true"
    ));
    let reply = tokio::time::timeout(PATIENCE, host.call(call))
        .await
        .ok()?
        .ok()?;
    match reply.status {
        // The container has been removed meanwhile.
        StatusCode::NOT_FOUND => Some(Reading::default()),
        _ => Reading::parse(&reply.body),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_burst_requests_keep_their_pace() {
        let (usage, now) = (Usage::new(Tasks::new()), clock::instant());
        let waits: Vec<_> = (0..2200).map(|_| usage.book(now).as_millis()).collect();
        assert_eq!([waits[1999], waits[2000], waits[2199]], [0, 5, 1000]);
        assert_eq!(usage.book(now + BURST), Duration::ZERO);
    }
}
