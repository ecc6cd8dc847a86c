//! Moves the volume of a container that keeps writing, and the volumes of the other clients.
//!
//! **Invariant**: the container always finds its last write.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{Either, select};
use raft_store::sim::SeededRng;
use serde_json::json;
use tokio::time::sleep;

use super::{Phase, Workload, run_container};
use crate::agents::require;
use crate::client::{Client, ContainerOptions};
use crate::faults::Effect;
use crate::focus::one_of;
use crate::seed::millis;
use crate::user::VOLUMES;

const CONTAINER: &str = "ops-writer";
const VOLUME: &str = "ops-archive";
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct VolumeMoves {
    client: Client,
    writes: Cell<u64>,
    /// The number of the host with the last write.
    host: Cell<Option<usize>>,
}

impl VolumeMoves {
    pub(super) const fn new(client: Client) -> Self {
        Self {
            client,
            writes: Cell::new(0),
            host: Cell::new(None),
        }
    }

    /// Lets every running container read the volume and write to it. Returns their number.
    fn write(&self) -> Result<usize, String> {
        let mut writers = 0;
        for (number, host) in self.client.world.hosts.iter().enumerate() {
            let mut volumes = host.engine.volumes().into_iter();
            let Some(before) = volumes.find(|volume| volume.name == VOLUME) else {
                continue;
            };
            let writes = self.writes.get();
            if !host.engine.write(VOLUME, &(writes + 1).to_string()) {
                continue;
            }
            let found = before.data.parse().unwrap_or(0);
            require(
                found == writes,
                &format!("{} has write {found} of {writes}", host.name),
            )?;
            self.writes.set(writes + 1);
            if self
                .host
                .replace(Some(number))
                .is_some_and(|last| last != number)
            {
                host.count(Effect::MovedVolume);
            }
            writers += 1;
        }
        Ok(writers)
    }

    async fn keep_writing(&self) -> Result<(), String> {
        loop {
            self.write()?;
            sleep(WRITE_INTERVAL).await;
        }
    }

    async fn request_moves(&self, mut rng: SeededRng) {
        for _ in 0..2 + rng.below(5) {
            let volume = one_of(&mut rng, &[VOLUME, VOLUME, VOLUMES[0], VOLUMES[1]]);
            let node = &one_of(&mut rng, &Vec::from_iter(&self.client.world.hosts)).name;
            sleep(millis(&mut rng, 4000)).await;
            let path = format!("/flotilla/v1/volumes/{volume}/move");
            self.client.post(&path, json!({ "Node": node })).await;
            sleep(millis(&mut rng, 6000)).await;
        }
    }
}

impl Workload for VolumeMoves {
    fn deploy(&self) -> Phase<'_> {
        Box::pin(async {
            let options = ContainerOptions {
                name: Some(CONTAINER.to_owned()),
                seconds: 100_000.0,
                restarts: true,
                volumes: vec![VOLUME.to_owned()],
                ..ContainerOptions::default()
            };
            run_container(&self.client, &options).await?;
            self.write().map(drop)
        })
    }

    fn exercise(&self, rng: SeededRng) -> Phase<'_> {
        Box::pin(async move {
            match select(
                Box::pin(self.keep_writing()),
                Box::pin(self.request_moves(rng)),
            )
            .await
            {
                Either::Left((violation, _)) => violation,
                Either::Right(_) => Ok(()),
            }
        })
    }

    fn check(&self) -> Phase<'_> {
        Box::pin(async {
            let writers = self.write()?;
            require(writers == 1, &format!("the volume has {writers} writers"))
        })
    }
}
