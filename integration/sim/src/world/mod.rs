//! The simulated cluster: its hosts, its managers and their disks, and the supervision of crashes and restarts.
//!
//! **Invariant**: the safety invariants of the state and the engines are checked whenever the state changes.

mod dialers;
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fake_engine::checker::restarts::Instance;
use fake_engine::{Identity, checker};
use flotilla_control::{Leader, Manager, Member};
use flotilla_engine::Fleet;
use flotilla_ingress::{EntryPoint, Scope};
use flotilla_model::encryption::{KEY_BYTES, Seal};
use flotilla_model::{ClusterId, ManagerId, Realm, ServiceId, Task};
use flotilla_planner::overlay::SwitchImage;
use flotilla_planner::scheduler::PullTo;
use flotilla_planner::view;
use flotilla_proxy::Proxy;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::{Process, Tasks};
use flotilla_state::Cluster;
use flotilla_transport::Connection;
use raft_store::sim::{Dice, SimulatedFile};
use raft_store::{
    DurableDisk, Ended, Identity as LogIdentity, MemberId, OpenError, Options, Stepper, Store,
};

use self::dialers::Reach;
use crate::disk::OpenFile;
use crate::faults::Effect;
use crate::history::History;
use crate::host::Host;
use crate::lineage::Lineage;
use crate::managers::Ways;
use crate::network::{End, connect};
use crate::steps::{Crash, Life, Steps};
use crate::{snapshot, state_diff};

/// The Raft tick, slower than in production because a single member waits for no peer.
const TICK: Duration = Duration::from_millis(250);
/// The Raft tick with several members, which must detect a failure within seconds.
const TICK_OF_SEVERAL: Duration = Duration::from_millis(50);
/// Snapshots are frequent, so that crashes interrupt them.
const SNAPSHOT_ENTRIES: u64 = 40;

/// The memory of each engine.
pub(super) const MEMORY_GIB: u64 = 16;

/// Identifies a volume instance by node, name and creation time.
pub(super) type VolumeKey = (String, String, i64);

/// The seed and size of a cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shape {
    pub(super) seed: u64,
    pub(super) engines: u64,
    /// The number of CPUs per engine.
    pub(super) cpus: u64,
    /// The number of managers.
    pub(super) managers: usize,
}

/// The components of a serving manager.
struct Door {
    proxy: Arc<Proxy>,
    fleet: Arc<Fleet>,
    manager: Arc<Manager>,
    process: Process,
    life: Arc<Life>,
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
    is_given_up: bool,
    /// True if the machine's original manager was replaced.
    is_reused: bool,
    life: Arc<Life>,
    store: Option<Store<Cluster>>,
    door: Option<Door>,
}

#[derive(Default)]
struct State {
    seen: Arc<Cluster>,
    /// The log index that `seen` includes at least.
    seen_at: u64,
    /// The volume instances that the state has ever resolved a name to.
    meant: BTreeSet<VolumeKey>,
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
    was_misled: bool,
    /// The last task of each service that was created while the service was not exclusive.
    last_not_exclusive: BTreeMap<ServiceId, u64>,
    /// The last task of each service that was created while its tasks could overlap.
    last_overlapping: BTreeMap<ServiceId, u64>,
    /// The delay before a crashed manager restarts.
    downtime: Duration,
    refused: Option<String>,
    crashes: u64,
    /// Set while no manager fails.
    is_calm: bool,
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
    pub(super) ways: Ways,
    dice: Mutex<Dice>,
    state: Mutex<State>,
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("World").finish_non_exhaustive()
    }
}

