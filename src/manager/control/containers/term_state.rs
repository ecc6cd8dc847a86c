//! What one term knows about the operations on containers that are in progress.

use std::collections::BTreeSet;

use flotilla_model::{ContainerId, RequestId};
use flotilla_planner::scheduler::Queue;
use flotilla_state::Cluster;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::spec_refresh;
use crate::InProgress;

/// The containers' part of a term.
#[derive(Debug)]
pub(crate) struct ContainerState {
    /// Creates and containers that clients are changing. Reconciliation waits until they are done.
    pub(crate) busy: InProgress<RequestId>,
    /// Containers that are being started. The networks that they join are in use.
    pub(crate) starting: InProgress<RequestId>,
    /// Containers that a job is starting without a restart policy, mostly for the first time. A client's stop waits for that.
    pub(crate) first_starts: InProgress<RequestId>,
    /// Request IDs that must not be used for another create, because an engine may still carry out an earlier one:
    /// those without a container when the term began, and those that could not be renewed after a create got no
    /// response.
    pub(crate) unanswered: Mutex<BTreeSet<RequestId>>,
    /// Superseded containers that clients have started to inspect their data.
    pub(crate) in_use: Mutex<BTreeSet<ContainerId>>,
    /// The creates that wait for capacity.
    pub(super) queue: Mutex<Queue>,
    /// Limits the concurrent refreshes of create specs.
    pub(super) spec_refreshes: Semaphore,
}

impl ContainerState {
    /// Creates the state of a term that begins with `cluster`.
    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self {
            busy: InProgress::default(),
            starting: InProgress::default(),
            first_starts: InProgress::default(),
            unanswered: Mutex::new(cluster.unbound_requests().collect()),
            in_use: Mutex::default(),
            queue: Mutex::default(),
            spec_refreshes: Semaphore::new(spec_refresh::MAX_CONCURRENCY),
        }
    }
}
