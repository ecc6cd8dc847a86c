//! CPU and memory usage of containers, sampled on demand from one-shot stats.
//!
//! A lookup returns cached values and registers interest for a short time. Each node with interest has a sampling task.
//! Lookups do not lock the inventory, so they are safe while a view is held.
//!
//! **Invariant**: no engine is polled without interest, and more lookups do not cause more requests.

mod reading;
mod samples;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_model::inventory::Container;
use flotilla_model::{ContainerId, NodeId};
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Tasks;
use flotilla_runtime::wait::either;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _};
use http::StatusCode;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::{EngineCall, Fleet, Host};

pub use reading::Reading;
pub use samples::Used;
use samples::{SECOND_SAMPLE_DELAY, Samples};

/// How long sampling continues after a lookup.
const INTEREST_TTL: Duration = Duration::from_secs(15);
/// Nodes sampled concurrently.
const MAX_CONCURRENT_NODES: usize = 16;
/// Containers of one node sampled concurrently.
const MAX_CONCURRENT_CONTAINERS: usize = 4;
/// The mean interval between requests across all engines: 200 a second.
const REQUEST_SPACING: Duration = Duration::from_millis(5);
/// The rate limiter's burst allowance, as time at the mean rate.
const BURST: Duration = Duration::from_secs(10);
/// Timeout for one reading.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which a node yields its permit.
const TIME_SLICE: Duration = Duration::from_secs(10);
/// How often [`Fleet::measure`] checks for fresh samples.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Fleet {
    /// Returns a container's latest usage. `None` on the first lookup, if it is not running, or if its node is down.
    pub fn used_by(&self, container: &Container) -> Option<Used> {
        let host = self
            .host(&container.host.id)
            .filter(|_| container.state.is_up())?;
        self.usage
            .subscribe(&host, Some(container.id), clock::deadline(INTEREST_TTL))
    }

    /// Returns the total usage of a node's containers. `None` until all are sampled, or if the node is down.
    pub fn used_on(&self, node: NodeId) -> Option<Used> {
        self.usage
            .subscribe(&self.host(&node)?, None, clock::deadline(INTEREST_TTL))
    }

    /// Waits for fresh usage of all nodes, for one-off callers. Omits nodes that exceed the timeout.
    pub fn measure(&self, timeout: Duration) -> BoxFuture<'_, BTreeMap<NodeId, Used>> {
        Box::pin(async move {
            let started_at = clock::instant();
            let until = clock::deadline(timeout);
            let fresh = |host: &Arc<Host>| {
                let used = self.usage.subscribe(host, None, until)?;
                (used.at >= started_at).then_some((host.info.id, used))
            };
            self.usage.wake.notify_waiters();
            loop {
                let hosts = self.hosts();
                let known: BTreeMap<_, _> = hosts.values().filter_map(fresh).collect();
                let readable = hosts.values().filter(|host| is_readable(host));
                if known.len() >= readable.count() || clock::instant() >= until {
                    return known;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        })
    }
}

impl Host {
    /// Reads a container's counters once. `None` if the engine does not respond.
    pub fn read_counters(&self, container: ContainerId) -> BoxFuture<'_, Option<Reading>> {
        Box::pin(read(self, container))
    }
}

/// The shared sampler.
#[derive(Debug)]
pub(super) struct Usage {
    /// Each entry has one task, which removes it on exit.
    nodes: Mutex<BTreeMap<NodeId, Samples>>,
    permits: Semaphore,
    /// When all requests so far would have been sent at the mean rate.
    reserved_until: Mutex<Instant>,
    /// Wakes the sampling tasks early.
    wake: Notify,
    tasks: Tasks,
}

impl Usage {
    pub(super) fn new(tasks: Tasks) -> Arc<Self> {
        Arc::new(Self {
            nodes: Mutex::default(),
            permits: Semaphore::new(MAX_CONCURRENT_NODES),
            reserved_until: Mutex::new(clock::instant()),
            wake: Notify::new(),
            tasks,
        })
    }

    fn subscribe(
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
            .subscribe(container, until)
    }

    /// Samples a node until all interest and samples have expired, or it goes down.
    async fn follow(self: Arc<Self>, host: Arc<Host>) {
        let rounds = async {
            while !self.with(&host, |samples| samples.is_empty()) {
                let wake = self.wake.notified();
                self.round(&host).await;
                let _ = tokio::time::timeout(SECOND_SAMPLE_DELAY, wake).await;
            }
        };
        self.tasks.stopping().run(either(host.lost(), rounds)).await;
        self.nodes.lock().remove(&host.info.id);
    }

    async fn round(&self, host: &Host) {
        let _permit = self.permits.acquire().await;
        let now = clock::instant();
        let running = running_on(host);
        self.with(host, |samples| samples.expire(&running, now));
        stream::iter(self.with(host, |samples| samples.due(&running, now)))
            .take_until(tokio::time::sleep(TIME_SLICE))
            .for_each_concurrent(MAX_CONCURRENT_CONTAINERS, |container| {
                self.sample(host, container)
            })
            .await;
        self.with(host, |samples| samples.update_total(&running, now));
    }

    async fn sample(&self, host: &Host, container: ContainerId) {
        tokio::time::sleep(self.reserve_request(clock::instant())).await;
        let reading = read(host, container).await;
        self.with(host, |samples| {
            samples.record(container, reading, clock::instant())
        });
    }

    /// Reserves a request with the rate limiter, and returns how long it must wait.
    fn reserve_request(&self, now: Instant) -> Duration {
        let mut reserved_until = self.reserved_until.lock();
        *reserved_until = now.max(*reserved_until) + REQUEST_SPACING;
        reserved_until.saturating_duration_since(now + BURST)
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
    let reply = tokio::time::timeout(READ_TIMEOUT, host.call(call))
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
    fn requests_are_rate_limited_after_a_burst() {
        let usage = Usage::new(Tasks::new());
        let now = clock::instant();
        let waits: Vec<_> = (0..2200)
            .map(|_| usage.reserve_request(now).as_millis())
            .collect();
        assert_eq!([waits[1999], waits[2000], waits[2199]], [0, 5, 1000]);
        assert_eq!(usage.reserve_request(now + BURST), Duration::ZERO);
    }
}
