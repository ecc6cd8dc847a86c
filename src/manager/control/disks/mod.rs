//! Checks the disks of nodes, and removes unused images from those that fill up.
//!
//! **Invariant**: a slow node delays only its own check.

mod check;
mod collection;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_engine::Host;
use flotilla_model::NodeId;
use flotilla_planner::disks::records;
use flotilla_runtime::clock;
use flotilla_state::monitoring::MonitoringStep;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;

use crate::{Core, Error, Images, Leadership};

pub(crate) use check::remove_traces;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CONCURRENT_CHECKS: usize = 8;
/// The interval is at least this long for each node, so a large cluster makes five checks a second.
const SPACING: Duration = Duration::from_millis(200);
/// How long notes about images are kept, besides two intervals.
const NOTE_LIFETIME: Duration = Duration::from_mins(10);

/// Measures disks and collects unused images.
#[derive(Debug)]
pub struct Disks {
    core: Arc<Core>,
    images: Arc<Images>,
    /// Held during a collection, so that two nodes never count each other's copies.
    collecting: tokio::sync::Mutex<()>,
    /// The digests that registries did not confirm, each with the time of the next attempt.
    unconfirmed: Mutex<BTreeMap<String, Instant>>,
    /// The nodes from which the images of earlier versions were removed.
    pruned: Mutex<BTreeSet<NodeId>>,
}

/// The outcome of one node's check.
struct Checked {
    node: NodeId,
    /// True if images were removed, so that the next check is due at once.
    is_collecting: bool,
}

impl Disks {
    pub(crate) fn new(core: &Arc<Core>, images: &Arc<Images>) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            images: Arc::clone(images),
            collecting: tokio::sync::Mutex::default(),
            unconfirmed: Mutex::default(),
            pruned: Mutex::default(),
        })
    }

    /// Checks each node once per interval while this manager leads. Runs until it is cancelled.
    pub(crate) async fn maintain(self: Arc<Self>) {
        let mut last: BTreeMap<NodeId, (Instant, bool)> = BTreeMap::new();
        let (mut running, mut checks) = (BTreeSet::new(), FuturesUnordered::new());
        let mut next_expiry = clock::instant();
        loop {
            tokio::select! {
                biased;
                Some(Checked { node, is_collecting }) = checks.next() => {
                    running.remove(&node);
                    last.insert(node, (clock::instant(), is_collecting));
                }
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
            let (cluster, hosts, now) = (
                self.core.cluster(),
                self.core.fleet.hosts(),
                clock::instant(),
            );
            let setting = cluster.policy().monitoring.disk_check_interval;
            let interval = setting
                .unwrap_or_default()
                .max(SPACING.mul_f64(hosts.len() as f64));
            if now >= next_expiry {
                next_expiry = now + NOTE_LIFETIME;
                let before = clock::now().checked_sub(NOTE_LIFETIME + interval * 2);
                self.core
                    .image_notes
                    .lock()
                    .expire(before.unwrap_or_default());
                last.retain(|node, _| hosts.contains_key(node));
            }
            if setting.is_none() || self.core.monitoring_term().is_none() {
                continue;
            }
            let is_due = |node: &NodeId| {
                !running.contains(node)
                    && last
                        .get(node)
                        .is_none_or(|(at, is_collecting)| *is_collecting || now >= *at + interval)
                    && cluster.is_ready(*node)
            };
            let due = hosts
                .values()
                .filter(|it| is_due(&it.info.id) && it.is_up() && it.is_synced());
            let mut due: Vec<_> = due.collect();
            due.sort_by_key(|it| {
                last.get(&it.info.id)
                    .map(|(at, is_collecting)| (!is_collecting, *at))
            });
            for host in due.into_iter().take(CONCURRENT_CHECKS - running.len()) {
                let was_collecting = last.get(&host.info.id).is_some_and(|(_, it)| *it);
                running.insert(host.info.id);
                checks.push(self.maintain_node(Arc::clone(host), was_collecting));
            }
        }
    }

    async fn maintain_node(&self, host: Arc<Host>, was_collecting: bool) -> Checked {
        let work = async {
            let Some(term) = self.core.monitoring_term() else {
                return Ok(false);
            };
            self.update_records(&term, &host).await?;
            self.check(&term, &host).await?;
            self.collect_if_full(&host, was_collecting).await
        };
        let is_collecting = Box::pin(work).await.unwrap_or_else(|error: Error| {
            tracing::debug!(node = %host.info.name, %error, "a disk check was not completed");
            false
        });
        Checked {
            node: host.info.id,
            is_collecting,
        }
    }

    async fn update_records(&self, term: &Leadership, host: &Host) -> Result<(), Error> {
        let node = host.info.id;
        let changed = {
            let notes = self.core.image_notes.lock();
            self.core.view(|view| {
                let seen = view
                    .inventory
                    .node(node)
                    .filter(|_| view.is_observable(node))?;
                records::changes(view, seen, &notes)
            })
        };
        match changed {
            Some(changed) => {
                self.core
                    .step_monitoring(term, MonitoringStep::SetImages { node, changed })
                    .await
            }
            None => Ok(()),
        }
    }
}
