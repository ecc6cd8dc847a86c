//! What the leader has observed and reported: disks, images, alerts and the history.
//!
//! **Invariant**: everything here is bounded, and no other command reads it.

mod alerts;
mod history;

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_model::admin_api::{Alert, Disk};
use flotilla_model::disk::{DiskStatus, ImageRecord, ImageRecords};
use flotilla_model::history::{Entry, FailedTask, History, StoredDecision};
use flotilla_model::{NodeId, RequestId};
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};

use crate::{Change, Cluster, key};

pub use alerts::AlertRecord;
pub use history::FAILED_TASKS_PER_SERVICE;

/// A change of these records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MonitoringStep {
    /// Records the result of a disk check.
    SetDisks {
        /// The node.
        node: NodeId,
        /// The result.
        status: DiskStatus,
    },
    /// Updates the records of a node's images.
    SetImages {
        /// The node.
        node: NodeId,
        /// The changed records. `None` stands for an image that is gone.
        changed: BTreeMap<String, Option<ImageRecord>>,
    },
    /// Appends to the history.
    Record {
        /// Identifies this step, so that repeating it has no effect.
        batch: RequestId,
        /// The events, oldest first.
        entries: Vec<Entry>,
        /// The scheduling decisions, oldest first.
        decisions: Vec<StoredDecision>,
    },
    /// Keeps the log of a failed task.
    KeepLog(Box<FailedTask>),
    /// Begins, updates and ends alerts.
    SetAlerts {
        /// The alerts that begin. One that is already active only gets the new message.
        raised: Vec<Alert>,
        /// The numbers of the alerts that end.
        ended: Vec<u64>,
    },
    /// Records that the webhook has accepted a message.
    MarkDelivered {
        /// The alert's number.
        number: u64,
        /// True if the message was about its end.
        is_end: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Monitoring {
    disks: OrdMap<NodeId, Arc<DiskStatus>>,
    images: OrdMap<NodeId, Arc<ImageRecords>>,
    /// The estimated memory of each node's containers that have no placement.
    unmanaged_memory: OrdMap<NodeId, u64>,
    history: Arc<History>,
    last_batch: Option<RequestId>,
    decisions: Vector<Arc<StoredDecision>>,
    failed_tasks: Vector<Arc<FailedTask>>,
    /// The active alerts, and the ended ones that the webhook has yet to hear of.
    alerts: OrdMap<u64, Arc<AlertRecord>>,
    alerts_begun: u64,
}

/// The form of [`Monitoring`] in a snapshot.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StoredMonitoring {
    disks: Vec<(NodeId, DiskStatus)>,
    images: Vec<(NodeId, ImageRecords)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unmanaged_memory: Vec<(NodeId, u64)>,
    history: Vec<Entry>,
    last_batch: Option<RequestId>,
    decisions: Vec<StoredDecision>,
    failed_tasks: Vec<FailedTask>,
    alerts: Vec<(u64, AlertRecord)>,
    alerts_begun: u64,
}

impl Cluster {
    /// Returns the result of a node's last disk check, unless checks are off.
    pub fn disks(&self, node: NodeId) -> Option<&DiskStatus> {
        self.policy().monitoring.disk_check_interval?;
        self.monitoring.disks.get(&node).map(Arc::as_ref)
    }

    /// Returns the estimated memory of a node's containers that have no placement, in bytes.
    pub fn unmanaged_memory(&self, node: NodeId) -> u64 {
        let known = self.monitoring.unmanaged_memory.get(&node);
        known.copied().unwrap_or_default()
    }

    /// Returns the disk that keeps a node from taking new work.
    pub fn full_disk(&self, node: NodeId) -> Option<Disk> {
        self.disks(node)?.full(self.policy().monitoring.disk_limit?)
    }

    /// Returns the records of a node's images, which begin just before its first disk check. `None` if checks are off.
    pub fn image_records(&self, node: NodeId) -> Option<&ImageRecords> {
        self.policy().monitoring.disk_check_interval?;
        self.monitoring.images.get(&node).map(Arc::as_ref)
    }
}

