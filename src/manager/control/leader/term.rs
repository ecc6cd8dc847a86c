//! The data of one term of leadership: decisions and jobs in progress, and the scheduler's state.
//!
//! A term can end at any moment, and the next one may begin here or in another process. So everything that must not
//! be lost is in the replicated state. The next term checks all objects again.
//!
//! **Invariant**: a leader that steps down drops this data and nothing else. No reservation exists only here.

use std::sync::Arc;
use std::time::Instant;

use flotilla_model::{Key, RequestId};
use flotilla_planner::reconcile::Backlogs;
use flotilla_planner::scheduler::Scheduler;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Tasks;
use flotilla_runtime::wait::either;
use flotilla_state::Cluster;
use jiff::Timestamp;
use parking_lot::Mutex;
use raft_store::{ProposeError, Store};

use crate::Error;
use crate::agents::tracker::AgentTracker;
use crate::autoscaling::ScalingState;
use crate::containers::term_state::ContainerState;
use crate::files::FileState;
use crate::images::ImageState;
use crate::leader::attempts::Attempts;
use crate::leader::in_progress::Mark;
use crate::leader::log::Log;
use crate::leader::passes::Passes;
use crate::leader::work_queue::WorkQueue;
use crate::metrics::Metrics;
use crate::networks::NetworkState;
use crate::protection::ProtectionState;
use crate::services::ServiceState;

/// One term of leadership. Each component defines its own part, and has one field here.
#[derive(Debug)]
pub(crate) struct Term {
    /// Commits the decisions of this term.
    pub(crate) log: Log,
    /// When the term began.
    pub(crate) began: Instant,
    /// The time of the last command of earlier terms.
    pub(crate) last_earlier_command: Timestamp,
    /// The tasks that run as long as the term.
    pub(crate) tasks: Tasks,
    pub(crate) scheduler: Arc<Mutex<Scheduler>>,
    pub(crate) reconciler: ReconcilerState,
    pub(crate) images: ImageState,
    pub(crate) files: FileState,
    pub(crate) networks: NetworkState,
    pub(crate) containers: ContainerState,
    pub(crate) services: ServiceState,
    pub(crate) autoscaler: ScalingState,
    pub(crate) agents: AgentTracker,
    pub(crate) protection: ProtectionState,
}

/// The reconciler's work in one term.
#[derive(Debug, Default)]
pub(crate) struct ReconcilerState {
    /// The objects to check.
    pub(crate) queue: WorkQueue,
    /// The slots that rolling updates still have to visit.
    pub(crate) backlogs: Mutex<Backlogs>,
    /// The attempts of all jobs, and the times for the next ones.
    pub(crate) attempts: Mutex<Attempts>,
    /// The background passes in progress.
    pub(super) passes: Passes,
}

impl Term {
    pub(crate) fn new(
        store: Store<Cluster>,
        raft_term: Option<u64>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        let cluster = store.view();
        Self {
            began: clock::instant(),
            last_earlier_command: cluster.now(),
            log: Log::new(store, raft_term, Arc::clone(metrics)),
            tasks: Tasks::new(),
            scheduler: Arc::default(),
            reconciler: ReconcilerState::default(),
            files: FileState::default(),
            images: ImageState::default(),
            networks: NetworkState::default(),
            containers: ContainerState::new(&cluster),
            services: ServiceState::default(),
            autoscaler: ScalingState::default(),
            agents: AgentTracker::default(),
            protection: ProtectionState::default(),
        }
    }

    /// Stops reconciliation of a create and its container until the result is dropped. Then the request is checked.
    pub(crate) fn busy_with(self: &Arc<Self>, request: RequestId) -> Busy {
        Busy {
            mark: Some(self.containers.busy.mark(request)),
            term: Arc::clone(self),
            request,
        }
    }

    /// Fails if the term is over, since a new leader may have decided otherwise.
    pub(crate) fn ensure_current(&self) -> Result<(), Error> {
        if self.log.is_over() {
            return Err(Error::Commit(ProposeError::NotLeader { hint: None }));
        }
        Ok(())
    }

    /// Waits until the term is over.
    pub(crate) async fn until_over(&self) {
        either(self.tasks.stopping().wait(), self.log.until_lost()).await;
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
        self.term.reconciler.queue.add([Key::Request(self.request)]);
    }
}
