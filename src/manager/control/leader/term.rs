//! The data of one term of leadership: decisions and jobs in progress, and the scheduler's state.
//!
//! A term can end at any moment, and the next one may begin here or in another process. So everything that must not
//! be lost is in the replicated state. The next term checks all objects again.
//!
//! **Invariant**: a leader that steps down drops this data and nothing else. No reservation exists only here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use flotilla_model::{ContainerId, Key, NetworkId, RequestId, ServiceId, TaskId};
use flotilla_planner::reconcile::{Backlogs, StaleTag};
use flotilla_planner::scheduler::Scheduler;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Tasks;
use flotilla_state::Cluster;
use jiff::Timestamp;
use parking_lot::Mutex;
use raft_store::{ProposeError, Store};
use tokio::sync::Semaphore;

use crate::Error;
use crate::agents::tracker::AgentTracker;
use crate::autoscaling::ScalingState;
use crate::containers::spec_refresh;
use crate::leader::attempts::Attempts;
use crate::leader::in_progress::{InProgress, Mark};
use crate::leader::log::Log;
use crate::leader::passes::Passes;
use crate::leader::work_queue::WorkQueue;
use crate::metrics::Metrics;
use crate::networks::switches::SwitchQueue;
use crate::protection::ProtectionState;
use crate::services::tag_pulls::TagPulls;

/// One term of leadership.
#[derive(Debug)]
pub(crate) struct Term {
    /// Commits the decisions of this term.
    pub(crate) log: Log,
    /// When the term began.
    pub(crate) began: Instant,
    /// The time of the last command of earlier terms.
    pub(crate) last_earlier_command: Timestamp,
    /// The scheduler's state between decisions.
    pub(crate) scheduler: Arc<Mutex<Scheduler>>,
    /// Creates and containers that clients are changing. Reconciliation waits until they are done.
    pub(crate) busy: InProgress<RequestId>,
    /// Containers that are being started. The networks that they join are in use.
    pub(crate) starting: InProgress<RequestId>,
    /// Containers that a job is starting for the first time. A client's stop waits for that.
    pub(crate) first_starts: InProgress<RequestId>,
    /// Networks whose removal failed to commit, for example on a full disk. It may take effect later.
    pub(crate) pending_network_removals: Mutex<BTreeSet<NetworkId>>,
    /// Request IDs that must not be used for another create, because an engine may still carry out an earlier one:
    /// those without a container when the term began, and those that could not be renewed after a create got no
    /// response.
    pub(crate) unanswered: Mutex<BTreeSet<RequestId>>,
    /// The objects to check.
    pub(crate) queue: WorkQueue,
    /// The slots that rolling updates still have to visit.
    pub(crate) backlogs: Mutex<Backlogs>,
    /// Limits the concurrent refreshes of create specs.
    pub(crate) spec_refreshes: Semaphore,
    /// The overlay networks whose switches may need an update.
    pub(crate) switches: SwitchQueue,
    /// The configurations and reports of node agents.
    pub(crate) agents: AgentTracker,
    /// The work on protected volumes.
    pub(crate) protection: ProtectionState,
    /// The attempts of all jobs, and the times for the next ones.
    pub(crate) attempts: Mutex<Attempts>,
    /// Tags that may still point at their former images on some nodes.
    pub(crate) stale_tags: Mutex<BTreeSet<StaleTag>>,
    /// Superseded containers that clients have started to inspect their data.
    pub(crate) in_use: Mutex<BTreeSet<ContainerId>>,
    /// The background passes in progress.
    pub(super) passes: Passes,
    /// The tasks of services for which no node had capacity when they were last tried.
    pub(crate) unschedulable: Mutex<BTreeMap<ServiceId, BTreeSet<TaskId>>>,
    /// The latest pull of each tag that services use.
    pub(crate) tag_pulls: TagPulls,
    /// The latest decisions of autoscaling.
    pub(crate) autoscaler: ScalingState,
    /// The tasks that run as long as the term.
    pub(crate) tasks: Tasks,
}

impl Term {
    pub(crate) fn new(
        store: Store<Cluster>,
        raft_term: Option<u64>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        let unanswered = store.view().unbound_requests().collect();
        Self {
            unanswered: Mutex::new(unanswered),
            began: clock::instant(),
            last_earlier_command: store.view().now(),
            log: Log::new(store, raft_term, Arc::clone(metrics)),
            scheduler: Arc::default(),
            busy: InProgress::default(),
            starting: InProgress::default(),
            first_starts: InProgress::default(),
            pending_network_removals: Mutex::default(),
            queue: WorkQueue::default(),
            backlogs: Mutex::default(),
            spec_refreshes: Semaphore::new(spec_refresh::MAX_CONCURRENCY),
            switches: SwitchQueue::default(),
            agents: AgentTracker::default(),
            protection: ProtectionState::default(),
            attempts: Mutex::default(),
            stale_tags: Mutex::default(),
            in_use: Mutex::default(),
            passes: Passes::default(),
            unschedulable: Mutex::default(),
            tag_pulls: TagPulls::default(),
            autoscaler: ScalingState::default(),
            tasks: Tasks::new(),
        }
    }

    /// Stops reconciliation of a create and its container until the result is dropped. Then the request is checked.
    pub(crate) fn busy_with(self: &Arc<Self>, request: RequestId) -> Busy {
        Busy {
            mark: Some(self.busy.mark(request)),
            term: Arc::clone(self),
            request,
        }
    }

    /// Fails if the term is over, since a new leader may have decided otherwise.
    pub(crate) fn ensure_current(&self) -> Result<(), Error> {
        match self.log.is_over() {
            true => Err(Error::Commit(ProposeError::NotLeader { hint: None })),
            false => Ok(()),
        }
    }

    /// Ends the term. Its remaining work cannot commit anything more.
    pub(crate) fn end(&self) {
        self.log.end();
        self.tasks.stop();
    }
}

/// Marks a create or its container as busy until it is dropped.
#[derive(Debug)]
pub(crate) struct Busy {
    mark: Option<Mark<RequestId>>,
    term: Arc<Term>,
    request: RequestId,
}

impl Busy {
    /// Fails if the term is over. The next one reconciles without regard to this mark.
    pub(crate) fn ensure_current(&self) -> Result<(), Error> {
        self.term.ensure_current()
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        drop(self.mark.take());
        self.term.queue.add([Key::Request(self.request)]);
    }
}
