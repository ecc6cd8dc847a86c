//! Runs one seed: generates the workload and the faults, then checks the result.
//!
//! **Invariant**: every choice derives from the seed. All faults end before the final checks, and nothing may be stuck
//! then.

mod clocks;
mod features;
mod protection;
mod steady;
mod teams;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flotilla_runtime::clock;
use flotilla_state::superseded;
use futures_util::future::{LocalBoxFuture, OptionFuture, join, join_all, join3, join4, join5};
use jiff::Timestamp;
use raft_store::sim::SeededRng;

pub use self::features::Feature;
use self::features::Features;
use self::protection::Protection;
use self::steady::{LATENCY, Steady};
use self::teams::Teams;
use crate::client::{Client, ContainerOptions, Reply};
use crate::faults::Effect;
use crate::focus::{Focus, Frequent};
use crate::host::Rates;
use crate::isolation;
use crate::link::Condition;
use crate::steps::Crash;
use crate::user::{IMAGES, NAMES, NETWORKS, PORTS, User, VOLUMES};
use crate::world::{World, WorldConfig};

/// The time allowed for all operations in progress to finish and for everything to be reconciled.
const SETTLE_TIME: Duration = Duration::from_secs(200);
/// The time allowed for removing unused objects from the engines.
const CLEANUP_TIME: Duration = Duration::from_secs(15);
/// The longest duration of a task transition without faults.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// The time within which tasks that cannot exit have all started or entered a restart delay.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time within which a starting manager must serve.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Seeds from here on have more clients and operations, and their faults come closer together. Races that an ordinary
/// seed rarely meets are much more frequent in them.
const FIRST_DENSE_SEED: u64 = 1_000_000_000_000;

/// The result of one seed.
#[derive(Debug)]
pub struct Report {
    /// The full trace, one event per line.
    pub trace: String,
    /// The invariant violations.
    pub broken: Vec<String>,
    /// The number of steps at which a manager could have crashed.
    pub steps: u64,
    /// The number of manager crashes.
    pub crashes: u64,
    /// The error with which the log was rejected after a bit flip.
    pub refused: Option<String>,
    /// How often each kind of fault took effect.
    pub effects: BTreeMap<Effect, u64>,
}

/// Replaces choices that a seed would make.
#[derive(Debug, Clone, Default)]
pub struct Overrides {
    /// Adds teams to every seed.
    pub has_teams: bool,
    /// The features of every seed that has random clients.
    pub features: Option<BTreeSet<Feature>>,
}

/// Returns the time at which every simulation starts.
pub(super) fn start_time() -> Timestamp {
    Timestamp::from_second(1_900_000_000).expect("a time in range")
}

/// Simulates one seed. Requires a single-threaded runtime with a paused clock.
pub fn run(seed: u64, managers: usize) -> LocalBoxFuture<'static, Report> {
    run_with(seed, managers, Overrides::default())
}

/// Like [`run`], with some choices replaced.
pub fn run_with(
    seed: u64,
    managers: usize,
    overrides: Overrides,
) -> LocalBoxFuture<'static, Report> {
    Box::pin(run_seed(seed, managers, overrides))
}