impl World {
    /// Creates a cluster whose managers are not started yet.
    pub(super) fn new(shape: Shape) -> Arc<Self> {
        let steps = Arc::new(Steps::new());
        let process = Process::new();
        let mut dice = Dice::new(shape.seed);
        let host = |number| {
            let identity = Identity {
                number,
                name: format!("n{}", number + 1),
                cpus: shape.cpus,
                memory_bytes: MEMORY_GIB << 30,
                gpus: 4,
            };
            let dice = Dice::new(shape.seed.wrapping_mul(31).wrapping_add(number + 1));
            Arc::new(Host::new(
                identity,
                shape.managers,
                dice,
                Arc::clone(&steps),
                process.clone(),
            ))
        };
        let hosts = (0..shape.engines).map(host).collect();
        let mut id = || {
            let mut bytes = [0; 16];
            bytes.fill_with(|| dice.roll().to_le_bytes()[0] | 1);
            bytes
        };
        let cluster = ClusterId::from_bytes(id());
        let machine = |_| Machine {
            member: Mutex::new(ManagerId::from_bytes(id())),
            state: Mutex::default(),
        };
        Arc::new(Self {
            cluster,
            machines: (0..shape.managers).map(machine).collect(),
            ways: Ways::new(shape.seed),
            steps,
            hosts,
            history: History::default(),
            lineage: Lineage::default(),
            process,
            dice: Mutex::new(dice),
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
        while self.lock().refused.is_none() {
            // A manager cannot start on a full disk or without power.
            while !machine.can_start() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            let (life, process) = (Arc::<Life>::default(), Process::new());
            self.steps.live(number, &life);
            self.prepare(number, &life);
            let world = Arc::clone(self);
            let (living, inner) = (Arc::clone(&life), process.clone());
            process.spawn(async move {
                if let Err(why) = world.live(number, &living, inner).await
                    && !living.is_over()
                {
                    world.failed_to_live(number, why);
                    living.end();
                }
            });
            life.until_over().await;
            lock(&machine.state).door = None;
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
            self.steps.tell(format!("{name} {}", crash.as_str()));
            if crash == Crash::PowerLoss {
                self.lose_power(machine);
            }
            let downtime = self.lock().downtime;
            tokio::time::sleep(downtime).await;
        }
    }

    /// Prepares a machine for the next incarnation. A retired manager is replaced by a new one with an empty disk.
    fn prepare(&self, number: usize, life: &Arc<Life>) {
        let machine = &self.machines[number];
        let mut state = lock(&machine.state);
        state.life = Arc::clone(life);
        if std::mem::take(&mut state.is_given_up) {
            (state.file, state.is_reused) = (None, true);
            self.steps.faults.count(Effect::ReplacedManager);
            *lock(&machine.member) = ManagerId::from_bytes(clock::random_bytes());
            self.steps
                .tell(format!("{} is a new one", self.name_of(number)));
        }
    }

    /// Marks a manager for replacement once its current incarnation ends. Returns that incarnation.
    pub(super) fn give_up(&self, number: usize) -> Arc<Life> {
        let mut state = lock(&self.machines[number].state);
        state.is_given_up = true;
        Arc::clone(&state.life)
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
    pub(super) fn refused(&self) -> Option<String> {
        self.lock().refused.clone()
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
        let mut dice = lock(&self.dice);
        let at = usize::try_from(dice.below(bytes.len() as u64)).unwrap_or_default();
        bytes[at] ^= 1 << dice.below(8);
        drop(dice);
        state.file = Some(Arc::new(SimulatedFile::holding(bytes)));
        state.flipped = true;
        drop(state);
        self.steps.note(format!("a bit flips at {at}"));
    }

    fn lose_power(&self, machine: &Machine) {
        let mut state = lock(&machine.state);
        let mut dice = lock(&self.dice);
        state.file = state
            .file
            .as_ref()
            .map(|file| Arc::new(file.after_power_loss(&mut dice)));
    }

    fn failed_to_live(&self, number: usize, why: Unlivable) {
        let flipped = lock(&self.machines[number].state).flipped;
        match why {
            Unlivable::Refused(message) if flipped => {
                self.steps
                    .tell(format!("manager refuses its log: {message}"));
                self.lock().refused = Some(message);
            }
            Unlivable::Refused(message) => {
                self.steps
                    .break_off(format!("a sound log was refused: {message}"));
                self.lock().refused = Some(message);
            }
            Unlivable::Failed(message) => {
                self.steps
                    .break_off(format!("the manager failed: {message}"));
                self.lock().refused = Some(message);
            }
        }
    }

    /// Returns the panics of the hosts and the leader so far.
    pub(super) fn panics(&self) -> Vec<String> {
        let of_manager = self.at_the_door(|door| door.process.panics());
        [self.process.panics(), of_manager.unwrap_or_default()].concat()
    }

    fn note_panics(&self, process: &Process) {
        for panic in process.panics() {
            self.steps.break_off(format!("something panicked: {panic}"));
        }
    }

    /// Runs one incarnation of a manager, wired as in `flotilla-app`.
    async fn live(
        self: &Arc<Self>,
        number: usize,
        life: &Arc<Life>,
        process: Process,
    ) -> Result<(), Unlivable> {
        let machine = &self.machines[number];
        let disk = self.open_disk(number, life)?;
        let mut options = Options::new(clock::instant);
        options.tick = self.tick();
        options.compaction.entries = SNAPSHOT_ENTRIES;
        let member = MemberId(*machine.member().as_bytes());
        let transport = self.transport(number, life);
        let opened = Store::open_stepped_with(member, Cluster::new(), disk, transport, options);
        let (store, stepper) = opened.map_err(|error| Unlivable::Refused(error.to_string()))?;
        lock(&machine.state).store = Some(store.clone());
        self.look(&store);
        let (world, living) = (Arc::clone(self), Arc::clone(life));
        let driven = store.clone();
        process.spawn(async move { world.drive(number, driven, stepper, living).await });
        // The first manager bootstraps the cluster, and the others wait for its state.
        while !self.is_founder(number) && store.view().id().is_none() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let tasks = Tasks::new();
        let dials = Arc::new(Reach {
            hosts: self.hosts.clone(),
            manager: number,
            life: Arc::clone(life),
        });
        let fleet = Fleet::new(dials, tasks.clone());
        let settings = view::Settings {
            cluster: self.cluster,
            cluster_name: "simulated".to_owned(),
            prefix_names: false,
            given_names: Default::default(),
            switch_images: vec![SwitchImage::header_only()],
        };
        let log = flotilla_control::Log {
            store,
            member: machine.member(),
            seal: Arc::new(Seal::new(&[7; KEY_BYTES])),
            managers: self.others_of(number, life),
        };
        let failed = |error: flotilla_control::Error| Unlivable::Failed(error.to_string());
        let opened = Manager::open(settings, log, Arc::clone(&fleet), tasks.clone());
        let manager = opened.await.map_err(failed)?;
        let members = self.hosts.iter().map(|host| Member {
            endpoint: host.endpoint(),
            name: None,
            address: None,
            assumed: false,
        });
        let members = match manager.is_alone() {
            true => members.collect(),
            false => Vec::new(),
        };
        manager.pool(members).await;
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
            keeps_services: false,
        };
        // Ingress is off because it would open real sockets.
        let (cluster, hosts) = (Arc::clone(&manager), Arc::clone(&fleet));
        let entry = EntryPoint::new(Scope::Off, None, cluster, hosts, tasks.clone());
        let proxy = Proxy::new(Arc::clone(&manager), Arc::clone(&fleet), entry, settings);
        let life = Arc::clone(life);
        lock(&machine.state).door = Some(Door {
            proxy: Arc::new(proxy),
            fleet,
            manager: Arc::clone(&manager),
            process,
            life,
            tasks,
        });
        self.steps.tell(format!("{} serves", self.name_of(number)));
        Err(Unlivable::Failed(manager.failed().await))
    }

    fn open_disk(
        &self,
        number: usize,
        life: &Arc<Life>,
    ) -> Result<DurableDisk<OpenFile>, Unlivable> {
        let machine = &self.machines[number];
        let known = lock(&machine.state).file.clone();
        let file = known.clone().unwrap_or_default();
        let open = Arc::new(OpenFile {
            file: Arc::clone(&file),
            life: Arc::clone(life),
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
                    .break_off("a log that was refused was changed".to_owned());
            }
            Unlivable::Refused(error.to_string())
        });
        if opened.is_ok() && !life.is_over() {
            lock(&machine.state).file = Some(file);
        }
        opened
    }

    async fn drive(
        self: Arc<Self>,
        number: usize,
        store: Store<Cluster>,
        mut stepper: Stepper<Cluster, DurableDisk<OpenFile>>,
        life: Arc<Life>,
    ) {
        loop {
            stepper.set_tick(self.tick());
            stepper.until_due().await;
            if life.is_over() {
                return;
            }
            stepper = match stepper.turn() {
                Ok(stepper) => stepper,
                Err(_) if life.is_over() => return,
                Err(Ended::Shutdown) => return,
                Err(Ended::Removed) if lock(&self.machines[number].state).is_given_up => {
                    return life.end();
                }
                Err(ended) => {
                    return self.steps.break_off(format!("the store ended: {ended}"));
                }
            };
            self.look(&store);
        }
    }

    fn tick(&self) -> Duration {
        match self.machines.len() == 1 || self.lock().is_calm {
            true => TICK,
            false => TICK_OF_SEVERAL,
        }
    }

    /// While no manager fails (`is_calm`), their logs may tick less often.
    pub(super) fn set_calm(&self, is_calm: bool) {
        self.lock().is_calm = is_calm;
    }

    /// Prints the changes since the last observed state and checks the safety invariants.
    fn look(&self, store: &Store<Cluster>) {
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
            self.steps.tell(format!("state: {line}"));
        }
        for broken in state_diff::broken(&before, now) {
            self.steps.break_off(broken);
        }
        let contents = self.contents();
        for wrong in checker::contents(&contents) {
            self.steps.break_off(wrong);
        }
        if !self.lock().was_misled {
            for wrong in checker::rescheduling::run_twice(&contents) {
                self.steps.break_off(wrong);
            }
            let is_exclusive = |run: &checker::services::Run| self.is_exclusive_run(now, run);
            for wrong in checker::services::exclusive_overlaps(&contents, is_exclusive) {
                self.steps.break_off(wrong);
            }
        }
        for wrong in checker::services::overlaps(&self.running(now, &contents)) {
            self.steps.break_off(wrong);
        }
        let manager = self.at_the_door(|door| Arc::clone(&door.manager));
        for wrong in manager
            .into_iter()
            .flat_map(|manager| manager.stale_nodes())
        {
            self.steps.break_off(wrong);
        }
    }

