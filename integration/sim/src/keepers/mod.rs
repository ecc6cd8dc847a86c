//! Simulated keepers for one volume. They make the real [decisions](flotilla_keeper_decisions), and count writes instead
//! of copying files. Each running container that mounts the volume writes to it at every step.
//!
//! **Invariant**: a keeper acts only on its own configuration and disk, and on messages that the network lets through.

mod copying;
mod disk;
mod history;
mod installing;
mod node;
mod process;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fake_engine::Container;
use flotilla_keeper_decisions::watchdog::{Actions, POLL_INTERVAL};
use flotilla_protocol::keeper::own_volume;
use flotilla_runtime::clock;
use raft_store::sim::SeededRng;

use self::disk::Disk;
use self::history::History;
use self::node::Node;
use self::process::Process;
use crate::faults::Effect;
use crate::focus::one_of;
use crate::host::Host;
use crate::world::World;

/// The volume.
pub(crate) const VOLUME: &str = "vault";
/// The interval at which keepers and writers take a step.
pub(crate) const STEP: Duration = Duration::from_millis(100);
/// The time that an engine needs to restart a keeper.
const RESTART_TIME: Duration = Duration::from_secs(1);
/// The longest pause without a budget: a capture, and the replacement of a keeper that hangs at its end.
const LONGEST_PAUSE: Duration = Duration::from_secs(8);

/// What can happen to a keeper.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Fault {
    Crash,
    /// It does nothing until its watchdog kills it.
    Hang,
    /// Writes to its disk fail.
    FailingDisk,
    /// The same during its next step only.
    DiskError,
    /// It crashes, and the record of its leases cannot be read.
    UnreadableRecord,
    /// A block of its standby copy changes.
    DamagedCopy,
    /// The volume's disk is not mounted, so its directory is an empty one.
    UnmountedVolume,
}

/// The keeper of one host.
#[derive(Debug)]
struct Keeper {
    node: Node,
    process: Option<Process>,
    /// When its engine starts the next process.
    restarts_at: Duration,
    /// When the watchdog of a hung process has polled last.
    hung_since: Option<Duration>,
    disk_fails_until: Duration,
}

/// The keepers of a world, which take their steps in the background.
#[derive(Clone)]
pub(crate) struct Shared(Arc<Mutex<Keepers>>);

/// The keepers of all hosts.
pub(crate) struct Keepers {
    world: Arc<World>,
    all: BTreeMap<usize, Keeper>,
    now: Duration,
    rng: SeededRng,
    /// The share of the steps of copies and jobs that a fault follows, per thousand.
    pub(crate) fault_rate: u64,
    /// The hosts that reach the managers, but no other host.
    pub(crate) isolated: BTreeSet<String>,
    /// The writers have nothing to write.
    pub(crate) is_quiet: bool,
    /// Installations make no progress.
    pub(crate) are_installations_stalled: bool,
    /// The longest time whose writes a promotion may lose.
    pub(crate) max_loss: Option<Duration>,
    pub(crate) history: History,
    violations: BTreeSet<String>,
}