async fn run_seed(seed: u64, managers: usize, overrides: Overrides) -> Report {
    let _clock = clock::simulate(start_time(), seed);
    let mut rng = SeededRng::new(seed.wrapping_mul(0x5851_F42D_4C95_7F2D));
    let has_overlay = seed % 8 == 5;
    let is_steady = seed % 8 == 7;
    let has_services = seed % 8 == 1 || is_steady;
    let has_protection = seed % 8 == 3;
    let has_teams = overrides.has_teams || (!is_steady && teams::is_drawn(seed));
    let focus = Focus::of(seed, has_services);
    let engines = 1 + rng.below(3) + u64::from(is_steady || has_protection);
    let engines = engines.max(1 + u64::from(has_overlay || focus.is_some()));
    let mut features = overrides.features.unwrap_or_else(|| Feature::draw(seed));
    features.retain(|_| !is_steady);
    let world = World::new(WorldConfig {
        seed,
        engines: features
            .iter()
            .map(|feature| feature.engines())
            .fold(engines, u64::max),
        cpus: 2 + rng.below(3),
        managers,
    });
    // Each image starts out on one engine.
    for ((host, image), number) in world.hosts.iter().rev().cycle().zip(IMAGES).zip(1..) {
        host.engine.build(number, image);
    }
    let admin = Client {
        name: "operator".to_owned(),
        world: Arc::clone(&world),
    };
    let seed_run = SeedRun {
        world: Arc::clone(&world),
        has_services,
        has_contention: seed % 4 == 2,
        has_overlay: has_overlay || seed % 32 == 15,
        is_steady,
        has_protection,
        features: Features::new(admin.clone(), seed, &features),
        teams: has_teams.then(|| Teams::new(admin, seed, has_services)),
        has_bad_network: seed % 5 == 3,
        clock_seed: (seed % 7 == 2).then_some(seed.rotate_left(17)),
        is_dense: seed >= FIRST_DENSE_SEED,
        focus,
        keep_replaced: [None, Some("20s"), Some("0s")]
            [usize::try_from(seed % 3).unwrap_or_default()],
    };
    let mut network = SeededRng::new(!seed);
    if is_steady || seed_run.has_bad_network {
        let over_ssh = world.hosts.iter().filter(|_| network.below(3) == 0);
        over_ssh.for_each(|host| host.use_ssh());
    }
    world.spawn(Arc::clone(&world).supervise());
    if managers > 1 {
        world.spawn(Arc::clone(&world).reconcile_members());
    }
    seed_run.execute(&mut rng, &mut network).await;
    world.end().await;
    Report {
        trace: world.steps.trace(),
        broken: world.steps.violations(),
        steps: world.steps.taken(),
        crashes: world.crashes(),
        refused: world.fatal_error(),
        effects: world.steps.faults.effects(),
    }
}

/// Clears all faults.
pub(super) fn heal(world: &World) {
    world.steps.cancel_crash();
    clocks::synchronise(world);
    world.peer_links.heal();
    world.fill_disk(false);
    for host in &world.hosts {
        host.set_rates(Rates::default());
        host.start();
        host.cut(false);
        host.clear_links();
        host.hang(false);
        host.silence_events(false);
    }
    (0..world.managers()).for_each(|number| world.boot_manager(number));
}

