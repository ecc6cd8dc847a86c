//! The leader's work: commits decisions and has engines act. Only this module proposes commands.
//!
//! | file | purpose |
//! | --- | --- |
//! | `log.rs`, `expected.rs` | commits commands; each decision sees the effect of all earlier ones |
//! | `term.rs` | the data of one term of leadership, dropped at its end |
//! | `reconciler.rs` | the loop that checks changed objects and carries out the actions of `reconcile` |
//! | `attempts.rs`, `jobs.rs` | tasks for engines that no client waits for, and their retries |
//! | the others | operations for clients, with one file per kind of object |
//!
//! **Invariant**: no engine is asked to create, rename or start a container before the reservation is committed.

mod autoscaling;
mod cleanup;
mod containers;
mod error;
mod images;
mod leader;
mod manager;
pub mod metrics;
mod networks;
mod nodes;
mod rescheduling;
mod services;
mod volumes;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use flotilla_engine::Fleet;
use flotilla_model::encryption::Seal;
use flotilla_model::inventory::Standing;
use flotilla_model::{Caller, ClusterId, ManagerId, NodeId, Policy, Protocol, RequestId};
use flotilla_planner::history::History;
use flotilla_planner::scheduler::{Random, Scheduler};
use flotilla_planner::view::{Image, Settings, TagCache, View};
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Tasks;
use flotilla_state::{Change, Cluster, Command};
use flotilla_transport::PeerDialer;
use parking_lot::Mutex;
use raft_store::{ProposeError, Store, watch};

use crate::leader::log::Proposal;
use crate::leader::term::Term;
use crate::metrics::Metrics;

pub use crate::autoscaling::{TRAFFIC_PATH, WAKE_PATH};
pub use crate::containers::create::Created;
pub use crate::containers::create_spec::{Error as RecipeError, Recipe};
pub use crate::containers::ports::PORTS_PATH;
pub use crate::images::moved_tags::TagMove;
pub use crate::leader::in_progress::{Mark, UnderWay};
pub use crate::leader::peers::{APPLIED, COMMANDS_PATH, HINTS_PATH, Leader, as_forwarded};
pub use crate::manager::jobs::is_at_it;
pub use crate::nodes::admission::Member;
pub use crate::nodes::engine_tls::FilesInState;
pub use crate::nodes::lost_containers::BeingMoved;
pub use crate::nodes::reachability::REACHED_PATH;
pub use crate::nodes::update::NodeChange;
pub use crate::rescheduling::volume_moves::{Copied, VolumeMoveOrder};
pub use crate::rescheduling::wait_reasons::Waiting;
pub use crate::services::connections::CONNECTIONS_PATH;
pub use crate::services::sockets::{ENGINE_SOCKET, NODE_MARK, NODE_SOCKET, SOCKET};
pub use crate::services::spec_change::ServiceOrder;
pub use crate::volumes::operations::{RemovalTurn, VolumeRemoval, VolumeRemovalOrder};
pub use error::Error;
pub use networks::{Joining, Lent, NewNetwork};

/// The log of a manager.
#[derive(Debug)]
pub struct Log {
    /// The replicated state and its log.
    pub store: Store<Cluster>,
    /// This manager's id in the cluster.
    pub member: ManagerId,
    /// Encrypts and decrypts the blobs beside the log.
    pub seal: Arc<Seal>,
    /// Dials the other managers.
    pub managers: Arc<dyn PeerDialer>,
}

