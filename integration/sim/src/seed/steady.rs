//! A world with a steady workload that no client touches, and faults that must not restart any of it.
//!
//! **Invariant**: the only fault that justifies a restart is the loss of one host, and each fault is shown to take
//! effect.

use std::sync::Arc;
use std::time::Duration;

use fake_engine::checker::restarts::{self, Instance, Verb};
use raft_store::sim::SeededRng;

use super::{expect, millis, serving, until, until_complete};
use crate::client::{Client, ContainerOptions, ServiceMode, ServiceOptions};
use crate::faults::Effect;
use crate::host::Host;
use crate::link::Condition;
use crate::user::{NETWORKS, VOLUMES};

/// The run time of the workload in seconds: longer than any world lasts.
const FOREVER: f64 = 100_000.0;
/// The plain containers that are rescheduled if their host is lost. The first one publishes a port.
const MOVABLE: [&str; 3] = ["web", "job", "worker"];
/// The time within which elections and failovers finish after a network change.
const ELECTION_TIME: Duration = Duration::from_secs(8);
/// The time within which a lost host's containers must run elsewhere.
const RESCHEDULE_TIMEOUT: Duration = Duration::from_secs(20);
/// The latency of a slow network.
pub(super) const LATENCY: Duration = Duration::from_millis(300);

/// Drives a seed with a steady workload.
pub(super) struct Steady {
    pub(super) client: Client,
    pub(super) rng: SeededRng,
    /// The containers join an overlay network.
    pub(super) has_overlay: bool,
}

impl Steady {
    /// Deploys the workload and injects two or three faults, one after the other. In every third world a host is lost
    /// too.
    pub(super) async fn execute(mut self) {
        let world = Arc::clone(&self.client.world);
        let running = match self.deploy().await {
            Ok(running) => running,
            Err(reason) => {
                return world
                    .steps
                    .record_violation(format!("deploying failed: {reason}"));
            }
        };
        let faults = 2 + self.rng.below(2);
        // First, because other faults rightly delay rescheduling for a while.
        if self.rng.below(3) == 0 {
            self.lose_a_host(&running).await;
        }
        for _ in 0..faults {
            let pause = self.seconds(5, 25);
            self.wait(pause).await;
            let before = world.steps.faults.effects();
            let effect = match self.rng.below(10) {
                0..2 => self.isolate(Condition::Cut).await,
                2 => self.isolate(Condition::DropsRequests).await,
                3 => self.isolate(Condition::DropsResponses).await,
                4..6 => self.hang().await,
                6..8 => {
                    let percent = 5 + self.rng.below(26);
                    self.degrade(Condition::Lossy(percent)).await
                }
                8 => self.degrade(Condition::Slow(LATENCY)).await,
                _ => self.boot_staggered().await,
            };
            let after = world.steps.faults.effects();
            if effect.is_none_or(|effect| after.get(&effect) == before.get(&effect)) {
                world
                    .steps
                    .record_violation(format!("a fault had no effect: {effect:?}"));
            }
        }
    }

