//! An encrypted service with an ingress port, for which every node runs an ingress and some run a tunnel.
//!
//! **Invariant**: once the faults have ended, every ingress routes to exactly the running tasks, and all tunnels accept each
//! other's keys at every moment of a rotation.

use std::sync::Arc;
use std::time::Duration;

use flotilla_protocol::agent::Kind;
use raft_store::sim::SeededRng;
use serde_json::json;
use tokio::time::sleep;

use super::{Phase, Workload, assign_addresses, enable_services, set};
use crate::agents::require;
use crate::client::Client;
use crate::faults::Effect;
use crate::host::Host;
use crate::seed::{expect, millis};
use crate::snapshot::agents::{active_agents, check_keys, check_routes};
use crate::steps::Crash;
use crate::world::World;

const SERVICE: &str = "ops-edge";
const NETWORK: &str = "ops-mesh";
const REPLICAS: usize = 2;
/// The interval between rotations while there are faults.
const ROTATION_INTERVAL: &str = "5s";
/// The time within which every key is replaced without faults.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(10);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Agents(pub(super) Client);

impl Workload for Agents {
    fn deploy(&self) -> Phase<'_> {
        Box::pin(async {
            let client = &self.0;
            enable_services(client).await?;
            assign_addresses(client).await?;
            set(client, "node-ingress", "all").await?;
            // This also encrypts the overlay networks that other clients create from now on.
            set(client, "encryption", "on").await?;
            let network = json!({"Name": NETWORK, "Driver": "overlay"});
            expect(&client.post("/networks/create", network).await, 201)?;
            let service = json!({
                "Name": SERVICE,
                "Mode": {"Replicated": {"Replicas": REPLICAS}},
                "TaskTemplate": {
                    "ContainerSpec": {"Image": "busybox", "Args": ["sleep", "100000"]},
                    "Networks": [{"Target": NETWORK}],
                },
                "EndpointSpec": {"Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 7000}]},
            });
            expect(&client.create_service_from(service).await, 201)
        })
    }

    /// In half of the seeds, the managers are upgraded to a release with other agents and switches.
    fn exercise(&self, mut rng: SeededRng) -> Phase<'_> {
        Box::pin(async move {
            if rng.below(2) == 0 {
                let world = &self.0.world;
                sleep(millis(&mut rng, 15_000)).await;
                world.steps.print("the managers are upgraded".to_owned());
                world
                    .hosts
                    .iter()
                    .for_each(|host| host.engine.outdate_switches());
                (0..world.managers()).for_each(|number| world.steps.crash_now(Crash::Kill, number));
            }
            Ok(())
        })
    }

    fn check(&self) -> Phase<'_> {
        Box::pin(async {
            let world = &self.0.world;
            // A client may have left the swarm, which removes all services.
            if self.0.find_service(SERVICE).await.is_some() {
                check_routes(world, SERVICE, REPLICAS)?;
                let agents = active_agents(&world.hosts, Kind::Ingress)?;
                if agents.iter().any(|agent| agent.generation > 1) {
                    world.steps.faults.count(Effect::UpgradedAgent);
                }
            }
            if let [only] = &world.hosts[..] {
                let mut agents = only
                    .engine
                    .containers()
                    .into_iter()
                    .filter_map(|it| it.agent);
                require(
                    agents.all(|it| it.kind != Kind::Tunnel),
                    "a single host has a tunnel",
                )?;
            }
            check_keys(&hosts_with_tunnels(world)).map(drop)
        })
    }

    fn check_removed(&self) -> Phase<'_> {
        Box::pin(async {
            let world = &self.0.world;
            let needing = hosts_with_tunnels(world);
            for host in &world.hosts {
                let needs_tunnel = needing.iter().any(|other| other.name == host.name);
                let agents = host.engine.containers().into_iter();
                for kind in agents.filter_map(|container| Some(container.agent?.kind)) {
                    let violation = format!("the {kind} agent remains on {}", host.name);
                    require(kind == Kind::Tunnel && needs_tunnel, &violation)?;
                }
            }
            Ok(())
        })
    }
}

pub(super) struct KeyRotation(pub(super) Client);

impl Workload for KeyRotation {
    fn deploy(&self) -> Phase<'_> {
        Box::pin(set(&self.0, "key-rotation", ROTATION_INTERVAL))
    }

    fn exercise(&self, _: SeededRng) -> Phase<'_> {
        Box::pin(async { Ok(()) })
    }

    fn quiet_setting(&self) -> Option<(&'static str, &'static str)> {
        Some(("key-rotation", "24h"))
    }

    /// Follows one rotation of every key.
    fn check(&self) -> Phase<'_> {
        Box::pin(async {
            let world = &self.0.world;
            let hosts = hosts_with_tunnels(world);
            let before = check_keys(&hosts)?;
            self.deploy().await?;
            let rotation = async {
                while !before.is_disjoint(&check_keys(&hosts)?) {
                    sleep(SAMPLE_INTERVAL).await;
                }
                Ok::<_, String>(())
            };
            let rotated = tokio::time::timeout(ROTATION_TIMEOUT, rotation).await;
            rotated.map_err(|_| "a key was not rotated")??;
            if !before.is_empty() {
                world.steps.faults.count(Effect::RotatedKey);
            }
            set(&self.0, "key-rotation", "24h").await
        })
    }
}

/// Returns the hosts that run the switch of an encrypted network. A single host has no peer, and so no tunnel.
fn hosts_with_tunnels(world: &World) -> Vec<Arc<Host>> {
    if world.hosts.len() == 1 {
        return Vec::new();
    }
    let has_encrypted_switch = |host: &&Arc<Host>| {
        let containers = host.engine.containers().into_iter();
        let mut switches = containers.filter_map(|container| container.configuration);
        switches.any(|switch| switch.encryption.is_some())
    };
    world
        .hosts
        .iter()
        .filter(has_encrypted_switch)
        .cloned()
        .collect()
}
