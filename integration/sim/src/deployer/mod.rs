//! A member of a team that performs random operations, and tries to reach other owners' objects.
//!
//! **Invariant**: every choice derives from the seed.

mod probes;

use api_compat::extensions::labels::{AFFINITY, COMPOSE_PROJECT};
use http::Method;
use raft_store::sim::SeededRng;
use serde_json::Value;

use crate::client::{Client, ContainerOptions, ServiceMode, ServiceOptions, filter};
use crate::focus::one_of;
use crate::isolation::names::PROJECTS;
use crate::seed::{millis, serving};
use crate::user::PORTS;

/// The CPU limit of a team's container that sets none.
pub(super) const DEFAULT_CPUS: f64 = 0.25;

/// These follow the team's name in the names of its objects.
const CONTAINERS: [&str; 4] = ["a", "b", "c", "d"];
const NETWORK: &str = "net";
const VOLUME: &str = "vol";
const SERVICE: &str = "svc";
/// The actions with a lower number need no services.
const PLAIN_ACTIONS: u64 = 21;

/// A generator of a team's random operations.
pub(super) struct Deployer {
    team: &'static str,
    client: Client,
    /// Enables services, which a team cannot do.
    admin: Client,
    rng: SeededRng,
    has_services: bool,
    /// True if the admin's [permanent](crate::isolation::names::PERMANENT) objects exist.
    has_permanent: bool,
    /// The IDs of its acknowledged containers.
    containers: Vec<String>,
    /// The IDs of its acknowledged networks.
    networks: Vec<String>,
}

impl Deployer {
    pub(super) fn new(
        team: &'static str,
        admin: &Client,
        rng: SeededRng,
        has_services: bool,
        has_permanent: bool,
    ) -> Self {
        Self {
            team,
            client: admin.as_deployer(team),
            admin: admin.clone(),
            rng,
            has_services,
            has_permanent,
            containers: Vec::new(),
            networks: Vec::new(),
        }
    }

    /// Carries out between 7 and 14 actions, each followed by a probe.
    pub(super) async fn run(mut self) {
        for _ in 0..7 + self.rng.below(8) {
            serving(&self.client.world).await;
            if self.rng.below(14) > 0 {
                self.act().await;
            } else if !self.prune().await {
                // The prune may still be running, and would remove objects that its history does not name.
                return;
            }
            self.probe().await;
            tokio::time::sleep(millis(&mut self.rng, 800)).await;
        }
    }

    async fn act(&mut self) {
        let service_actions = if self.has_services { 8 } else { 0 };
        match self.rng.below(PLAIN_ACTIONS + service_actions) {
            0..15 if self.containers.is_empty() => self.create().await,
            0..6 => self.create().await,
            6..15 => self.use_a_container().await,
            15..17 => self.use_the_network().await,
            17 => drop(self.client.create_volume(&self.name(VOLUME)).await),
            // With force, a team gets 204 even for a volume that it does not own.
            18 => drop(self.client.remove_volume(&self.name(VOLUME), false).await),
            19..PLAIN_ACTIONS => self.list().await,
            _ => self.use_the_service().await,
        }
    }

    async fn create(&mut self) {
        let restarts = self.rng.below(2) == 0;
        let restarts_always = restarts && self.rng.below(2) == 0;
        let is_brief = !restarts && self.rng.below(4) == 0;
        let ports = match self.rng.below(6) {
            0 => vec![0],
            // An engine that restarts a stopped container could give it the port of one that should run.
            1..4 if !restarts_always => vec![one_of(&mut self.rng, &PORTS)],
            _ => Vec::new(),
        };
        let mut labels = Vec::new();
        if self.rng.below(3) == 0 {
            let project = one_of(&mut self.rng, &PROJECTS);
            labels.push((COMPOSE_PROJECT, project.to_owned()));
        }
        if self.rng.below(4) == 0 {
            let operator = one_of(&mut self.rng, &["==", "!=", "==~"]);
            let other = self.container_name();
            labels.push((AFFINITY, format!("container{operator}{other}")));
        }
        let options = ContainerOptions {
            name: Some(self.container_name()),
            seconds: if is_brief { 0.5 } else { 1000.0 },
            restarts,
            restarts_always,
            cpus: one_of(&mut self.rng, &[0.0, 0.0, 0.5]),
            networks: self.sometimes(NETWORK, 6),
            volumes: self.sometimes(VOLUME, 4),
            ports,
            labels,
            ..ContainerOptions::default()
        };
        let (_, Some(id)) = self.client.create(&options).await else {
            return;
        };
        if self.rng.below(5) > 0 {
            self.client.verb("start", &id, &id).await;
        }
        self.containers.push(id);
    }