/// A manager, with its current term of leadership. It leads as long as it is the only manager.
#[derive(Debug)]
pub struct Manager {
    /// The Prometheus metrics of this manager.
    pub metrics: Arc<Metrics>,
    store: Store<Cluster>,
    fleet: Arc<Fleet>,
    me: ManagerId,
    others: crate::leader::peers::Others,
    seal: Arc<Seal>,
    settings: Settings,
    term: ArcSwap<Term>,
    tags: Mutex<TagCache>,
    history: Mutex<History>,
    transfers: crate::images::transfer::Transfers,
    networks: networks::Turns,
    volume_turns: crate::volumes::operations::Turns,
    volume_moves: crate::rescheduling::volume_moves::UnderWay,
    tag_turns: crate::images::moved_tags::Turns,
    pulls: crate::services::images::Pulls,
    /// Host ports that the cluster must not choose. See [`Manager::avoid_ports`].
    avoided: OnceLock<Avoided>,
    /// Why containers wait for lost nodes. See [`Manager::waiting_for`].
    waiting: crate::rescheduling::wait_reasons::Answers,
    /// What is wrong with networks that cross hosts. See [`Manager::network_warnings`].
    network_warnings: Mutex<Vec<String>>,
    /// See [`Manager::why_task_waits`].
    why_tasks_wait: crate::services::task_placement::Reasons,
    /// See [`Manager::being_moved`].
    last_seen: crate::nodes::lost_containers::LastSeen,
    /// Whether it would pay to move containers. See [`Manager::rebalance_advice`].
    advice: crate::rescheduling::rebalance::Advice,
    /// Stops listening on ports of this machine. See [`Manager::listens_on`].
    listening: OnceLock<crate::containers::ports::Listening>,
    /// The containers to which this manager leads clients. See [`Manager::leads_by`].
    leads: OnceLock<crate::services::connections::Leads>,
    /// The clients of autoscaled services.
    clients: crate::autoscaling::Clients,
    /// See [`Manager::was_missing_after_cold_boot`].
    missing_after_cold_boot: OnceLock<BTreeSet<NodeId>>,
    /// Held while nodes are added, changed or removed.
    joining: tokio::sync::Mutex<()>,
    tasks: Tasks,
    /// The time at which this manager started.
    began: std::time::Instant,
    /// The same on the wall clock, for comparisons with times in the state.
    started_at: jiff::Timestamp,
}

/// Returns true for ports that another process on this machine uses.
struct Avoided(Box<dyn Fn(Protocol, u16) -> bool + Send + Sync>);

impl std::fmt::Debug for Avoided {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Avoided")
    }
}

impl Manager {
    /// Opens a manager with the cluster in `log`, or creates the cluster if the log is empty.
    pub async fn open(
        settings: Settings,
        log: Log,
        fleet: Arc<Fleet>,
        tasks: Tasks,
    ) -> Result<Arc<Self>, Error> {
        let metrics = Arc::new(Metrics::new(&fleet.metrics));
        let manager = Self {
            term: ArcSwap::from_pointee(Term::new(log.store.clone(), None, &metrics)),
            metrics,
            store: log.store,
            fleet,
            me: log.member,
            others: crate::leader::peers::Others::new(log.managers),
            seal: log.seal,
            settings: settings.clone(),
            tags: Mutex::default(),
            history: Mutex::default(),
            transfers: crate::images::transfer::Transfers::default(),
            networks: networks::Turns::default(),
            volume_turns: crate::volumes::operations::Turns::default(),
            volume_moves: crate::rescheduling::volume_moves::UnderWay::default(),
            tag_turns: crate::images::moved_tags::Turns::default(),
            pulls: crate::services::images::Pulls::default(),
            avoided: OnceLock::new(),
            waiting: crate::rescheduling::wait_reasons::Answers::default(),
            network_warnings: Mutex::default(),
            why_tasks_wait: crate::services::task_placement::Reasons::default(),
            last_seen: crate::nodes::lost_containers::LastSeen::default(),
            advice: crate::rescheduling::rebalance::Advice::default(),
            listening: OnceLock::new(),
            leads: OnceLock::new(),
            clients: crate::autoscaling::Clients::default(),
            missing_after_cold_boot: OnceLock::new(),
            joining: tokio::sync::Mutex::default(),
            tasks,
            began: clock::instant(),
            started_at: clock::now(),
        };
        let found = Command::InitCluster {
            cluster: settings.cluster,
            settings: flotilla_state::Settings {
                name: settings.cluster_name,
                policy: Policy::default(),
            },
        };
        if manager.cluster().id() != Some(settings.cluster) {
            manager.commit(found).await?;
        }
        let manager = Arc::new(manager);
        let of = Arc::downgrade(&manager);
        let standing = move |container: &_| {
            let manager = of.upgrade()?;
            Some(manager.view(|view| view.standing(container)))
        };
        let inventory = &manager.fleet.inventory;
        inventory.register(move |container| standing(container).unwrap_or(Standing::AsLabelled));
        Ok(manager)
    }

