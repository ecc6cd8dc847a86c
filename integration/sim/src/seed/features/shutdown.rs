//! Restarts managers gracefully, most often the leader.

use raft_store::sim::SeededRng;
use tokio::time::sleep;

use super::{Phase, Workload};
use crate::client::Client;
use crate::focus::one_of;
use crate::seed::millis;

pub(super) struct GracefulShutdown(pub(super) Client);

impl Workload for GracefulShutdown {
    fn exercise(&self, mut rng: SeededRng) -> Phase<'_> {
        Box::pin(async move {
            let world = &self.0.world;
            for _ in 0..=rng.below(4) {
                sleep(millis(&mut rng, 8000)).await;
                let any = one_of(&mut rng, &world.all_managers());
                let number = one_of(&mut rng, &[any, world.leader().unwrap_or(any)]);
                world.restart_gracefully(number).await;
            }
            Ok(())
        })
    }
}