impl Shared {
    pub(crate) fn start(world: &Arc<World>, rng: SeededRng) -> Self {
        let keeper = |host: &Arc<Host>| Keeper {
            node: Node::new(Arc::clone(host)),
            process: None,
            restarts_at: Duration::ZERO,
            hung_since: None,
            disk_fails_until: Duration::ZERO,
        };
        let shared = Self(Arc::new(Mutex::new(Keepers {
            world: Arc::clone(world),
            all: world.hosts.iter().map(keeper).enumerate().collect(),
            now: Duration::ZERO,
            rng,
            fault_rate: 0,
            isolated: BTreeSet::new(),
            is_quiet: false,
            are_installations_stalled: false,
            max_loss: None,
            history: History::default(),
            violations: BTreeSet::new(),
        })));
        let keepers = shared.clone();
        let start = clock::instant();
        world.spawn(async move {
            loop {
                keepers.lock().step(clock::instant().duration_since(start));
                tokio::time::sleep(STEP).await;
            }
        });
        shared
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Keepers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Keepers {
    pub(crate) fn inject(&mut self, number: usize, fault: Fault) {
        if let Some(own) = self.all.get_mut(&number) {
            own.inject(fault, self.now);
        }
    }

    /// Ends the faults of the network and of the disks.
    pub(crate) fn heal(&mut self) {
        self.isolated.clear();
        for own in self.all.values_mut() {
            own.disk_fails_until = Duration::ZERO;
            own.node.mount();
        }
    }

    /// Returns the violations of a settled cluster whose writers are quiet. The volume is on the host with this name.
    pub(crate) fn check_settled(&self, primary: &str) -> Vec<String> {
        let nodes = || self.all.values().map(|it| &it.node);
        let mut violations = Vec::new();
        let data = nodes()
            .find(|it| it.host.name == primary)
            .and_then(Node::data);
        if !data.is_some_and(|it| self.history.is_current(it)) {
            violations.push(format!("the volume on {primary} lacks acknowledged writes"));
        }
        for node in nodes() {
            let name = &node.host.name;
            if !node.fenced.is_empty() || !node.paused.is_empty() || !node.disk.stops.is_empty() {
                violations.push(format!("{name} has left a writer frozen or stopped"));
            }
            if name != primary && !node.writers().is_empty() {
                violations.push(format!("{name} still has a writer"));
            }
        }
        violations
    }

    /// Returns true while a copy has stopped a container, a job runs, or the volume's disk is not mounted.
    pub(crate) fn is_vulnerable(&self) -> bool {
        self.all.values().any(|it| {
            let has_job = (it.process.as_ref()).is_some_and(|it| !it.configuration.jobs.is_empty());
            has_job || !it.node.disk.stops.is_empty() || it.node.is_unmounted()
        })
    }

    /// Returns true once a standby has a copy.
    pub(crate) fn has_copy(&self) -> bool {
        self.all.values().any(|it| it.node.disk.copy.is_some())
    }

    /// Returns a violation unless exactly one host has a standby copy, and that is current, intact and known to be.
    pub(crate) fn check_copy(&self) -> Vec<String> {
        let copies = Vec::from_iter(
            self.all
                .values()
                .filter_map(|it| it.node.disk.copy.as_ref()),
        );
        let is_good = matches!(copies[..], [it]
            if self.history.is_current(it.data) && !it.is_damaged && it.generation.health.verified.is_some());
        Vec::from_iter(
            (!is_good)
                .then(|| format!("the volume does not have exactly one good copy: {copies:?}")),
        )
    }

    /// Lets every keeper and every writer take one step.
    fn step(&mut self, now: Duration) {
        self.now = now;
        for number in 0..self.all.len() {
            let Some(mut own) = self.all.remove(&number) else {
                continue;
            };
            if own.node.host.runs() {
                self.run(&mut own);
                self.write(&mut own.node);
            } else {
                own.lose_engine(now);
            }
            if std::mem::take(&mut own.node.disk.failures) > 0 {
                own.node.host.count(Effect::KeeperDiskError);
            }
            self.all.insert(number, own);
        }
    }

    fn run(&mut self, own: &mut Keeper) {
        let now = self.now;
        let host = Arc::clone(&own.node.host);
        let run = host.engine.keeper();
        let current = run.as_ref().map(|it| (&it.id, it.started));
        if (own.process.as_ref()).is_some_and(|it| current != Some((&it.run.id, it.run.started))) {
            own.kill(now);
        }
        let volume = own_volume(&self.world.cluster.to_string());
        let created = host.engine.volume_data(&volume).map(|it| it.0);
        if created != own.node.disk.created {
            own.node.disk = Disk {
                created,
                ..Disk::default()
            };
        }
        own.node.disk.is_failing = now <= own.disk_fails_until;
        if own.hung_since.is_some() {
            return own.watch(now);
        }
        let can_start = now >= own.restarts_at && !host.is_hung();
        let Some(run) = run.filter(|_| can_start || own.process.is_some()) else {
            return;
        };
        let configuration = || {
            host.engine
                .keeper_configuration(&run.id)
                .unwrap_or_default()
        };
        let mut process = (own.process.take())
            .unwrap_or_else(|| Process::start(run.clone(), configuration(), &mut own.node, now));
        if process.run.updates != run.updates {
            process.configuration = configuration();
            process.run.updates = run.updates;
        }
        let status = process.step(&mut own.node, self);
        host.engine.set_keeper_status(&run.id, Some(status));
        let is_busy = own.process.insert(process).is_busy();
        if is_busy && self.rng.below(1000) < self.fault_rate {
            let faults = [Fault::Crash, Fault::Hang, Fault::DiskError];
            own.inject(one_of(&mut self.rng, &faults), now);
        }
    }

    fn write(&mut self, node: &mut Node) {
        let writers = node.writers();
        let now = self.now;
        let exists = |id: &String| writers.iter().any(|it| it.id == *id);
        node.fenced.retain(exists);
        node.paused.retain(|id, _| exists(id));
        let name = &node.host.name;
        if (node.paused.values())
            .any(|it| now > it.began + (it.budget + RESTART_TIME).min(LONGEST_PAUSE))
        {
            self.violate(format!("a pause on {name} has outlasted its budget"));
        }
        // A pause that begins in this step begins after the write.
        let is_frozen =
            |id| node.fenced.contains(id) || node.paused.get(id).is_some_and(|it| it.began < now);
        if self.is_quiet || writers.iter().all(|it| is_frozen(&it.id)) || node.is_unmounted() {
            return;
        }
        let data = node.data().unwrap_or_default();
        if !self.history.is_current(data) && !self.world.has_false_confirmation() {
            self.violate(format!("{name} writes to superseded or missing data"));
        }
        node.set_data(self.history.write(data));
    }

    fn violate(&mut self, what: String) {
        if self.violations.insert(what.clone()) {
            self.world.steps.record_violation(what);
        }
    }

    /// Returns the process and the disk of another node, if they respond to this host.
    fn peer(&mut self, from: &Host, node: &str) -> Option<(&mut Process, &mut Disk)> {
        let is_wanted = |it: &&mut Keeper| {
            (it.process.as_ref()).is_some_and(|it| it.configuration.node == node)
        };
        let peer = self.all.values_mut().find(is_wanted)?;
        let is_cut = |host: &Host| host.is_cut() || self.isolated.contains(&host.name);
        let is_silent = is_cut(from) || is_cut(&peer.node.host) || peer.hung_since.is_some();
        let process = peer.process.as_mut().filter(|_| !is_silent)?;
        Some((process, &mut peer.node.disk))
    }
}

impl Keeper {
    fn inject(&mut self, fault: Fault, now: Duration) {
        self.node.note(&format!("gets a fault: {fault:?}"));
        match fault {
            Fault::Crash => self.crash(now),
            Fault::Hang => {
                if let Some(process) = &self.process {
                    self.hung_since.get_or_insert(now);
                    self.node
                        .host
                        .engine
                        .set_keeper_status(&process.run.id, None);
                }
            }
            Fault::FailingDisk => self.disk_fails_until = Duration::MAX,
            Fault::DiskError => {
                self.disk_fails_until = self.disk_fails_until.max(now + STEP * 3 / 2)
            }
            Fault::UnreadableRecord => {
                self.node.disk.epochs = None;
                self.crash(now);
            }
            Fault::DamagedCopy => {
                (self.node.disk.copy.iter_mut()).for_each(|it| it.is_damaged = true)
            }
            Fault::UnmountedVolume => {
                // Until its node has reported it, the cluster does not know which directory is the right one.
                let primary =
                    (self.process.as_ref()).and_then(|it| it.configuration.primaries.get(VOLUME));
                if primary.is_some_and(|it| it.identity.is_some()) {
                    self.node.unmount();
                }
            }
        }
    }

    /// Lets the watchdog of a hung process act.
    fn watch(&mut self, now: Duration) {
        let polled = self.hung_since.filter(|it| now >= *it + POLL_INTERVAL);
        let Some((polled, process)) = polled.zip(self.process.as_mut()) else {
            return;
        };
        let actions = process.watchdog.on_silence(now);
        self.hung_since = Some(polled + POLL_INTERVAL);
        self.carry_out(&actions);
        if actions.kill {
            self.node.host.count(Effect::HungKeeper);
            self.kill(now);
        }
    }

    fn carry_out(&mut self, actions: &Actions) {
        let node = &mut self.node;
        (node.paused).retain(|id, _| actions.thaw.iter().all(|it| it.as_os_str() != &**id));
        if !actions.fence.is_empty() {
            node.fenced = node.writers().into_iter().map(|it| it.id).collect();
        }
    }

    fn crash(&mut self, now: Duration) {
        if let Some(process) = &mut self.process {
            let actions = process.watchdog.on_exit();
            self.carry_out(&actions);
            self.node.host.count(Effect::KilledKeeper);
            self.kill(now);
        }
    }

    fn kill(&mut self, now: Duration) {
        if let Some(process) = self.process.take() {
            self.node
                .host
                .engine
                .set_keeper_status(&process.run.id, None);
            self.restarts_at = now + RESTART_TIME;
            self.hung_since = None;
        }
    }

    /// Ends all containers. A host that is unreachable too has lost power.
    fn lose_engine(&mut self, now: Duration) {
        self.kill(now);
        self.node.fenced.clear();
        self.node.paused.clear();
        if self.node.host.is_cut() {
            self.node.boot += 1;
            self.node.disk.renewals.clear();
        }
    }
}

/// Returns a host's running containers that mount the volume.
pub(crate) fn writers(host: &Host) -> Vec<Container> {
    let mut users = host.engine.volume_users(VOLUME);
    users.retain(|it| it.phase.is_up());
    users
}
