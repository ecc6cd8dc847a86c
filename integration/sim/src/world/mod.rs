//! The simulated cluster: its hosts, its managers and their disks, and the supervision of crashes and restarts.
//!
//! **Invariant**: the safety invariants of the state and the engines are checked whenever the state changes.

mod dialers;
mod monitoring;
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fake_engine::checker::restarts::Instance;
use fake_engine::{Identity, checker};
use flotilla_control::{Leader, Manager};
use flotilla_engine::Fleet;
use flotilla_ingress::{IngressServer, Scope};
use flotilla_model::encryption::{KEY_BYTES, Seal};
use flotilla_model::{ClusterId, ManagerId, Realm, ServiceId, Task};
use flotilla_planner::overlay::SwitchImage;
use flotilla_planner::requests::nodes::admission::Member;
use flotilla_planner::scheduler::PullTo;
use flotilla_planner::view;
use flotilla_proxy::Proxy;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::{Process, Tasks};
use flotilla_state::Cluster;
use flotilla_transport::Connection;
use raft_store::sim::{SeededRng, SimulatedFile};
use raft_store::{
    DurableDisk, Ended, Identity as LogIdentity, MemberId, OpenError, Options, Stepper, Store,
};

use self::dialers::HostDialers;
use crate::disk::OpenFile;
use crate::faults::Effect;
use crate::history::History;
use crate::host::Host;
use crate::lineage::Lineage;
use crate::managers::PeerLinks;
use crate::network::{End, connect};
use crate::steps::{Crash, Incarnation, Steps};
use crate::{snapshot, state_diff};

/// The Raft tick, slower than in production because a single member waits for no peer.
const TICK: Duration = Duration::from_millis(250);
/// The Raft tick with several members, which must detect a failure within seconds.
const MULTI_MEMBER_TICK: Duration = Duration::from_millis(50);
/// Snapshots are frequent, so that crashes interrupt them.
const SNAPSHOT_ENTRIES: u64 = 40;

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

/// The components of a serving manager.
struct Server {
    proxy: Arc<Proxy>,
    fleet: Arc<Fleet>,
    manager: Arc<Manager>,
    process: Process,
    incarnation: Arc<Incarnation>,
    tasks: Tasks,
}

/// The machine of one manager.
struct Machine {
    member: Mutex<ManagerId>,
    state: Mutex<MachineState>,
}

#[derive(Default)]
struct MachineState {
    /// The log file, once created.
    file: Option<Arc<SimulatedFile>>,
    /// True if a bit of the log was flipped, so that it may be rejected.
    flipped: bool,
    disk_is_full: bool,
    /// It has lost power and was not booted yet.
    is_off: bool,
    /// True if a new manager replaces the current one when that stops.
    is_retired: bool,
    /// True if the machine's original manager was replaced.
    is_reused: bool,
    incarnation: Arc<Incarnation>,
    store: Option<Store<Cluster>>,
    server: Option<Server>,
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
}

/// A simulated cluster.
pub(super) struct World {
    pub(super) steps: Arc<Steps>,
    pub(super) hosts: Vec<Arc<Host>>,
    pub(super) history: History,
    pub(super) lineage: Lineage,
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

    /// Runs the managers and restarts them after crashes, until a log is rejected.
    pub(super) async fn supervise(self: Arc<Self>) {
        let all = (0..self.machines.len()).map(|number| self.supervise_one(number));
        futures_util::future::join_all(all).await;
    }

    async fn supervise_one(self: &Arc<Self>, number: usize) {
        let machine = &self.machines[number];
        while self.lock().fatal_error.is_none() {
            // A manager cannot start on a full disk or without power.
            while !machine.can_start() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            let (incarnation, process) = (Arc::<Incarnation>::default(), Process::new());
            self.steps.register(number, &incarnation);
            self.prepare(number, &incarnation);
            let world = Arc::clone(self);
            let (current, inner) = (Arc::clone(&incarnation), process.clone());
            process.spawn(async move {
                if let Err(reason) = world.run_manager(number, &current, inner).await
                    && !current.is_over()
                {
                    world.record_failure(number, reason);
                    current.end();
                }
            });
            incarnation.until_over().await;
            lock(&machine.state).server = None;
            process.kill().await;
            lock(&machine.state).store = None;
            self.note_panics(&process);
            let Some(crash) = self.steps.crashed(number) else {
                continue;
            };
            self.lock().crashes += 1;
            self.steps.faults.count(match crash {
                Crash::Kill => Effect::KilledManager,
                Crash::PowerLoss => Effect::ManagerPowerLoss,
            });
            let name = self.name_of(number);
            self.steps.print(format!("{name} {}", crash.as_str()));
            if crash == Crash::PowerLoss {
                self.lose_power(machine);
            }
            let downtime = self.lock().downtime;
            tokio::time::sleep(downtime).await;
        }
    }

