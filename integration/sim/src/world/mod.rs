//! The simulated cluster: its hosts and managers, and the connections to them.

mod dialers;
mod machine;
mod monitoring;
mod observation;
mod shutdown;
mod site;
mod startup;
mod supervision;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fake_engine::Identity;
use fake_engine::checker::restarts::Instance;
use flotilla_control::Leader;
use flotilla_model::revision::Revision;
use flotilla_model::{ClusterId, ManagerId, ServiceId};
use flotilla_planner::revisions::SavedSpecs;
use flotilla_runtime::spawn::Process;
use flotilla_state::Cluster;
use raft_store::Store;
use raft_store::sim::SeededRng;

use self::machine::{Machine, MachineState, Server};
use crate::faults::Effect;
use crate::history::History;
use crate::host::Host;
use crate::isolation::ledger::Ledger;
use crate::isolation::names::CLIENT_PREFIX;
use crate::lineage::Lineage;
use crate::managers::PeerLinks;
use crate::network::End;
use crate::steps::Steps;

/// The memory of each engine.
pub(super) const MEMORY_GIB: u64 = 16;

/// Identifies a volume instance by node, name and creation time.
pub(super) type VolumeKey = (String, String, i64);

/// The seed and size of a cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct WorldConfig {
    pub(super) seed: u64,
    pub(super) engines: u64,
    /// The number of CPUs per engine.
    pub(super) cpus: u64,
    /// The number of managers.
    pub(super) managers: usize,
}

#[derive(Default)]
struct State {
    seen: Arc<Cluster>,
    /// The log index that `seen` includes at least.
    seen_at: u64,
    /// The volume instances that the state has ever resolved a name to.
    tracked: BTreeSet<VolumeKey>,
    /// The volume instances whose removal was acknowledged.
    removed: BTreeSet<VolumeKey>,
    /// The position in the history at which each volume of an engine was first seen.
    first_seen: BTreeMap<VolumeKey, u64>,
    /// The position in the history at which the state last confirmed a volume on its node, as long as that record lasts.
    confirmed: BTreeMap<String, u64>,
    /// The position in the history at which a node was first down.
    first_down: Option<u64>,
    /// The containers that must not be restarted unless their hosts fail.
    protected: Vec<Instance>,
    /// True if an operator confirmed the loss of a host that was still running.
    has_false_confirmation: bool,
    /// The last task of each service that was created while the service was not exclusive.
    last_not_exclusive: BTreeMap<ServiceId, u64>,
    /// The last task of each service that was created while its tasks could overlap.
    last_overlapping: BTreeMap<ServiceId, u64>,
    /// The delay before a crashed manager restarts.
    downtime: Duration,
    fatal_error: Option<String>,
    crashes: u64,
    /// True while no manager fails.
    is_stable: bool,
    /// The webhook, if managers monitor the cluster.
    webhook: Option<Arc<monitoring::PrintingWebhook>>,
    alerts: monitoring::PastAlerts,
}

/// A simulated cluster.
pub(super) struct World {
    pub(super) steps: Arc<Steps>,
    pub(super) hosts: Vec<Arc<Host>>,
    pub(super) history: History,
    pub(super) lineage: Lineage,
    pub(super) ledger: Ledger,
    pub(super) cluster: ClusterId,
    process: Process,
    machines: Vec<Machine>,
    pub(super) peer_links: PeerLinks,
    rng: Mutex<SeededRng>,
    state: Mutex<State>,
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("World").finish_non_exhaustive()
    }
}

impl World {
    /// Creates a cluster whose managers are not started yet.
    pub(super) fn new(config: WorldConfig) -> Arc<Self> {
        let steps = Arc::new(Steps::new());
        let process = Process::new();
        let mut rng = SeededRng::new(config.seed);
        let host = |number| {
            let identity = Identity {
                number,
                name: format!("n{}", number + 1),
                cpus: config.cpus,
                memory_bytes: MEMORY_GIB << 30,
                gpus: 4,
            };
            let rng = SeededRng::new(config.seed.wrapping_mul(31).wrapping_add(number + 1));
            Arc::new(Host::new(
                identity,
                config.managers,
                rng,
                Arc::clone(&steps),
                process.clone(),
            ))
        };
        let hosts = (0..config.engines).map(host).collect();
        let mut id = || {
            let mut bytes = [0; 16];
            bytes.fill_with(|| rng.next_u64().to_le_bytes()[0] | 1);
            bytes
        };
        let cluster = ClusterId::from_bytes(id());
        let machine = |_| Machine {
            member: Mutex::new(ManagerId::from_bytes(id())),
            state: Mutex::default(),
        };
        Arc::new(Self {
            cluster,
            machines: (0..config.managers).map(machine).collect(),
            peer_links: PeerLinks::new(config.seed),
            steps,
            hosts,
            history: History::default(),
            lineage: Lineage::default(),
            ledger: Ledger::default(),
            process,
            rng: Mutex::new(rng),
            state: Mutex::new(State {
                downtime: Duration::from_secs(1),
                ..State::default()
            }),
        })
    }

