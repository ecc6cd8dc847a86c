//! Copies two images to every node. One stays unused, so garbage collection may take it from the disks that fill up.
//!
//! **Invariant**: a node keeps the images of its host and those that a container needs, and two copies of the others remain.

use std::time::Duration;

use raft_store::sim::SeededRng;
use tokio::time::sleep;

use super::{Phase, Workload};
use crate::agents::require;
use crate::client::{Client, ContainerOptions};
use crate::faults::Effect;
use crate::seed::expect;

const UNUSED: &str = "unused:1";
/// A stopped container on the first node needs this image.
const NEEDED: &str = "needed:1";
/// The number from which the IDs of those images derive.
const FIRST_IMAGE: u64 = 100;
/// The time within which the cluster notices a new image.
const OBSERVATION_DELAY: Duration = Duration::from_secs(1);

pub(super) struct ImageCollection(pub(super) Client);

impl ImageCollection {
    /// Builds an image on the first host, and makes the cluster copy it to all others.
    async fn distribute(&self, number: u64, tag: &str) -> Result<(), String> {
        let client = &self.0;
        let hosts = &self.0.world.hosts;
        let source = format!("source-{tag}");
        let id = hosts[0].engine.build(number, &source);
        sleep(OBSERVATION_DELAY).await;
        expect(&client.tag(&source, &id, tag).await, 201)?;
        expect(&client.remove_image(&source, false).await, 200)?;
        for (index, host) in hosts.iter().enumerate() {
            let options = ContainerOptions {
                name: Some("ops-image".to_owned() + &tag.replace(':', "-") + &host.name),
                image: Some(tag.to_owned()),
                node: Some(host.name.clone()),
                ..ContainerOptions::default()
            };
            let (response, created) = client.create(&options).await;
            let created = created.ok_or_else(|| response.summary())?;
            if (tag, index) != (NEEDED, 0) {
                expect(&client.remove(&created, &created, true).await, 204)?;
            }
        }
        Ok(())
    }

    /// Returns the names of the hosts that have an image.
    fn holders(&self, tag: &str) -> Vec<&str> {
        let hosts = self.0.world.hosts.iter();
        let holders = hosts.filter(|host| {
            let images = host.engine.images();
            images
                .iter()
                .any(|image| image.tags.iter().any(|name| name == tag))
        });
        holders.map(|host| host.name.as_str()).collect()
    }
}

impl Workload for ImageCollection {
    fn deploy(&self) -> Phase<'_> {
        Box::pin(async {
            self.distribute(FIRST_IMAGE, UNUSED).await?;
            self.distribute(FIRST_IMAGE + 1, NEEDED).await
        })
    }

    /// The workload of the disk checks fills the disks.
    fn exercise(&self, _: SeededRng) -> Phase<'_> {
        Box::pin(async { Ok(()) })
    }

    fn check(&self) -> Phase<'_> {
        Box::pin(async {
            let world = &self.0.world;
            for (tag, copies) in [
                ("busybox:latest", world.hosts.len()),
                (NEEDED, world.hosts.len()),
                (UNUSED, 2),
            ] {
                let holders = self.holders(tag);
                require(
                    holders.len() >= copies,
                    &format!("only {holders:?} have {tag}"),
                )?;
            }
            if self.holders(UNUSED).len() < world.hosts.len() {
                world.steps.faults.count(Effect::CollectedImage);
            }
            require(
                self.0.find_image(UNUSED).await.is_some(),
                "the cluster has lost a tag",
            )
        })
    }
}