    /// Prepares a machine for the next incarnation. A retired manager is replaced by a new one with an empty disk.
    fn prepare(&self, number: usize, incarnation: &Arc<Incarnation>) {
        let machine = &self.machines[number];
        let mut state = lock(&machine.state);
        state.incarnation = Arc::clone(incarnation);
        if std::mem::take(&mut state.is_retired) {
            (state.file, state.is_reused) = (None, true);
            self.steps.faults.count(Effect::ReplacedManager);
            *lock(&machine.member) = ManagerId::from_bytes(clock::random_bytes());
            self.steps
                .print(format!("{} is a new one", self.name_of(number)));
        }
    }

    /// Marks a manager for replacement once its current incarnation ends. Returns that incarnation.
    pub(super) fn retire(&self, number: usize) -> Arc<Incarnation> {
        let mut state = lock(&self.machines[number].state);
        state.is_retired = true;
        Arc::clone(&state.incarnation)
    }

    fn is_founder(&self, number: usize) -> bool {
        number == 0 && !lock(&self.machines[number].state).is_reused
    }

    /// Returns a manager's name in the output.
    fn name_of(&self, number: usize) -> String {
        match self.machines.len() {
            1 => "manager".to_owned(),
            _ => format!("manager {}", number + 1),
        }
    }

    /// Returns the number of manager crashes.
    pub(super) fn crashes(&self) -> u64 {
        self.lock().crashes
    }

    /// Returns the error that stopped the managers permanently, such as a corrupt log.
    pub(super) fn fatal_error(&self) -> Option<String> {
        self.lock().fatal_error.clone()
    }

    /// Kills the first manager now.
    pub(super) fn crash(&self, crash: Crash) {
        self.steps.crash_at(0, crash, 0);
        self.steps.take("the end");
    }

    /// Sets the restart delay for future crashes.
    pub(super) fn set_downtime(&self, downtime: Duration) {
        self.lock().downtime = downtime;
    }

    /// Flips a bit of the first log while no manager has it open.
    pub(super) fn flip_a_bit(&self) {
        let mut state = lock(&self.machines[0].state);
        let Some(file) = &state.file else { return };
        let mut bytes = file.bytes();
        let mut rng = lock(&self.rng);
        let at = usize::try_from(rng.below(bytes.len() as u64)).unwrap_or_default();
        bytes[at] ^= 1 << rng.below(8);
        drop(rng);
        state.file = Some(Arc::new(SimulatedFile::holding(bytes)));
        state.flipped = true;
        drop(state);
        self.steps.note(format!("a bit flips at {at}"));
    }

    fn lose_power(&self, machine: &Machine) {
        let mut state = lock(&machine.state);
        let mut rng = lock(&self.rng);
        state.file = state
            .file
            .as_ref()
            .map(|file| Arc::new(file.after_power_loss(&mut rng)));
    }

    fn record_failure(&self, number: usize, reason: ManagerError) {
        let flipped = lock(&self.machines[number].state).flipped;
        match reason {
            ManagerError::Refused(message) if flipped => {
                self.steps
                    .print(format!("manager refuses its log: {message}"));
                self.lock().fatal_error = Some(message);
            }
            ManagerError::Refused(message) => {
                self.steps
                    .record_violation(format!("an intact log was rejected: {message}"));
                self.lock().fatal_error = Some(message);
            }
            ManagerError::Failed(message) => {
                self.steps
                    .record_violation(format!("the manager failed: {message}"));
                self.lock().fatal_error = Some(message);
            }
        }
    }

    /// Returns the panics of the hosts and the leader so far.
    pub(super) fn panics(&self) -> Vec<String> {
        let of_manager = self.with_leader(|server| server.process.panics());
        [self.process.panics(), of_manager.unwrap_or_default()].concat()
    }

    fn note_panics(&self, process: &Process) {
        for panic in process.panics() {
            self.steps
                .record_violation(format!("a task panicked: {panic}"));
        }
    }