    /// Spawns a task that belongs to no manager.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.process.spawn(task);
    }

    /// Stops all remaining tasks.
    pub(super) async fn end(&self) {
        for machine in &self.machines {
            *lock(&machine.state) = MachineState::default();
        }
        self.process.kill().await;
        self.note_panics(&self.process);
    }

    /// Connects to the client's manager, or to the next one that is serving.
    pub(super) fn connect(&self, client: &str) -> Option<End> {
        let own = client.bytes().map(usize::from).sum::<usize>() % self.machines.len();
        let (before, after) = self.machines.split_at(own);
        let mut candidates = after.iter().chain(before);
        let machine = candidates.find(|machine| machine.serves())?;
        let mut caller = flotilla_model::Caller::local();
        if let Some(team) = client.strip_prefix(CLIENT_PREFIX) {
            caller.role = flotilla_model::ClientRole::Deployer;
            caller.team = team.parse().ok();
        }
        machine.connect(|there, server| {
            flotilla_proxy::serve_one(
                there,
                client.to_owned(),
                caller,
                Arc::clone(&server.proxy),
                server.tasks.stopping(),
            )
        })
    }

    /// Opens a connection for forwarding requests from one manager to another.
    pub(super) fn connect_peer(&self, from: ManagerId, to: ManagerId) -> Option<End> {
        let machine = self
            .machines
            .iter()
            .find(|machine| machine.member() == to)?;
        machine.connect(|there, server| {
            flotilla_proxy::serve_manager(
                there,
                from,
                Arc::clone(&server.proxy),
                server.tasks.stopping(),
            )
        })
    }

    /// Applies `take` to the leader's components, if a leader is serving.
    fn with_leader<T>(&self, take: impl Fn(&Server) -> T) -> Option<T> {
        self.machines.iter().find_map(|machine| {
            let state = lock(&machine.state);
            let server = state
                .server
                .as_ref()
                .filter(|server| !server.incarnation.is_over())?;
            let leads = server.manager.leader() == Leader::Me;
            leads.then(|| take(server))
        })
    }

    /// Discards the leader's per-term state and begins a new term.
    pub(super) async fn begin_term(&self) {
        let server =
            self.with_leader(|server| (Arc::clone(&server.manager), server.process.clone()));
        if let Some((manager, process)) = server {
            self.steps.print("a new term begins".to_owned());
            self.steps.faults.count(Effect::NewTerm);
            process.enter(async { manager.begin_term() }).await;
        }
    }

    /// Has the leader decrypt the specs of a revision, which no request returns.
    pub(super) async fn specs_of(&self, revision: &Revision) -> Option<SavedSpecs> {
        let manager = self.with_leader(|server| Arc::clone(&server.manager))?;
        manager.projects.specs_of(revision).await.ok()
    }

    /// Fills or frees the first manager's disk.
    pub(super) fn fill_disk(&self, is_full: bool) {
        let mut state = lock(&self.machines[0].state);
        state.disk_is_full = is_full;
        if let Some(file) = &state.file {
            file.set_write_limit(is_full.then_some(0));
        }
    }

    /// Drops the leader's next change notification, if one arrives soon. This has to wait, because the reconciler
    /// consumes notifications immediately.
    pub(super) async fn drop_notification(&self) {
        let Some(fleet) = self.with_leader(|server| Arc::clone(&server.fleet)) else {
            return;
        };
        let changes = fleet.inventory.changes();
        let next = tokio::time::timeout(Duration::from_secs(2), changes.wait());
        if next.await.is_ok() && !changes.take_keys().is_empty() {
            self.steps.note("a change notification is lost");
            self.steps.faults.count(Effect::LostNotification);
        }
    }

    /// Returns true if a leader is serving.
    pub(super) fn serves(&self) -> bool {
        self.with_leader(|_| ()).is_some()
    }

    /// Returns the number of managers.
    pub(super) fn managers(&self) -> usize {
        self.machines.len()
    }

    /// Returns the ID of a manager.
    pub(super) fn member(&self, number: usize) -> ManagerId {
        self.machines[number].member()
    }

    /// Returns the store of a running manager.
    pub(super) fn store_of(&self, member: ManagerId) -> Option<Store<Cluster>> {
        let machine = self
            .machines
            .iter()
            .find(|machine| machine.member() == member)?;
        lock(&machine.state).store.clone()
    }

    /// Returns true if the node is ready in the state, its engine responds, and every manager reaches it.
    pub(super) fn is_ready(&self, node: &str) -> bool {
        let is_missed = |machine: &Machine| {
            let state = lock(&machine.state);
            let host = state
                .server
                .as_ref()
                .and_then(|server| server.fleet.named(node));
            host.is_some_and(|host| !host.is_synced())
        };
        if self.machines.len() > 1 && self.machines.iter().any(is_missed) {
            return false;
        }
        if !self.host(node).is_some_and(|host| host.is_responsive()) {
            return false;
        }
        let seen = self.seen();
        let name = node.parse().ok();
        name.and_then(|name| seen.node_named(&name).map(|node| node.is_ready()))
            .unwrap_or(false)
    }

    pub(super) fn host(&self, name: &str) -> Option<&Arc<Host>> {
        self.hosts.iter().find(|host| host.name == name)
    }

    /// Returns the last observed state.
    pub(super) fn seen(&self) -> Arc<Cluster> {
        Arc::clone(&self.lock().seen)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
