//! The core that all components share: the replicated log, the current term, and access to engines and peers.

mod access;
pub(crate) mod attempts;
pub(crate) mod barriers;
mod certificates;
mod clock_changes;
mod expected_state;
pub(crate) mod in_progress;
pub(crate) mod leader_time;
pub(crate) mod leadership;
pub(crate) mod log;
mod monitoring;
pub(crate) mod passes;
pub(crate) mod peers;
pub(crate) mod shared_reads;
pub(crate) mod term;
mod work_queue;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use flotilla_engine::{Classifier, Fleet};
use flotilla_model::encryption::Seal;
use flotilla_model::{Caller, ClusterId, ManagerId, NodeId, Policy, RequestId};
use flotilla_planner::scheduler::{Random, Scheduler};
use flotilla_planner::view::{Settings, View};
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Tasks;
use flotilla_state::{Change, Cluster, Command, DeferredJob};
use flotilla_transport::{DialFactory, PeerDialer};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft_store::{ProposeError, Store, watch};

use crate::job_error::JobError;
use crate::leader::log::Proposal;
use crate::leader::term::Term;
use crate::metrics::Metrics;
use crate::{Background, Error, ForeignPorts};

/// The number of nodes that [`Core::view_in_batches`] reads at a time.
const NODES_PER_BATCH: usize = 50;
/// The purpose for which the managers' relay key is derived.
pub(crate) const RELAY_KEY: &[u8] = b"relay key";

/// The log of a manager.
#[derive(Debug)]
pub struct Log {
    /// The replicated state and its log.
    pub store: Store<Cluster>,
    /// This manager's ID in the cluster.
    pub member: ManagerId,
    /// Encrypts and decrypts stored blobs.
    pub seal: Arc<Seal>,
    /// Dials the other managers.
    pub managers: Arc<dyn PeerDialer>,
}

/// The log, term, fleet and settings that all components share.
#[derive(Debug)]
pub struct Core {
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) store: Store<Cluster>,
    pub(crate) fleet: Arc<Fleet>,
    pub(crate) me: ManagerId,
    others: peers::Peers,
    pub(crate) seal: Arc<Seal>,
    pub(crate) settings: Settings,
    term: ArcSwap<Term>,
    /// Set once the tasks that check disks and store the history are started.
    pub(crate) is_monitoring: AtomicBool,
    /// Host ports that the scheduler must not allocate.
    pub(crate) foreign_ports: Arc<dyn ForeignPorts>,
    pub(crate) tasks: Tasks,
    /// Runs and lists the background tasks.
    pub background: Background,
    /// When this manager started, on the monotonic clock.
    pub(crate) began: std::time::Instant,
    leader_clock: Mutex<flotilla_planner::clocks::LeaderClock>,
}

