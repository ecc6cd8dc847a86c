//! Starts containers on one node only, and rebalances them while faults are injected. They are in the history, so the
//! ordinary checks require that each runs exactly once.

use std::time::Duration;

use raft_store::sim::SeededRng;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Phase, Workload, run_container};
use crate::client::{Client, ContainerOptions, Reply};
use crate::faults::Effect;
use crate::seed::{expect, millis};

const CONTAINERS: u8 = 4;
/// A rebalance leaves containers alone that have started within this time.
const COOLDOWN: Duration = Duration::from_secs(601);

pub(super) struct Rebalancing(pub(super) Client);

impl Rebalancing {
    async fn set_other_nodes(&self, availability: &str) -> Result<(), String> {
        for host in &self.0.world.hosts[1..] {
            expect(
                &self.0.set_availability(&host.name, availability).await,
                200,
            )?;
        }
        Ok(())
    }
}

impl Workload for Rebalancing {
    fn deploy(&self) -> Phase<'_> {
        Box::pin(async {
            self.set_other_nodes("drain").await?;
            for number in 1..=CONTAINERS {
                let options = ContainerOptions {
                    name: Some(format!("spare{number}")),
                    seconds: 100_000.0,
                    restarts: true,
                    exclusive: number == 1,
                    cpus: 0.5,
                    ..ContainerOptions::default()
                };
                run_container(&self.0, &options).await?;
            }
            self.set_other_nodes("active").await?;
            self.0.world.set_stable(true);
            sleep(COOLDOWN).await;
            self.0.world.set_stable(false);
            Ok(())
        })
    }

    fn exercise(&self, mut rng: SeededRng) -> Phase<'_> {
        Box::pin(async move {
            for _ in 0..4 {
                sleep(millis(&mut rng, 5000)).await;
                let request = json!({"MaxMoves": 1 + rng.below(2)});
                if let Reply::Received(_, body) =
                    self.0.post("/flotilla/v1/rebalance", request).await
                {
                    let plan: Value = serde_json::from_slice(&body).unwrap_or_default();
                    if plan["Moves"].get(0).is_some() {
                        self.0.world.steps.faults.count(Effect::Rebalanced);
                    }
                }
            }
            Ok(())
        })
    }
}
