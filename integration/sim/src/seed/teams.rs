//! Two teams with quotas and a deployer each, beside the clients and faults of an ordinary seed.
//!
//! **Invariant**: teams have their own RNG, so they change no choice of a seed without them.

use std::time::Duration;

use api_compat::extensions::labels::COMPOSE_PROJECT;
use futures_util::future::{LocalBoxFuture, join_all};
use http::Method;
use raft_store::sim::SeededRng;
use serde_json::json;

use super::serving;
use crate::client::{Client, ContainerOptions, nanos};
use crate::deployer::{DEFAULT_CPUS, Deployer};
use crate::isolation::names::{PERMANENT, PROJECTS, TEAMS};

/// Makes the teams' random numbers differ from those of the seed's other generators.
const SALT: u64 = 0x7EA3_5A17_C0DE_9B41;
/// The memory limit of each container. Clients that compete for a node's memory leave 1 GiB, which both quotas fit into.
const DEFAULT_MEMORY: u64 = 64 << 20;
/// The CPUs and bytes of each team. Three containers exhaust the CPUs of the first, and the memory of the second.
const QUOTAS: [(f64, u64); 2] = [
    (3.0 * DEFAULT_CPUS, 6 * DEFAULT_MEMORY),
    (6.0 * DEFAULT_CPUS, 3 * DEFAULT_MEMORY),
];
/// The number of attempts to create a team while faults are injected.
const ATTEMPTS: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The teams of a seed.
pub(super) struct Teams {
    admin: Client,
    seed: u64,
    has_services: bool,
}

/// Returns true for a third of the seeds, independently of their other properties.
pub(super) fn is_drawn(seed: u64) -> bool {
    SeededRng::new(seed ^ SALT).below(3) == 0
}

impl Teams {
    /// Enables the rules for teams in the admin's world.
    pub(super) fn new(admin: Client, seed: u64, has_services: bool) -> Self {
        admin.world.ledger.enable();
        Self {
            admin,
            seed,
            has_services,
        }
    }

    /// Creates the teams, and runs their deployers.
    pub(super) fn run(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            let mut rng = SeededRng::new(!self.seed ^ SALT);
            for (team, quota) in TEAMS.into_iter().zip(QUOTAS) {
                self.create_team(team, quota).await;
            }
            let has_permanent = self.create_permanent(&mut rng).await;
            let deployers = TEAMS.map(|team| {
                let rng = SeededRng::new(rng.next_u64());
                Deployer::new(team, &self.admin, rng, self.has_services, has_permanent)
            });
            join_all(deployers.into_iter().map(Deployer::run)).await;
        })
    }

    /// If all attempts fail, the team's deployer gets only refusals.
    async fn create_team(&self, name: &str, (cpus, memory_bytes): (f64, u64)) {
        let admin = &self.admin;
        let world = &self.admin.world;
        let body = json!({
            "Name": name,
            "NanoCPUs": nanos(cpus),
            "MemoryBytes": memory_bytes,
            "DefaultNanoCPUs": nanos(DEFAULT_CPUS),
            "DefaultMemoryBytes": DEFAULT_MEMORY,
            "AddGrants": ["image:busybox"],
        });
        for _ in 0..ATTEMPTS {
            serving(world).await;
            let response = admin.send(Method::POST, "/flotilla/v1/teams", body.clone());
            let summary = response.await.summary();
            let what = format!("{}: team create {name}: {summary}", admin.name);
            world.steps.print(what);
            if world.seen().teams().any(|team| team.name.as_str() == name) {
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Creates the admin's permanent container and volume. It never runs, so a prune that ignored owners would remove it.
    /// Returns true if that was acknowledged.
    async fn create_permanent(&self, rng: &mut SeededRng) -> bool {
        let project = (rng.below(2) == 0).then(|| (COMPOSE_PROJECT, PROJECTS[0].to_owned()));
        let options = ContainerOptions {
            name: Some(PERMANENT.to_owned()),
            volumes: vec![PERMANENT.to_owned()],
            labels: Vec::from_iter(project),
            ..ContainerOptions::default()
        };
        let (_, created) = self.admin.create(&options).await;
        created.is_some()
    }
}