    /// Runs one incarnation of a manager, wired as in `flotilla-app`.
    async fn run_manager(
        self: &Arc<Self>,
        number: usize,
        incarnation: &Arc<Incarnation>,
        process: Process,
    ) -> Result<(), ManagerError> {
        let machine = &self.machines[number];
        let disk = self.open_disk(number, incarnation)?;
        let mut options = Options::new(clock::instant);
        options.tick = self.tick();
        options.compaction.entries = SNAPSHOT_ENTRIES;
        let member = MemberId(*machine.member().as_bytes());
        let transport = self.transport(number, incarnation);
        let seal = Arc::new(Seal::new(&[7; KEY_BYTES]));
        let state = Cluster::with_key(Arc::clone(&seal));
        let opened = Store::open_stepped_with(member, state, disk, transport, options);
        let (store, stepper) = opened.map_err(|error| ManagerError::Refused(error.to_string()))?;
        lock(&machine.state).store = Some(store.clone());
        self.observe(&store);
        let (world, current) = (Arc::clone(self), Arc::clone(incarnation));
        let driven = store.clone();
        process.spawn(async move { world.drive(number, driven, stepper, current).await });
        // The first manager bootstraps the cluster, and the others wait for its state.
        while !self.is_founder(number) && store.view().id().is_none() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let tasks = Tasks::new();
        let dials = Arc::new(HostDialers {
            hosts: self.hosts.clone(),
            manager: number,
            incarnation: Arc::clone(incarnation),
        });
        let fleet = Fleet::new(dials, tasks.clone());
        let settings = view::Settings {
            cluster: self.cluster,
            cluster_name: "simulated".to_owned(),
            prefix_names: false,
            configured_names: Default::default(),
            has_ingress: false,
            switch_images: SwitchImage::headers_only(),
        };
        let log = flotilla_control::Log {
            store,
            member: machine.member(),
            seal,
            managers: self.peer_dialer(number, incarnation),
        };
        let failed = |error: flotilla_control::Error| ManagerError::Failed(error.to_string());
        let opened = Manager::open(settings, log, Arc::clone(&fleet), tasks.clone());
        let manager = opened.await.map_err(failed)?;
        let members = self.hosts.iter().map(|host| Member {
            endpoint: host.endpoint(),
            name: None,
            address: None,
            assumed: false,
        });
        let members = match manager.core.is_alone() {
            true => members.collect(),
            false => Vec::new(),
        };
        manager.connect_nodes(members).await;
        let settings = flotilla_proxy::Settings {
            tls: None,
            team: None,
            tls_address: None,
            managers: None,
            max_body: 16 << 20,
            cluster_name: "simulated".to_owned(),
            advertise: None,
            pull_to: PullTo::default(),
            socket: None,
            services_always_on: false,
            audit: None,
            alerter: None,
            graphs: None,
        };
        // Ingress is off because it would open real sockets.
        let (cluster, hosts) = (Arc::clone(&manager), Arc::clone(&fleet));
        let entry = IngressServer::new(Scope::Off, None, cluster, hosts, tasks.clone());
        let proxy = Proxy::new(Arc::clone(&manager), Arc::clone(&fleet), entry, settings);
        let incarnation = Arc::clone(incarnation);
        lock(&machine.state).server = Some(Server {
            proxy: Arc::new(proxy),
            fleet,
            manager: Arc::clone(&manager),
            process,
            incarnation,
            tasks,
        });
        self.start_monitoring(number);
        self.steps.print(format!("{} serves", self.name_of(number)));
        Err(ManagerError::Failed(manager.core.failed().await))
    }

    fn open_disk(
        &self,
        number: usize,
        incarnation: &Arc<Incarnation>,
    ) -> Result<DurableDisk<OpenFile>, ManagerError> {
        let machine = &self.machines[number];
        let known = lock(&machine.state).file.clone();
        let file = known.clone().unwrap_or_default();
        let open = Arc::new(OpenFile {
            file: Arc::clone(&file),
            incarnation: Arc::clone(incarnation),
            steps: Arc::clone(&self.steps),
        });
        let name = "log".to_owned();
        let identity = LogIdentity {
            cluster: raft_store::ClusterId(*self.cluster.as_bytes()),
            member: MemberId(*machine.member().as_bytes()),
        };
        let before = file.bytes();
        let opened = match known {
            Some(_) => DurableDisk::open_on(open, name),
            // A new log becomes visible only once it is completely written.
            None if self.is_founder(number) => DurableDisk::create_on(open, name, identity),
            None => DurableDisk::create_joining_on(open, name, identity),
        };
        let opened = opened.map_err(|error| {
            if matches!(error, OpenError::Damaged { .. }) && file.bytes() != before {
                self.steps
                    .record_violation("a rejected log was modified".to_owned());
            }
            ManagerError::Refused(error.to_string())
        });
        if opened.is_ok() && !incarnation.is_over() {
            lock(&machine.state).file = Some(file);
        }
        opened
    }