    /// Begins a term of leadership. Ends the previous one.
    pub fn begin_term(self: &Arc<Self>) {
        let raft_term = Some(self.store.status().borrow().term);
        let term = Term::new(self.store.clone(), raft_term, &self.metrics);
        let term = Arc::new(term);
        self.term.swap(Arc::clone(&term)).end();
        let reconciling = Arc::clone(self).reconcile(Arc::clone(&term), self.tasks.stopping());
        let copying = Arc::clone(self).keep_second_copies();
        let telling = Arc::clone(self).tell_switches(Arc::clone(&term));
        let balancing = Arc::clone(self).keep_balance(Arc::clone(&term));
        let scaling = Arc::clone(self).autoscale(Arc::clone(&term));
        self.read_recipes(&term);
        let mut over = term.tasks.stopping();
        self.tasks.spawn(tracing::info_span!("term"), async move {
            tokio::select! {
                biased;
                () = over.wait() => {}
                () = reconciling => {}
                () = copying => {}
                () = telling => {}
                () = balancing => {}
                () = scaling => {}
            }
        });
    }

    fn term(&self) -> Arc<Term> {
        self.term.load_full()
    }

    /// The settings of the cluster.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> ClusterId {
        self.settings.cluster
    }

    /// The cluster as last committed.
    pub fn cluster(&self) -> Arc<Cluster> {
        self.store.view()
    }

    /// Changes the settings by which the cluster decides. Fails if they are no longer as they were `before`, since
    /// another change would be undone.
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
            if cluster.policy() == before {
                return Ok((proposal.clone(), ()));
            }
            let why = "the settings were changed by somebody else at the same time: try again";
            Err(Error::Conflict(why.to_owned()))
        };
        self.term().log.decide(decide).await.map(drop)
    }

    /// Changes with each command that is applied.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.store.watch()
    }

    /// Calls `look` with the current state and observations.
    pub fn view<T>(&self, look: impl FnOnce(&View<'_>) -> T) -> T {
        self.view_of(&self.cluster(), look)
    }

    fn view_of<T>(&self, cluster: &Arc<Cluster>, look: impl FnOnce(&View<'_>) -> T) -> T {
        let inventory = self.fleet.inventory.read();
        look(&View {
            cluster,
            inventory: &inventory,
            settings: &self.settings,
            now: clock::now(),
        })
    }

    /// Lets the scheduler decide. Only one decision runs at a time.
    fn schedule<T>(&self, decide: impl FnOnce(&mut Scheduler, &View<'_>) -> T) -> T {
        self.schedule_on(&self.term(), &self.cluster(), decide)
    }

    fn schedule_on<T>(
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
    fn with_random<T>(&self, decide: impl FnOnce(&Random<'_>) -> T) -> T {
        decide(&Random {
            number: u64::from_le_bytes(clock::random_bytes()),
            is_port_avoided: &|protocol, number| {
                let avoided = self.avoided.get();
                avoided.is_some_and(|avoided| avoided.0(protocol, number))
            },
        })
    }

    /// The image that `reference` means, or `None` if no node that is up has it.
    pub fn image(&self, reference: &str) -> Option<Arc<Image>> {
        let mut tags = self.tags.lock();
        self.view(|view| tags.image(view, reference))
    }

    /// Differences between the scheduler's cache and a fresh build: always none.
    pub fn stale_nodes(&self) -> Vec<String> {
        self.schedule(|scheduler, view| scheduler.nodes.stale(view))
    }

    /// Sets the check for host ports that another process on this machine uses. The cluster does not choose such
    /// ports, because clients of the manager would reach that process. Call it only once.
    pub fn avoid_ports(&self, is_taken: impl Fn(Protocol, u16) -> bool + Send + Sync + 'static) {
        let said_before = self.avoided.set(Avoided(Box::new(is_taken)));
        debug_assert!(said_before.is_ok(), "said twice");
    }

    /// This manager as the caller of a command.
    pub fn as_caller(&self) -> Caller {
        Caller::manager(self.me)
    }

    /// This manager's id.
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
    async fn commit(&self, command: Command) -> Result<Change, Error> {
        let request = RequestId::from_bytes(clock::random_bytes());
        self.commit_for(request, Caller::manager(self.me), command)
            .await
    }

    /// Commits a command for a client's request.
    async fn commit_for(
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

    /// Logs the failure of a commit that nobody waits for. Reconciliation checks the object again.
    fn log_failure<T>(&self, outcome: Result<T, Error>) {
        if let Err(error) = outcome {
            tracing::warn!(%error, "a change could not be committed");
        }
    }
}
