//! A service that scales with its CPU usage, which rises and falls.
//!
//! **Invariant**: its replica count stays within its range, and returns to the minimum once the load has ended.

use std::ops::RangeInclusive;
use std::time::Duration;

use raft_store::sim::SeededRng;
use serde_json::json;
use tokio::time::sleep;

use super::{Phase, Workload, enable_services};
use crate::agents::require;
use crate::client::Client;
use crate::faults::Effect;
use crate::focus::one_of;
use crate::seed::expect;

const SERVICE: &str = "ops-scaled";
const RANGE: RangeInclusive<u64> = 1..=4;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Autoscaling(pub(super) Client);

impl Autoscaling {
    /// Returns `None` if the request fails, or if a client has left the swarm.
    async fn replicas(&self) -> Option<u64> {
        let service = self.0.find_service(SERVICE).await?;
        service["Spec"]["Mode"]["Replicated"]["Replicas"].as_u64()
    }

    fn set_load(&self, percent: u8) {
        let world = &self.0.world;
        world
            .steps
            .note(format!("containers use {percent}% of a CPU"));
        world
            .hosts
            .iter()
            .for_each(|host| host.engine.set_cpu_usage(percent));
    }
}

impl Workload for Autoscaling {
    fn deploy(&self) -> Phase<'_> {
        Box::pin(async {
            enable_services(&self.0).await?;
            let service = json!({
                "Name": SERVICE,
                "Labels": {
                    "com.flotilla.scale": format!("{}-{}", RANGE.start(), RANGE.end()),
                    "com.flotilla.scale.calm": "10s",
                },
                "TaskTemplate": {
                    "ContainerSpec": {"Image": "busybox", "Args": ["sleep", "100000"]},
                    "Resources": {"Reservations": {"NanoCPUs": 100_000_000}},
                },
            });
            expect(&self.0.create_service_from(service).await, 201)
        })
    }

    fn exercise(&self, mut rng: SeededRng) -> Phase<'_> {
        Box::pin(async move {
            let mut outcome = Ok(());
            for _ in 0..3 {
                self.set_load(one_of(&mut rng, &[0, 10, 50]));
                for _ in 0..2 + rng.below(8) {
                    sleep(SAMPLE_INTERVAL).await;
                    match self.replicas().await {
                        Some(count) if !RANGE.contains(&count) => {
                            outcome = Err(format!("it has {count} replicas"))
                        }
                        Some(count) if count > *RANGE.start() => {
                            self.0.world.steps.faults.count(Effect::ScaledUp)
                        }
                        _ => {}
                    }
                }
            }
            self.set_load(0);
            outcome
        })
    }

    fn check(&self) -> Phase<'_> {
        Box::pin(async {
            let replicas = self.replicas().await.unwrap_or(*RANGE.start());
            require(
                replicas == *RANGE.start(),
                &format!("it keeps {replicas} replicas without load"),
            )
        })
    }
}