    async fn use_a_container(&mut self) {
        let Some(id) = self.pick() else { return };
        match self.rng.below(9) {
            0..2 => drop(self.client.verb("start", &id, &id).await),
            2..5 => drop(self.client.verb("stop", &id, &id).await),
            5..7 => {
                let force = self.rng.below(3) > 0;
                self.client.remove(&id, &id, force).await;
            }
            7 => {
                let name = self.container_name();
                self.client.rename(&id, &id, &name).await;
            }
            _ => drop(self.client.inspect(&id).await),
        }
    }

    async fn use_the_network(&mut self) {
        let name = self.name(NETWORK);
        match self.rng.below(5) {
            0..3 => {
                let response = self.client.create_network(&name).await;
                self.networks.extend(response.created_id());
            }
            3 => drop(self.client.remove_network(&name).await),
            _ => {
                if let Some(id) = self.pick() {
                    self.client.connect(&name, &id).await;
                }
            }
        }
    }

    async fn use_the_service(&mut self) {
        let name = self.name(SERVICE);
        let options = ServiceOptions {
            kind: ServiceMode::Replicas(1 + self.rng.below(3)),
            // The checker takes the reservation for the request of a task, and a team's task requests its limit.
            cpus: DEFAULT_CPUS,
            port: (self.rng.below(3) == 0).then(|| one_of(&mut self.rng, &PORTS)),
            ..ServiceOptions::new(&name)
        };
        if self.client.find_service(&name).await.is_none() {
            if self.client.create_service(&options).await.is(503) {
                self.admin.init_swarm(1).await;
                self.client.create_service(&options).await;
            }
            return;
        }
        match self.rng.below(5) {
            0..2 => drop(self.client.update_service(&options).await),
            2..4 => {
                let replicas = self.rng.below(5);
                self.client.scale_service(&name, replicas).await;
            }
            _ => drop(self.client.remove_service(&name).await),
        }
    }

    /// Reads all kinds of list. The client checks what each response reveals.
    async fn list(&mut self) {
        let project = one_of(&mut self.rng, &PROJECTS);
        let by_project = filter("label", &format!("{COMPOSE_PROJECT}%3D{project}"));
        let by_port = filter("publish", &one_of(&mut self.rng, &PORTS).to_string());
        let containers = ["", "limit=2", by_project.as_str(), by_port.as_str()];
        let containers = containers.map(|query| format!("/containers/json?all=1&{query}"));
        let others = ["/networks", "/volumes", "/services", "/tasks"].map(str::to_owned);
        for target in containers.iter().chain(&others) {
            self.client.send(Method::GET, target, Value::Null).await;
        }
    }

    /// Returns true if the prune has finished.
    async fn prune(&mut self) -> bool {
        let response = match self.rng.below(4) {
            0..2 => self.client.prune_containers(&self.containers).await,
            2 => self.client.prune_networks(&self.networks).await,
            _ => self.client.prune_volumes(self.name(VOLUME)).await,
        };
        response.is(200)
    }

    fn pick(&mut self) -> Option<String> {
        any_of(&mut self.rng, &self.containers).cloned()
    }

    /// Returns the name of one of the team's objects once in `times`, and otherwise nothing.
    fn sometimes(&mut self, suffix: &str, times: u64) -> Vec<String> {
        Vec::from_iter((self.rng.below(times) == 0).then(|| self.name(suffix)))
    }

    fn container_name(&mut self) -> String {
        let suffix = one_of(&mut self.rng, &CONTAINERS);
        self.name(suffix)
    }

    fn name(&self, suffix: &str) -> String {
        format!("{}-{suffix}", self.team)
    }
}

/// Draws one element, unless there is none.
fn any_of<'a, T>(rng: &mut SeededRng, all: &'a [T]) -> Option<&'a T> {
    let number = rng.below(all.len().max(1) as u64);
    all.get(usize::try_from(number).ok()?)
}