/// Waits until a manager serves or has failed permanently. Returns false on timeout.
pub(super) async fn serving(world: &World) -> bool {
    let serving = async {
        while !world.serves() && world.fatal_error().is_none() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(STARTUP_TIMEOUT, serving).await.is_ok()
}

/// Returns the service violations of a settled cluster.
pub(super) async fn service_violations(client: &Client) -> Vec<String> {
    let Some(listed) = client.services().await else {
        return vec!["services cannot be listed".to_owned()];
    };
    client.world.service_violations(&listed)
}

struct SeedRun {
    world: Arc<World>,
    /// One seed in eight has services. Their tasks keep changing, so it takes as long as four other seeds.
    has_services: bool,
    /// In one world of four, further clients compete for the memory of a node.
    has_contention: bool,
    /// One seed in eight uses overlay networks for most containers.
    has_overlay: bool,
    /// In one world of eight the workload is [steady], and must not be restarted.
    is_steady: bool,
    /// One seed in eight has a [protected](protection) volume.
    has_protection: bool,
    /// The worlds that are not steady have a random subset of the [features].
    features: Features,
    /// A third of the worlds that are not steady have [teams].
    teams: Option<Teams>,
    /// In every fifth of the other worlds, the links between managers and hosts fail too.
    has_bad_network: bool,
    /// In every seventh world that is not steady, the managers have [wrong clocks](clocks).
    clock_seed: Option<u64>,
    /// See [`FIRST_DENSE_SEED`].
    is_dense: bool,
    /// A focused world is dense too.
    focus: Option<Focus>,
    /// The time for which replaced containers are kept, unless it is the default.
    keep_replaced: Option<&'static str>,
}

impl SeedRun {
    async fn execute(&self, rng: &mut SeededRng, network: &mut SeededRng) {
        if self.has_overlay {
            self.enable_overlay().await;
        }
        if let Some(time) = self.keep_replaced {
            self.keep_replaced_for(time).await;
        }
        self.features.deploy().await;
        let protection = self.protect(rng).await;
        let deployers = OptionFuture::from(self.teams.as_ref().map(Teams::run));
        if self.is_steady {
            let steady = Steady {
                client: self.client("operator"),
                rng: SeededRng::new(rng.next_u64()),
                has_overlay: self.has_overlay,
            };
            steady.execute().await;
            // Afterwards, because the steady workload must be all that runs when it is protected.
            deployers.await;
        } else {
            let mut keepers = SeededRng::new(rng.clone().next_u64().rotate_left(32));
            let keeper_faults =
                OptionFuture::from(protection.as_ref().map(|it| it.disturb(&mut keepers)));
            let mut jumps = self.clock_seed.map(SeededRng::new);
            let jumps =
                OptionFuture::from(jumps.as_mut().map(|it| clocks::disturb(&self.world, it)));
            join5(
                self.churn(rng),
                self.network_faults(network),
                keeper_faults,
                jumps,
                join(deployers, self.features.exercise()),
            )
            .await;
        }
        heal(&self.world);
        let recovery = OptionFuture::from(protection.as_ref().map(Protection::settle));
        let (is_served, recovery, ()) =
            join3(self.settle(), recovery, self.features.settle()).await;
        if !is_served {
            return;
        }
        self.check().await;
        self.features.check().await;
        if let Some(protection) = protection {
            for violation in recovery
                .and_then(Result::err)
                .into_iter()
                .chain(protection.violations())
            {
                self.world.steps.record_violation(violation);
            }
            protection.remove_service().await;
        }
        self.world.release_work();
        self.remove_services().await;
        self.try_all_names().await;
        tokio::time::sleep(CLEANUP_TIME).await;
        self.features.check_removed().await;
        self.check().await;
    }

    /// Returns true if a client or a feature may have created services.
    fn may_have_services(&self) -> bool {
        self.has_services || self.features.has_services()
    }

    /// Runs random clients concurrently with all kinds of fault.
    async fn churn(&self, rng: &mut SeededRng) {
        let rates = match self.focus {
            Some(focus) => focus.raise(rates(rng, false), rng),
            None => rates(rng, self.is_dense),
        };
        self.world
            .hosts
            .iter()
            .for_each(|host| host.set_rates(rates));
        let number = 1 + self.count(rng, 4);
        let clients: Vec<_> = (0..number)
            .map(|number| {
                let client = Client {
                    name: format!("c{}", number + 1),
                    world: Arc::clone(&self.world),
                };
                let rng = SeededRng::new(rng.next_u64());
                User::new(client, rng, self.has_services, self.has_overlay).with_focus(self.focus)
            })
            .collect();
        let rounds = 1 + u64::from(self.is_dense) + u64::from(self.focus.is_some());
        let users = join_all(clients.into_iter().map(|user| user.run(rounds)));
        let mut host_faults = SeededRng::new(rng.next_u64());
        let mut extra_host_faults = SeededRng::new(rng.next_u64());
        let mut manager_crashes = SeededRng::new(rng.next_u64());
        let mut terms = SeededRng::new(rng.next_u64());
        let mut cuts = SeededRng::new(rng.next_u64());
        let mut operator = SeededRng::new(rng.next_u64());
        let mut endpoints = SeededRng::new(rng.next_u64());
        let faults = join5(
            join(
                self.host_faults(&mut host_faults),
                self.extra_host_faults(&mut extra_host_faults),
            ),
            self.manager_crashes(&mut manager_crashes),
            self.terms(&mut terms),
            self.cuts(&mut cuts),
            join(self.drains(&mut operator), self.endpoints(&mut endpoints)),
        );
        let mut members = SeededRng::new(rng.next_u64());
        join4(
            users,
            faults,
            self.contention(rng),
            self.replacement(&mut members),
        )
        .await;
    }

    /// Draws a number below `limit`. In a dense world it is in the upper half.
    fn count(&self, rng: &mut SeededRng, limit: u64) -> u64 {
        let least = if self.is_dense { limit / 2 } else { 0 };
        least + rng.below(limit - least)
    }

    /// Like [`Self::count`], and three times as many if the fault is frequent in this world.
    fn count_of(&self, fault: Frequent, rng: &mut SeededRng, limit: u64) -> u64 {
        self.count(rng, limit) * if self.is_frequent(fault) { 3 } else { 1 }
    }

    fn is_frequent(&self, fault: Frequent) -> bool {
        self.focus.is_some_and(|focus| focus.has(fault))
    }

    /// Waits for less than `limit` milliseconds before a fault. In a dense world it is half as long.
    async fn pause(&self, rng: &mut SeededRng, limit: u64) {
        let limit = if self.is_dense { limit / 2 } else { limit };
        tokio::time::sleep(millis(rng, limit)).await;
    }

    /// Injects cuts, packet loss or latency between one or all managers and one or all hosts.
    async fn network_faults(&self, rng: &mut SeededRng) {
        if !self.has_bad_network {
            return;
        }
        fn one_or_all<T: Clone>(all: &[T], rng: &mut SeededRng) -> Vec<T> {
            let at = usize::try_from(rng.below(2 * all.len() as u64)).unwrap_or_default();
            all.get(at..=at).unwrap_or(all).to_vec()
        }
        for _ in 0..=self.count(rng, 3) {
            self.pause(rng, 6000).await;
            let condition = match rng.below(6) {
                0 => Condition::Cut,
                1 => Condition::DropsRequests,
                2 => Condition::DropsResponses,
                3 => Condition::Slow(LATENCY),
                _ => Condition::Lossy(5 + rng.below(26)),
            };
            let managers = one_or_all(&self.world.all_managers(), rng);
            let hosts = one_or_all(&self.world.hosts, rng);
            self.world.set_links(&managers, &hosts, condition);
            tokio::time::sleep(millis(rng, 20_000)).await;
            self.world.set_links(&managers, &hosts, Condition::Clear);
        }
    }

    /// Runs three clients that together request more memory than one node has, through different managers if there are
    /// several.
    async fn contention(&self, rng: &mut SeededRng) {
        if self.has_contention {
            let contender = |name| {
                User::new(
                    self.client(name),
                    SeededRng::new(rng.next_u64()),
                    false,
                    false,
                )
            };
            join_all(["r1", "r2", "r3"].map(contender).map(User::compete)).await;
        }
    }

    /// In a third of the seeds with several managers, replaces one while the others can keep a quorum.
    async fn replacement(&self, rng: &mut SeededRng) {
        let managers = self.world.managers() as u64;
        if managers < 3 || rng.below(3) > 0 {
            return;
        }
        for _ in 0..5 {
            tokio::time::sleep(millis(rng, 6000)).await;
            if self.world.has_full_membership() {
                let number = usize::try_from(rng.below(managers)).unwrap_or_default();
                return self.world.replace_manager(number, rng.below(2) == 0).await;
            }
        }
    }

    /// In a third of the seeds, injects a second, concurrent series of host faults.
    async fn extra_host_faults(&self, rng: &mut SeededRng) {
        if rng.below(3) == 0 || self.is_frequent(Frequent::HostFailures) {
            self.host_faults(rng).await;
        }
    }

    /// Enables overlay networks before any fault is injected.
    async fn enable_overlay(&self) {
        let operator = self.client("operator");
        let enabling = async {
            while !operator.enable_overlay().await {
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        };
        let done = tokio::time::timeout(STARTUP_TIMEOUT, enabling).await;
        if done.is_err() {
            let what = "overlay networks cannot be enabled";
            self.world.steps.record_violation(what.to_owned());
        }
        for network in NETWORKS {
            operator.create_network(network).await;
        }
    }

    /// Deploys the protected volume, if the seed has one.
    async fn protect(&self, rng: &mut SeededRng) -> Option<Protection> {
        let operator = self.has_protection.then(|| self.client("operator"))?;
        let deployed = Protection::deploy(operator, rng).await;
        let failed = |why| {
            self.world
                .steps
                .record_violation(format!("deploying failed: {why}"))
        };
        deployed.map_err(failed).ok()
    }

    /// Sets the retention of replaced containers before any fault is injected.
    async fn keep_replaced_for(&self, time: &str) {
        let operator = self.client("operator");
        let set = async {
            while !operator.set("keep-replaced", time).await {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        if tokio::time::timeout(STARTUP_TIMEOUT, set).await.is_err() {
            let what = "keep-replaced cannot be set";
            self.world.steps.record_violation(what.to_owned());
        }
    }

    /// Injects host and engine faults.
    async fn host_faults(&self, rng: &mut SeededRng) {
        for _ in 0..self.count(rng, 5) {
            self.pause(rng, 8000).await;
            let number = rng.below(self.world.hosts.len() as u64);
            let host = &self.world.hosts[usize::try_from(number).unwrap_or_default()];
            let long = match rng.below(4) {
                0 => millis(rng, 60_000),
                _ => millis(rng, 10_000),
            };
            match rng.below(5) {
                0 => {
                    match rng.below(2) {
                        0 => host.stop(),
                        _ => host.shut_down(),
                    }
                    tokio::time::sleep(long).await;
                    host.start();
                }
                1 => {
                    host.cut(true);
                    tokio::time::sleep(long).await;
                    host.cut(false);
                }
                2 => {
                    host.hang(true);
                    tokio::time::sleep(long).await;
                    host.hang(false);
                }
                3 => {
                    host.cut(true);
                    host.stop();
                    tokio::time::sleep(long / 2).await;
                    if rng.below(2) == 0 {
                        let operator = self.client("operator");
                        let response = operator.confirm_lost(&host.name).await.summary();
                        let what = format!("operator: {} is off: {response}", host.name);
                        self.world.steps.print(what);
                    }
                    tokio::time::sleep(long / 2).await;
                    host.start();
                    host.cut(false);
                }
                _ => host.break_events(),
            }
        }
    }

    /// Drains and reactivates nodes.
    async fn drains(&self, rng: &mut SeededRng) {
        let client = self.client("operator");
        for _ in 0..self.count(rng, 3) {
            self.pause(rng, 15_000).await;
            let number = rng.below(self.world.hosts.len() as u64);
            let node = &self.world.hosts[usize::try_from(number).unwrap_or_default()].name;
            for availability in ["drain", "active"] {
                let response = client.set_availability(node, availability).await;
                if availability == "drain" && response.is(200) {
                    self.world.steps.faults.count(Effect::DrainedNode);
                }
                let response = response.summary();
                let what = format!("operator: {node} is to be {availability}: {response}");
                self.world.steps.print(what);
                tokio::time::sleep(millis(rng, 20_000)).await;
            }
        }
    }

    /// Changes node endpoints, in seeds with services or overlay networks.
    async fn endpoints(&self, rng: &mut SeededRng) {
        if !self.has_services && !self.has_overlay {
            return;
        }
        let client = self.client("operator");
        for _ in 0..self.count(rng, 3) {
            self.pause(rng, 15_000).await;
            let number = rng.below(self.world.hosts.len() as u64);
            let host = &self.world.hosts[usize::try_from(number).unwrap_or_default()];
            let endpoint = match rng.below(3) {
                0 => host.endpoint().to_string(),
                _ => host.second_endpoint().to_string(),
            };
            let response = client.set_endpoint(&host.name, &endpoint).await.summary();
            let what = format!("operator: {} is at {endpoint}: {response}", host.name);
            self.world.steps.print(what);
        }
    }

    fn client(&self, name: &str) -> Client {
        Client {
            name: name.to_owned(),
            world: Arc::clone(&self.world),
        }
    }

    /// Injects new leadership terms, lost change notifications and a full disk.
    async fn terms(&self, rng: &mut SeededRng) {
        for _ in 0..self.count_of(Frequent::LeaderFaults, rng, 6) {
            self.pause(rng, 4000).await;
            match rng.below(5) {
                0..2 => self.world.begin_term().await,
                2..4 => self.world.drop_notification().await,
                _ => {
                    self.world
                        .steps
                        .print("the disk is full for a while".to_owned());
                    self.world.fill_disk(true);
                    tokio::time::sleep(millis(rng, 8000)).await;
                    self.world.fill_disk(false);
                }
            }
        }
    }

    /// Injects message loss and one-way or two-way partitions between managers.
    async fn cuts(&self, rng: &mut SeededRng) {
        let managers = self.world.managers() as u64;
        if managers < 2 {
            return;
        }
        self.world.peer_links.set_faults(rng.below(3) * 5);
        for _ in 0..self.count(rng, 4) {
            self.pause(rng, 8000).await;
            let number =
                |rng: &mut SeededRng| usize::try_from(rng.below(managers)).unwrap_or_default();
            let alone = self.world.member(number(rng));
            let kind = rng.below(3);
            for other in 0..self.world.managers() {
                let other = self.world.member(other);
                if kind != 1 {
                    self.world.peer_links.cut(alone, other);
                }
                if kind != 2 {
                    self.world.peer_links.cut(other, alone);
                }
            }
            let what = ["in both directions", "from the others", "to the others"];
            let what = what[usize::try_from(kind).unwrap_or_default()];
            self.world
                .steps
                .print(format!("manager {alone} is cut off {what}"));
            tokio::time::sleep(millis(rng, 8000)).await;
            self.world.peer_links.heal();
            self.world
                .steps
                .print("all managers reach each other".to_owned());
        }
    }

    /// Injects manager crashes, and occasionally a bit flip in the log.
    async fn manager_crashes(&self, rng: &mut SeededRng) {
        let flips = rng.below(25) == 0 && self.world.managers() == 1;
        for _ in 0..self.count_of(Frequent::ManagerCrashes, rng, 6) {
            self.pause(rng, 6000).await;
            let crash = if rng.below(2) == 0 {
                Crash::Kill
            } else {
                Crash::PowerLoss
            };
            self.world.set_downtime(millis(rng, 5000));
            let at = self.world.steps.taken() + rng.below(300);
            let managers = self.world.managers() as u64;
            let number = if managers > 1 { rng.below(managers) } else { 0 };
            let number = usize::try_from(number).unwrap_or_default();
            self.world.steps.crash_at(at, crash, number);
        }
        if flips {
            tokio::time::sleep(millis(rng, 6000)).await;
            self.world.set_downtime(Duration::from_secs(2));
            self.world.crash(Crash::Kill);
            tokio::time::sleep(Duration::from_secs(1)).await;
            self.world.flip_a_bit();
        }
    }

    /// Waits for the cluster to settle. Returns false if no manager can serve.
    async fn settle(&self) -> bool {
        if !serving(&self.world).await {
            self.world
                .steps
                .record_violation("no manager serves".to_owned());
            return false;
        }
        if self.world.fatal_error().is_some() {
            return false;
        }
        self.world.set_stable(true);
        let operator = self.client("operator");
        for host in &self.world.hosts {
            // The managers may still be electing a leader.
            let activating = async {
                loop {
                    let response = operator.set_availability(&host.name, "active").await;
                    if response.is(200) {
                        break;
                    }
                    // An engine that has not joined before the second manager did must be added by an operator.
                    let is_unused = host.engine.containers().is_empty();
                    if response.is(404) && is_unused && self.world.managers() > 1 {
                        operator.add_node(&host.endpoint().to_string()).await;
                    }
                    tokio::time::sleep(QUIET_PERIOD).await;
                }
            };
            if tokio::time::timeout(STARTUP_TIMEOUT, activating)
                .await
                .is_err()
            {
                let what = format!("{} cannot be made active", host.name);
                self.world.steps.record_violation(what);
            }
        }
        tokio::time::sleep(SETTLE_TIME).await;
        true
    }

    /// Records all current violations.
    async fn check(&self) {
        let violations = if self.may_have_services() {
            self.violations_when_idle().await
        } else {
            self.violations().await
        };
        for violation in violations {
            self.world.steps.record_violation(violation);
        }
    }

    /// Tasks that exit again and again always have a step in progress. So their exits are postponed, and the world is
    /// checked once nothing has changed for a moment.
    async fn violations_when_idle(&self) -> Vec<String> {
        let world = &self.world;
        world.hosts.iter().for_each(|host| host.freeze(true));
        let at_rest = async {
            loop {
                let revision = world.revision();
                tokio::time::sleep(QUIET_PERIOD).await;
                let violations = self.violations().await;
                if world.revision() == revision {
                    return violations;
                }
            }
        };
        let violations = tokio::time::timeout(IDLE_TIMEOUT, at_rest).await;
        world.hosts.iter().for_each(|host| host.freeze(false));
        violations.unwrap_or_else(|_| vec!["the cluster keeps changing without a cause".to_owned()])
    }

    async fn violations(&self) -> Vec<String> {
        let mut violations = self.world.violations();
        if !self.world.has_full_membership() {
            violations.push("the manager membership did not converge".to_owned());
        }
        if self.may_have_services() {
            violations.extend(service_violations(&self.client("last")).await);
        }
        if self.teams.is_some() {
            violations.extend(isolation::settled::violations(&self.client("last")).await);
        }
        violations
    }

    /// Removes all services and waits for the cleanup.
    async fn remove_services(&self) {
        let client = self.client("last");
        let Some(listed) = client.services().await.filter(|_| self.may_have_services()) else {
            return;
        };
        for service in listed.services {
            let name = &service.spec.name;
            let removed = client.remove_service(name).await;
            if !removed.is_some_and(|removed| removed.is(200)) {
                self.world
                    .steps
                    .record_violation(format!("service {name} is stuck"));
            }
        }
        tokio::time::sleep(CLEANUP_TIME).await;
    }

    /// Returns a superseded volume as `node/name`, if every node has one of this name. Until one is removed, no node
    /// can take a new one.
    fn superseded_holder(&self, name: &str) -> Option<String> {
        let seen = self.world.seen();
        let is_everywhere = seen
            .nodes()
            .all(|node| superseded::is_superseded_volume(&seen, node.id, name));
        let node = seen.nodes().next().filter(|_| is_everywhere)?;
        Some(format!("{}/{name}", node.name))
    }

    /// Checks that no name or port has leaked: each must be usable once its holder is removed.
    async fn try_all_names(&self) {
        let client = self.client("last");
        let stuck = |what: &str, response: &Reply| {
            let words = response.summary();
            self.world
                .steps
                .record_violation(format!("{what} is stuck: {words}"));
        };
        let Some(listed) = client.list().await else {
            let what = "containers cannot be listed";
            return self.world.steps.record_violation(what.to_owned());
        };
        for (id, name) in listed {
            let removed = client.remove(&id, &id, true).await;
            if !removed.is(204) {
                stuck(&name, &removed);
            }
        }
        let objects = NETWORKS.iter().zip(VOLUMES).zip(PORTS);
        let mut objects = objects.map(|((network, volume), port)| (*network, volume, port));
        for name in NAMES {
            let with = objects.next();
            if let Some((network, volume, _)) = with {
                if let Some(removed) = client.remove_network(network).await
                    && !removed.is(204)
                {
                    stuck(network, &removed);
                }
                for volume in self
                    .superseded_holder(volume)
                    .into_iter()
                    .chain([volume.to_owned()])
                {
                    let removed = client.remove_volume(&volume, true).await;
                    if !removed.is(204) {
                        stuck(&volume, &removed);
                    }
                }
                let created = client.create_network(network).await;
                if !created.is(201) {
                    stuck(network, &created);
                }
            }
            let options = ContainerOptions {
                name: Some(name.to_owned()),
                seconds: 1000.0,
                networks: with.iter().map(|with| with.0.to_owned()).collect(),
                volumes: with.iter().map(|with| with.1.to_owned()).collect(),
                ports: with.iter().map(|with| with.2).collect(),
                ..ContainerOptions::default()
            };
            let (response, created) = client.create(&options).await;
            let Some(id) = created else {
                stuck(name, &response);
                continue;
            };
            if let Some((_, _, port)) = with {
                let started = client.verb("start", &id, &id).await;
                if !started.is(204) {
                    stuck(&format!("{name} on port {port}"), &started);
                }
            }
            client.remove(&id, &id, true).await;
        }
    }
}

/// Draws the fault rates. A third of the ordinary seeds have no request faults, and a sixth have four times the usual
/// rates.
pub(super) fn rates(rng: &mut SeededRng, is_dense: bool) -> Rates {
    let times = match rng.below(6) {
        0 | 1 if is_dense => 2,
        0 | 1 => return Rates::default(),
        2..5 => 1,
        _ => 4,
    };
    Rates {
        slow: rng.below(80 * times),
        reset_before: rng.below(40 * times),
        reply_lost: rng.below(60 * times),
        late: rng.below(60 * times),
        reads: rng.below(30 * times),
        events: rng.below(30 * times),
    }
}

pub(super) fn millis(rng: &mut SeededRng, below: u64) -> Duration {
    Duration::from_millis(rng.below(below))
}

/// Waits until all managers and nodes have joined.
async fn until_complete(world: &World) -> Result<(), String> {
    let is_up = || {
        let mut hosts = world.hosts.iter();
        world.has_full_membership()
            && world.serves()
            && hosts.all(|host| world.is_ready(&host.name))
    };
    match until(STARTUP_TIMEOUT, is_up).await {
        true => Ok(()),
        false => Err("the cluster does not come up".to_owned()),
    }
}

/// Waits for a condition. Returns false if it does not hold within `timeout`.
async fn until(timeout: Duration, holds: impl Fn() -> bool) -> bool {
    let waiting = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(timeout, waiting).await.is_ok()
}

/// Waits until a check passes. Returns its last violation if it does not pass within `timeout`.
async fn eventually(
    timeout: Duration,
    check: impl Fn() -> Result<(), String>,
) -> Result<(), String> {
    if until(timeout, || check().is_ok()).await {
        return Ok(());
    }
    check()
}

fn expect(response: &Reply, status: u16) -> Result<(), String> {
    response
        .is(status)
        .then_some(())
        .ok_or_else(|| response.summary())
}