    /// Starts plain containers and services, and protects them once all run.
    async fn deploy(&mut self) -> Result<Vec<Instance>, String> {
        let client = &self.client;
        let world = &self.client.world;
        until_complete(world).await?;
        let networks = Vec::from_iter(self.has_overlay.then(|| NETWORKS[0].to_owned()));
        let plain = |name: &str| ContainerOptions {
            name: Some(name.to_owned()),
            seconds: FOREVER,
            restarts: true,
            networks: networks.clone(),
            ..ContainerOptions::default()
        };
        let mut containers = MOVABLE.map(plain).to_vec();
        containers[0].ports = vec![9000];
        containers.push(ContainerOptions {
            volumes: vec![VOLUMES[0].to_owned()],
            ..plain("db")
        });
        containers.push(ContainerOptions {
            exclusive: true,
            ..plain("cache")
        });
        for options in &containers {
            let (response, id) = client.create(options).await;
            let id = id.ok_or_else(|| response.summary())?;
            expect(&client.verb("start", &id, &id).await, 204)?;
        }
        expect(&client.init_swarm(5).await, 200)?;
        let replicas = 2 + self.rng.below(3);
        for (name, kind, port) in [
            ("api", ServiceMode::Replicas(replicas), None),
            ("proxy", ServiceMode::Replicas(1), Some(9001)),
            ("log", ServiceMode::Global, None),
        ] {
            let options = ServiceOptions {
                kind,
                port,
                seconds: FOREVER,
                healthy: (self.rng.below(3) == 0).then_some(true),
                networks: networks.clone(),
                ..ServiceOptions::new(name)
            };
            expect(&client.create_service(&options).await, 201)?;
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        let running = world.protect_work();
        let expected = (containers.len() + 1 + world.hosts.len()) as u64 + replicas;
        match running.len() as u64 {
            count if count == expected => Ok(running),
            count => Err(format!("{count} of {expected} containers run")),
        }
    }

    /// One host loses power. Its work must be restarted elsewhere, which also shows that restarts are noticed.
    async fn lose_a_host(&mut self, running: &[Instance]) {
        let world = Arc::clone(&self.client.world);
        let host = self.some_hosts(1).remove(0);
        host.power_off();
        self.wait(RESCHEDULE_TIMEOUT).await;
        let mut starts = world.container_changes();
        starts.retain(|change| change.verb == Verb::Start);
        for lost in running.iter().filter(|one| one.node == host.name) {
            let is_movable = match lost.is_task {
                true => !lost.work.starts_with("log."),
                false => MOVABLE.contains(&lost.work.as_str()),
            };
            if is_movable
                && starts
                    .iter()
                    .all(|one| restarts::disruption(lost, one).is_none())
            {
                let Instance { work, node, .. } = lost;
                let what = format!("{work} was not rescheduled, though {node} lost power");
                world.steps.record_violation(what);
            }
        }
        let rest = self.seconds(0, 40);
        self.wait(rest).await;
        host.boot();
    }

    /// Cuts managers off from all hosts or from most, for 5 s to 5 minutes. The hosts return together or one by one.
    async fn isolate(&mut self, condition: Condition) -> Option<Effect> {
        let world = Arc::clone(&self.client.world);
        let managers = self.some_managers();
        let all = world.hosts.len();
        let count = [all, all, all / 2 + 1][self.below(3)];
        let hosts = self.some_hosts(count);
        world.set_links(&managers, &hosts, condition);
        // A single manager may lose the other managers too.
        if let ([alone], 0) = (&managers[..], self.rng.below(2)) {
            for other in world.all_managers() {
                world
                    .peer_links
                    .cut(world.member(*alone), world.member(other));
                world
                    .peer_links
                    .cut(world.member(other), world.member(*alone));
            }
        }
        let longest = [15, 15, 60, 300][self.below(4)];
        let length = self.seconds(5, longest);
        self.wait(length).await;
        world.peer_links.heal();
        let at_once = [1, count][self.below(2)];
        for (index, some) in hosts.chunks(at_once).enumerate() {
            if index > 0 {
                let longest = [3, 40][self.below(2)];
                let gap = self.seconds(0, longest);
                self.wait(gap).await;
            }
            world.set_links(&managers, some, Condition::Clear);
        }
        condition.effect()
    }

    /// One engine, or sometimes several, hang for 6 to 45 s while their containers run.
    async fn hang(&mut self) -> Option<Effect> {
        let count = [1, 1, 1, 2, usize::MAX][self.below(5)];
        let hosts = self.some_hosts(count);
        hosts.iter().for_each(|host| host.hang(true));
        let length = self.seconds(6, 45);
        self.wait(length).await;
        hosts.iter().for_each(|host| host.hang(false));
        Some(Effect::HungRequest)
    }

    /// The links to one host or to all lose or delay packets, for one or two minutes.
    async fn degrade(&mut self, condition: Condition) -> Option<Effect> {
        let world = Arc::clone(&self.client.world);
        let count = [1, usize::MAX][self.below(2)];
        let managers = world.all_managers();
        let hosts = self.some_hosts(count);
        let effect = condition.effect()?;
        let times = || world.steps.faults.times(effect);
        let before = times();
        world.set_links(&managers, &hosts, condition);
        let length = self.seconds(60, 120);
        self.wait(length).await;
        // At 5%, one link in a few hundred has not lost a packet yet.
        until(restarts::OUTAGE, || times() > before).await;
        world.set_links(&managers, &hosts, Condition::Clear);
        Some(effect)
    }

    /// Everything loses power. Hosts and managers boot in any order within five minutes, and the last host later.
    async fn boot_staggered(&mut self) -> Option<Effect> {
        let world = Arc::clone(&self.client.world);
        world.black_out();
        let mut hosts = self.some_hosts(usize::MAX);
        let last = hosts.pop()?;
        let mut managers = world.all_managers();
        let longest = 300 / (hosts.len() + managers.len()) as u64;
        while !hosts.is_empty() || !managers.is_empty() {
            let gap = self.seconds(2, longest);
            self.wait(gap).await;
            match self.below(hosts.len() + managers.len()) {
                at if at < hosts.len() => hosts.remove(at).boot(),
                at => world.boot_manager(managers.remove(at - hosts.len())),
            }
        }
        let gap = self.seconds(10, 150);
        self.wait(gap).await;
        last.boot();
        serving(&world).await;
        Some(Effect::StaggeredBoot)
    }

    /// Lets time pass. Once elections are over the logs tick slowly, which makes minutes cheap.
    async fn wait(&self, length: Duration) {
        let world = &self.client.world;
        world.set_stable(false);
        tokio::time::sleep(length.min(ELECTION_TIME)).await;
        world.set_stable(true);
        tokio::time::sleep(length.saturating_sub(ELECTION_TIME)).await;
    }

    /// Returns all managers, the leader, or any one.
    fn some_managers(&mut self) -> Vec<usize> {
        let world = Arc::clone(&self.client.world);
        let any = self.below(world.managers());
        match self.rng.below(4) {
            0 => vec![any],
            1 => world.all_managers(),
            _ => vec![world.leader().unwrap_or(any)],
        }
    }

    /// Returns at most `count` hosts, in a random order.
    fn some_hosts(&mut self, count: usize) -> Vec<Arc<Host>> {
        let mut rest = self.client.world.hosts.clone();
        let count = count.min(rest.len());
        let take = |_| rest.remove(self.below(rest.len()));
        (0..count).map(take).collect()
    }

    fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.rng.below(end as u64)).unwrap_or_default()
    }

    fn seconds(&mut self, least: u64, most: u64) -> Duration {
        Duration::from_secs(least) + millis(&mut self.rng, (most - least) * 1000)
    }
}