    async fn drive(
        self: Arc<Self>,
        number: usize,
        store: Store<Cluster>,
        mut stepper: Stepper<Cluster, DurableDisk<OpenFile>>,
        incarnation: Arc<Incarnation>,
    ) {
        loop {
            stepper.set_tick(self.tick());
            stepper.until_due().await;
            if incarnation.is_over() {
                return;
            }
            stepper = match stepper.turn() {
                Ok(stepper) => stepper,
                Err(_) if incarnation.is_over() => return,
                Err(Ended::Shutdown) => return,
                Err(Ended::Removed) if lock(&self.machines[number].state).is_retired => {
                    return incarnation.end();
                }
                Err(ended) => {
                    return self
                        .steps
                        .record_violation(format!("the store ended: {ended}"));
                }
            };
            self.observe(&store);
        }
    }

    fn tick(&self) -> Duration {
        match self.machines.len() == 1 || self.lock().is_stable {
            true => TICK,
            false => MULTI_MEMBER_TICK,
        }
    }

    /// While no manager fails (`is_stable`), their logs may tick less often.
    pub(super) fn set_stable(&self, is_stable: bool) {
        self.lock().is_stable = is_stable;
    }

    /// Prints the changes since the last observed state and checks the safety invariants.
    fn observe(&self, store: &Store<Cluster>) {
        let (applied, now) = (store.applied(), &store.view());
        let before = {
            let mut state = self.lock();
            // Another manager may already have applied this index.
            if applied <= state.seen_at {
                return;
            }
            state.seen_at = applied;
            std::mem::replace(&mut state.seen, Arc::clone(now))
        };
        self.note_volumes(&before, now);
        self.lineage.note(now);
        if now.nodes().any(|node| node.is_down()) {
            let position = self.history.position();
            self.lock().first_down.get_or_insert(position);
        }
        let not_exclusive = snapshot::services::not_exclusive(&before, now);
        self.lock().last_not_exclusive.extend(not_exclusive);
        let overlapping = snapshot::services::overlapping(&before, now);
        self.lock().last_overlapping.extend(overlapping);
        for line in state_diff::changes(&before, now) {
            self.steps.print(format!("state: {line}"));
        }
        for violation in state_diff::violations(&before, now) {
            self.steps.record_violation(violation);
        }
        let contents = self.contents();
        for violation in checker::contents(&contents) {
            self.steps.record_violation(violation);
        }
        if !self.lock().has_false_confirmation {
            for violation in checker::rescheduling::exclusive_duplicates(&contents) {
                self.steps.record_violation(violation);
            }
            let is_exclusive = |run: &checker::services::Run| self.is_exclusive_run(now, run);
            for violation in checker::services::exclusive_overlaps(&contents, is_exclusive) {
                self.steps.record_violation(violation);
            }
        }
        for violation in checker::services::overlaps(&self.running(now, &contents)) {
            self.steps.record_violation(violation);
        }
        let manager = self.with_leader(|server| Arc::clone(&server.manager));
        for violation in manager
            .into_iter()
            .flat_map(|manager| manager.core.stale_nodes())
        {
            self.steps.record_violation(violation);
        }
    }

    /// Records which volume instances the state now refers to.
    fn note_volumes(&self, before: &Cluster, now: &Cluster) {
        let is_created = |name: &str| {
            now.volume(Realm::DEFAULT, name)
                .is_some_and(|it| state_diff::is_created(it))
        };
        self.lock().confirmed.retain(|name, _| is_created(name));
        let position = self.history.position();
        for (node, name) in state_diff::new_volumes(before, now) {
            let all = self.volumes_named(&name).into_iter();
            let tracked = all.filter(|(at, ..)| *at == node);
            self.lock().tracked.extend(tracked);
            self.lock().confirmed.insert(name, position);
        }
    }

    /// Returns the position in the history at which the state last confirmed that the volume is on its node.
    pub(super) fn volume_confirmed(&self, name: &str) -> Option<u64> {
        self.lock().confirmed.get(name).copied()
    }

    /// Notes that these volumes exist before a removal begins.
    pub(super) fn note_seen(&self, volumes: &[VolumeKey]) {
        let position = self.history.position();
        let mut state = self.lock();
        for volume in volumes {
            state.first_seen.entry(volume.clone()).or_insert(position);
        }
    }