    /// Records which volume instances the state now refers to.
    fn note_volumes(&self, before: &Cluster, now: &Cluster) {
        let is_made = |name: &str| {
            now.volume(Realm::DEFAULT, name)
                .is_some_and(|it| state_diff::is_made(it))
        };
        self.lock().confirmed.retain(|name, _| is_made(name));
        let position = self.history.position();
        for (node, name) in state_diff::new_volumes(before, now) {
            let all = self.volumes_called(&name).into_iter();
            let meant = all.filter(|(at, ..)| *at == node);
            self.lock().meant.extend(meant);
            self.lock().confirmed.insert(name, position);
        }
    }

    /// The position in the history at which the state last confirmed that the volume is on its node.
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
    pub(super) fn was_meant_and_removed(&self, volume: &VolumeKey) -> (bool, bool) {
        let state = self.lock();
        let (meant, removed) = (&state.meant, &state.removed);
        (meant.contains(volume), removed.contains(volume))
    }

    /// The position in the history at which a node was first down.
    pub(super) fn first_down(&self) -> Option<u64> {
        self.lock().first_down
    }

    /// The number of the last task that the service created while it was not exclusive, or 0.
    pub(super) fn last_not_exclusive(&self, service: ServiceId) -> u64 {
        let last = self.lock().last_not_exclusive.get(&service).copied();
        last.unwrap_or_default()
    }