pub(crate) fn step(cluster: &mut Cluster, step: MonitoringStep) -> Change {
    let now = cluster.now;
    let services = cluster.services.clone();
    let has_webhook = cluster.policy().monitoring.alert_webhook.is_some();
    let records = Arc::make_mut(&mut cluster.monitoring);
    match step {
        MonitoringStep::SetDisks { node, .. } | MonitoringStep::SetImages { node, .. }
            if !cluster.nodes.contains_key(&node) => {}
        MonitoringStep::SetDisks { node, status } => {
            records.disks.insert(node, Arc::new(status));
        }
        MonitoringStep::SetImages { node, changed } => {
            let images = Arc::make_mut(records.images.entry(node).or_default());
            for (id, record) in changed {
                match record {
                    Some(record) => images.insert(id, record),
                    None => images.remove(&id),
                };
            }
        }
        MonitoringStep::Record {
            batch,
            entries,
            decisions,
        } => {
            records.record(batch, entries, decisions);
            records.retain_logs(|it| services.contains_key(&it.task.service));
        }
        MonitoringStep::KeepLog(failed) if !services.contains_key(&failed.task.service) => {}
        MonitoringStep::KeepLog(failed) => records.keep_log(*failed),
        MonitoringStep::SetAlerts { raised, ended } => {
            records.set_alerts(raised, &ended, now, has_webhook);
        }
        MonitoringStep::MarkDelivered { number, is_end } => records.mark_delivered(number, is_end),
    }
    Change::Monitoring
}

pub(crate) fn set_unmanaged_memory(cluster: &mut Cluster, node: NodeId, bytes: u64) {
    if cluster.nodes.contains_key(&node) {
        let records = Arc::make_mut(&mut cluster.monitoring);
        records.unmanaged_memory.insert(node, bytes);
    }
}

pub(crate) fn forget_node(cluster: &mut Cluster, node: NodeId) {
    let records = Arc::make_mut(&mut cluster.monitoring);
    records.disks.remove(&node);
    records.images.remove(&node);
    records.unmanaged_memory.remove(&node);
}

/// Returns the nodes whose disks or unmanaged memory differ from `before`.
pub(crate) fn changed_nodes(cluster: &Cluster, before: &Cluster) -> Vec<NodeId> {
    let (now, before) = (&cluster.monitoring, &before.monitoring);
    if Arc::ptr_eq(now, before) {
        return Vec::new();
    }
    let disks = before.disks.diff(&now.disks).map(|item| key(&item));
    let memory = before.unmanaged_memory.diff(&now.unmanaged_memory);
    disks.chain(memory.map(|item| key(&item))).collect()
}

impl Monitoring {
    /// Returns its form in a snapshot, or `None` if there is nothing to store.
    pub(crate) fn stored(&self) -> Option<StoredMonitoring> {
        fn pairs<K: Ord + Copy, V: Clone>(map: &OrdMap<K, Arc<V>>) -> Vec<(K, V)> {
            map.iter().map(|(key, it)| (*key, V::clone(it))).collect()
        }
        fn items<V: Clone>(list: &Vector<Arc<V>>) -> Vec<V> {
            list.iter().map(|it| V::clone(it)).collect()
        }
        (*self != Self::default()).then(|| StoredMonitoring {
            disks: pairs(&self.disks),
            images: pairs(&self.images),
            unmanaged_memory: self.unmanaged_memory.clone().into_iter().collect(),
            history: self.history.oldest_first(),
            last_batch: self.last_batch,
            decisions: items(&self.decisions),
            failed_tasks: items(&self.failed_tasks),
            alerts: pairs(&self.alerts),
            alerts_begun: self.alerts_begun,
        })
    }
}

impl From<StoredMonitoring> for Monitoring {
    fn from(stored: StoredMonitoring) -> Self {
        fn map<K: Ord + Clone, V>(pairs: Vec<(K, V)>) -> OrdMap<K, Arc<V>> {
            pairs
                .into_iter()
                .map(|(key, it)| (key, Arc::new(it)))
                .collect()
        }
        let mut history = History::default();
        history.extend(stored.history);
        Self {
            disks: map(stored.disks),
            images: map(stored.images),
            unmanaged_memory: stored.unmanaged_memory.into_iter().collect(),
            history: Arc::new(history),
            last_batch: stored.last_batch,
            decisions: stored.decisions.into_iter().map(Arc::new).collect(),
            failed_tasks: stored.failed_tasks.into_iter().map(Arc::new).collect(),
            alerts: map(stored.alerts),
            alerts_begun: stored.alerts_begun,
        }
    }
}