impl Core {
    /// Opens the cluster in `log`, or creates the cluster if the log is empty. `dials` connects to engines.
    pub fn open(
        settings: Settings,
        log: Log,
        dials: Arc<dyn DialFactory>,
        foreign_ports: Arc<dyn ForeignPorts>,
        tasks: Tasks,
    ) -> BoxFuture<'static, Result<Arc<Self>, Error>> {
        let classifier = classifier(log.store.clone(), settings.clone());
        let fleet = Fleet::with_classifier(dials, Some(classifier), tasks.clone());
        let metrics = Arc::new(Metrics::new(&fleet.metrics));
        let core = Self {
            term: ArcSwap::from_pointee(Term::new(log.store.clone(), None, &metrics)),
            metrics,
            store: log.store,
            fleet,
            me: log.member,
            others: peers::Peers::new(log.managers),
            seal: log.seal,
            settings: settings.clone(),
            is_monitoring: AtomicBool::new(false),
            foreign_ports,
            tasks,
            background: Background::default(),
            began: clock::instant(),
            leader_clock: Mutex::default(),
        };
        let mut policy = Policy::default();
        if !settings.has_ingress {
            policy.node_ingress = None;
        }
        let init = Command::InitCluster {
            cluster: settings.cluster,
            settings: flotilla_state::Settings {
                name: settings.cluster_name,
                policy,
            },
        };
        Box::pin(async move {
            if core.cluster().id() != Some(core.cluster_id()) {
                core.commit(init).await?;
            }
            Ok(Arc::new(core))
        })
    }

    /// Ends the current term and returns the new one.
    pub(crate) fn replace_term(&self) -> Arc<Term> {
        let raft_term = Some(self.store.status().borrow().term);
        let term = Term::new(self.store.clone(), raft_term, &self.metrics);
        let term = Arc::new(term);
        self.term.swap(Arc::clone(&term)).end();
        term
    }

    pub(crate) fn term(&self) -> Arc<Term> {
        self.term.load_full()
    }

    /// Returns the settings of the cluster.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the cluster's ID.
    pub fn cluster_id(&self) -> ClusterId {
        self.settings.cluster
    }

    /// Returns the cluster as last committed.
    pub fn cluster(&self) -> Arc<Cluster> {
        self.store.view()
    }

    /// Updates the cluster's policy. Fails if it no longer equals `before`, so that a concurrent change is not
    /// overwritten.
    pub async fn set_policy(
        &self,
        before: Policy,
        policy: Policy,
        caller: Caller,
    ) -> Result<(), Error> {
        if policy == before {
            return Ok(());
        }
        let request = RequestId::from_bytes(clock::random_bytes());
        let proposal = Proposal::new(request, caller, Command::SetPolicy(policy));
        let decide = |cluster: &Arc<Cluster>| {
            if *cluster.policy() == before {
                return Ok((proposal.clone(), ()));
            }
            let why = "the settings were changed by somebody else at the same time: try again";
            Err(Error::Conflict(why.to_owned()))
        };
        self.term().log.decide(decide).await.map(drop)
    }

    /// Returns a receiver that is notified of each applied command.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.store.watch()
    }

    /// Calls `read` with the current state and observations.
    pub fn view<T>(&self, read: impl FnOnce(&View<'_>) -> T) -> T {
        self.view_of(&self.cluster(), read)
    }

    /// Reads all nodes, a few at a time. One long read would block the inventory's writers and with them the runtime,
    /// which delays probes and clients.
    pub async fn view_in_batches(&self, mut read: impl FnMut(&View<'_>, &[NodeId])) {
        let nodes: Vec<_> = self.cluster().nodes().map(|node| node.id).collect();
        for (number, batch) in nodes.chunks(NODES_PER_BATCH).enumerate() {
            if number > 0 {
                tokio::task::yield_now().await;
            }
            self.view(|view| read(view, batch));
        }
    }

    pub(crate) fn view_of<T>(
        &self,
        cluster: &Arc<Cluster>,
        read: impl FnOnce(&View<'_>) -> T,
    ) -> T {
        let inventory = self.fleet.inventory.read();
        read(&View {
            cluster,
            inventory: &inventory,
            settings: &self.settings,
            now: clock::now(),
        })
    }

    /// Runs a scheduling decision. Decisions are serialised.
    pub(crate) fn schedule<T>(&self, decide: impl FnOnce(&mut Scheduler, &View<'_>) -> T) -> T {
        self.schedule_on(&self.term(), &self.cluster(), decide)
    }

    pub(crate) fn schedule_on<T>(
        &self,
        term: &Term,
        cluster: &Arc<Cluster>,
        decide: impl FnOnce(&mut Scheduler, &View<'_>) -> T,
    ) -> T {
        let mut scheduler = term.scheduler.lock();
        // Take the changes before reading the inventory: later changes are then reported again.
        let observed = self.fleet.inventory.changes().take();
        self.view_of(cluster, |view| {
            scheduler.refresh(view, observed);
            decide(&mut scheduler, view)
        })
    }

    /// Adds random input to a decision.
    pub(crate) fn with_random<T>(&self, decide: impl FnOnce(&Random<'_>) -> T) -> T {
        decide(&Random {
            number: u64::from_le_bytes(clock::random_bytes()),
            is_port_avoided: &|protocol, number| self.foreign_ports.contains(protocol, number),
        })
    }

    /// Returns the differences between the scheduler's cache and a rebuilt one. Any difference is a bug.
    pub fn stale_nodes(&self) -> Vec<String> {
        self.schedule(|scheduler, view| scheduler.nodes.stale(view))
    }

    /// Returns the engines of the cluster.
    pub fn fleet(&self) -> &Arc<Fleet> {
        &self.fleet
    }

    /// Returns the Prometheus metrics of this manager.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Returns the private key with which all managers connect to relays.
    pub fn relay_seed(&self) -> [u8; 32] {
        self.seal.derive(RELAY_KEY)
    }

    /// This manager as the caller of a command.
    pub fn as_caller(&self) -> Caller {
        Caller::manager(self.me)
    }

    /// This manager's ID.
    pub fn id(&self) -> ManagerId {
        self.me
    }

    /// Waits until the store fails, and returns the reason.
    pub async fn failed(&self) -> String {
        self.store.ended().await.to_string()
    }

    /// Shuts down the store.
    pub async fn shut_down(&self) {
        self.store.shutdown().await;
    }

    /// Commits a command of the manager itself.
    pub(crate) async fn commit(&self, command: Command) -> Result<Change, Error> {
        let request = RequestId::from_bytes(clock::random_bytes());
        self.commit_for(request, Caller::manager(self.me), command)
            .await
    }

    /// Commits a command that was decided in this term, and must not take effect in a later one.
    pub(crate) async fn commit_in(&self, term: &Term, command: Command) -> Result<Change, Error> {
        let request = RequestId::from_bytes(clock::random_bytes());
        term.log
            .commit(Proposal::new(request, self.as_caller(), command))
            .await
    }

    /// Commits a command for a client's request.
    pub(crate) async fn commit_for(
        &self,
        request: RequestId,
        caller: Caller,
        command: Command,
    ) -> Result<Change, Error> {
        let proposal = Proposal::new(request, caller, command);
        match self.term().log.commit(proposal.clone()).await {
            Err(Error::Commit(ProposeError::NotLeader { .. })) if !self.is_alone() => {
                self.commit_at_leader(proposal).await
            }
            outcome => outcome,
        }
    }

    /// Logs a failed background commit. Reconciliation checks the object again.
    pub(crate) fn log_failure<T>(&self, outcome: Result<T, Error>) {
        if let Err(error) = outcome {
            tracing::warn!(%error, "a change could not be committed");
        }
    }

    /// Commits the completion of a deferred job.
    pub(crate) async fn finish_deferred(
        &self,
        node: NodeId,
        job: DeferredJob,
    ) -> Result<(), JobError> {
        self.commit(Command::JobDone { node, job }).await?;
        Ok(())
    }
}

/// Lets the inventory classify containers against the committed state.
fn classifier(store: Store<Cluster>, settings: Settings) -> Classifier {
    Classifier(Box::new(move |inventory, container| {
        let view = View {
            cluster: &store.view(),
            inventory,
            settings: &settings,
            now: clock::now(),
        };
        view.classification(container)
    }))
}