    /// Returns true if the task was created from a stop-first spec.
    pub(super) fn takes_turns(&self, task: &Task) -> bool {
        let last = self.lock().last_overlapping.get(&task.service).copied();
        last.is_none_or(|last| task.number > last)
    }

    /// Records that an operator wrongly confirmed a host's loss. Exclusive containers may then run twice.
    pub(super) fn note_misled(&self) {
        self.lock().was_misled = true;
    }

    /// The volumes that engines have under this name now.
    pub(super) fn volumes_called(&self, name: &str) -> Vec<VolumeKey> {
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
        let State { meant, removed, .. } = &mut *state;
        removed.extend(volumes.into_iter().filter(|volume| meant.contains(volume)));
    }

    /// Connects to the client's manager, or to the next one that is serving.
    pub(super) fn enter(&self, client: &str) -> Option<End> {
        let own = client.bytes().map(usize::from).sum::<usize>() % self.machines.len();
        let (before, after) = self.machines.split_at(own);
        let mut in_turn = after.iter().chain(before);
        let machine = in_turn.find(|machine| machine.serves())?;
        machine.enter(|there, door| {
            flotilla_proxy::serve_one(
                there,
                client.to_owned(),
                Arc::clone(&door.proxy),
                door.tasks.stopping(),
            )
        })
    }