    /// Returns the position in the history at which a removal first found this instance, or `u64::MAX`.
    pub(super) fn volume_first_seen(&self, volume: &VolumeKey) -> u64 {
        let seen = self.lock().first_seen.get(volume).copied();
        seen.unwrap_or(u64::MAX)
    }

    /// Returns whether the state ever referred to this instance, and whether its removal was acknowledged.
    pub(super) fn was_tracked_and_removed(&self, volume: &VolumeKey) -> (bool, bool) {
        let state = self.lock();
        let (tracked, removed) = (&state.tracked, &state.removed);
        (tracked.contains(volume), removed.contains(volume))
    }

    /// Returns the position in the history at which a node was first down.
    pub(super) fn first_down(&self) -> Option<u64> {
        self.lock().first_down
    }

    /// Returns the number of the last task that the service created while it was not exclusive, or 0.
    pub(super) fn last_not_exclusive(&self, service: ServiceId) -> u64 {
        let last = self.lock().last_not_exclusive.get(&service).copied();
        last.unwrap_or_default()
    }

    /// Returns true if the task was created from a stop-first spec.
    pub(super) fn is_stop_first(&self, task: &Task) -> bool {
        let last = self.lock().last_overlapping.get(&task.service).copied();
        last.is_none_or(|last| task.number > last)
    }

    /// Records that an operator wrongly confirmed a host's loss. Exclusive containers may then run twice.
    pub(super) fn record_false_confirmation(&self) {
        self.lock().has_false_confirmation = true;
    }

    pub(super) fn has_false_confirmation(&self) -> bool {
        self.lock().has_false_confirmation
    }

    /// Returns the volumes that engines have under this name now.
    pub(super) fn volumes_named(&self, name: &str) -> Vec<VolumeKey> {
        let key = |host: &Arc<Host>| {
            let mut volumes = host.engine.volumes().into_iter();
            let volume = volumes.find(|volume| volume.name == name)?;
            Some((host.name.clone(), volume.name, volume.created_nanos))
        };
        self.hosts.iter().filter_map(key).collect()
    }

    /// Records an acknowledged removal. It covers only the instances that the state referred to.
    pub(super) fn note_removed(&self, volumes: Vec<VolumeKey>) {
        let mut state = self.lock();
        let State {
            tracked, removed, ..
        } = &mut *state;
        removed.extend(
            volumes
                .into_iter()
                .filter(|volume| tracked.contains(volume)),
        );
    }

    /// Connects to the client's manager, or to the next one that is serving.
    pub(super) fn connect(&self, client: &str) -> Option<End> {
        let own = client.bytes().map(usize::from).sum::<usize>() % self.machines.len();
        let (before, after) = self.machines.split_at(own);
        let mut candidates = after.iter().chain(before);
        let machine = candidates.find(|machine| machine.serves())?;
        let mut caller = flotilla_model::Caller::local();
        if let Some(team) = client.strip_prefix("team-") {
            (caller.role, caller.team) = (flotilla_model::ClientRole::Deployer, team.parse().ok());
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

    /// The first manager stops its background tasks, as after SIGTERM. Requests in progress continue until it is killed.
    pub(super) fn begin_shutdown(&self) {
        if let Some(server) = &lock(&self.machines[0].state).server {
            server.tasks.stop();
        }
        let name = self.name_of(0);
        self.steps.print(format!("{name} begins to shut down"));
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

impl Machine {
    fn member(&self) -> ManagerId {
        *lock(&self.member)
    }

    fn can_start(&self) -> bool {
        let state = lock(&self.state);
        !state.disk_is_full && !state.is_off
    }

    fn serves(&self) -> bool {
        let state = lock(&self.state);
        state
            .server
            .as_ref()
            .is_some_and(|server| !server.incarnation.is_over())
    }

    /// Opens a connection that `serve` serves.
    fn connect<F: Future<Output = ()> + Send + 'static>(
        &self,
        serve: impl FnOnce(Connection, &Server) -> F,
    ) -> Option<End> {
        let state = lock(&self.state);
        let server = state
            .server
            .as_ref()
            .filter(|server| !server.incarnation.is_over())?;
        let (here, there, _) = connect();
        let serving = serve(Box::new(there.of(&server.incarnation)), server);
        server.process.spawn(serving);
        Some(here)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The reason why a manager cannot run.
enum ManagerError {
    /// Its log is corrupt.
    Refused(String),
    /// An unexpected error.
    Failed(String),
}