    /// Opens a connection for forwarding requests from one manager to another.
    pub(super) fn enter_as_manager(&self, from: ManagerId, to: ManagerId) -> Option<End> {
        let machine = self
            .machines
            .iter()
            .find(|machine| machine.member() == to)?;
        machine.enter(|there, door| {
            flotilla_proxy::serve_manager(
                there,
                from,
                Arc::clone(&door.proxy),
                door.tasks.stopping(),
            )
        })
    }

    /// Applies `take` to the leader's components, if a leader is serving.
    fn at_the_door<T>(&self, take: impl Fn(&Door) -> T) -> Option<T> {
        self.machines.iter().find_map(|machine| {
            let state = lock(&machine.state);
            let door = state.door.as_ref().filter(|door| !door.life.is_over())?;
            let leads = door.manager.leader() == Leader::Me;
            leads.then(|| take(door))
        })
    }

    /// Discards the leader's per-term state and begins a new term.
    pub(super) async fn begin_term(&self) {
        let door = self.at_the_door(|door| (Arc::clone(&door.manager), door.process.clone()));
        if let Some((manager, process)) = door {
            self.steps.tell("a new term begins".to_owned());
            self.steps.faults.count(Effect::NewTerm);
            process.enter(async { manager.begin_term() }).await;
        }
    }

    /// The first manager stops its background tasks, as after SIGTERM. Requests in progress continue until it is killed.
    pub(super) fn begin_shutdown(&self) {
        if let Some(door) = &lock(&self.machines[0].state).door {
            door.tasks.stop();
        }
        let name = self.name_of(0);
        self.steps.tell(format!("{name} begins to shut down"));
    }

    /// Fills or frees the first manager's disk.
    pub(super) fn fill_disk(&self, is_full: bool) {
        let mut state = lock(&self.machines[0].state);
        state.disk_is_full = is_full;
        if let Some(file) = &state.file {
            file.set_room(is_full.then_some(0));
        }
    }

    /// Drops the leader's next change notification, if one arrives soon. This has to wait, because the reconciler
    /// consumes notifications immediately.
    pub(super) async fn lose_notes(&self) {
        let Some(fleet) = self.at_the_door(|door| Arc::clone(&door.fleet)) else {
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
        self.at_the_door(|_| ()).is_some()
    }

    /// Returns the number of managers.
    pub(super) fn managers(&self) -> usize {
        self.machines.len()
    }

    /// The id of a manager.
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
            let host = state.door.as_ref().and_then(|door| door.fleet.named(node));
            host.is_some_and(|host| !host.is_synced())
        };
        if self.machines.len() > 1 && self.machines.iter().any(is_missed) {
            return false;
        }
        if !self.host(node).is_some_and(|host| host.answers()) {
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
        state.door.as_ref().is_some_and(|door| !door.life.is_over())
    }

    /// Opens a connection that `serve` serves.
    fn enter<F: Future<Output = ()> + Send + 'static>(
        &self,
        serve: impl FnOnce(Connection, &Door) -> F,
    ) -> Option<End> {
        let state = lock(&self.state);
        let door = state.door.as_ref().filter(|door| !door.life.is_over())?;
        let (here, there, _) = connect();
        let serving = serve(Box::new(there.of(&door.life)), door);
        door.process.spawn(serving);
        Some(here)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The reason why a manager cannot run.
enum Unlivable {
    /// Its log is corrupt.
    Refused(String),
    /// An unexpected error.
    Failed(String),
}
