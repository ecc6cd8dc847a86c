//! Fills the disks of nodes for a while, so that the nodes take no new work.
//!
//! **Invariant**: once the faults have ended, the cluster knows the usage of every disk, and no check leaves its container.

use std::time::Duration;

use api_compat::extensions::internal_objects::DISK_CHECK;
use raft_store::sim::SeededRng;
use tokio::time::sleep;

use super::{Phase, Workload, set};
use crate::agents::require;
use crate::client::Client;
use crate::faults::Effect;
use crate::focus::one_of;
use crate::host::Host;
use crate::seed::{eventually, millis};
use crate::world::World;

/// The usage of a disk outside of faults, in percent.
const USUAL: u8 = 40;
/// Above the defaults of `disk-limit` and `image-gc`.
const FULL: u8 = 95;
/// The time that a check takes without faults.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct DiskChecks(pub(super) Client);

impl Workload for DiskChecks {
    fn deploy(&self) -> Phase<'_> {
        Box::pin(async {
            let world = &self.0.world;
            world
                .hosts
                .iter()
                .for_each(|host| host.engine.set_disk_usage(USUAL));
            set(&self.0, "disk-check-interval", "4s").await?;
            world.monitor(false);
            self.check().await
        })
    }

    fn exercise(&self, mut rng: SeededRng) -> Phase<'_> {
        Box::pin(async move {
            let world = &self.0.world;
            for _ in 0..=rng.below(3) {
                sleep(millis(&mut rng, 8000)).await;
                let host = one_of(&mut rng, &Vec::from_iter(&world.hosts));
                host.note("its disk is full");
                host.engine.set_disk_usage(FULL);
                sleep(millis(&mut rng, 20_000)).await;
                if known_usage(world, host) == Some(FULL) {
                    host.count(Effect::FullNodeDisk);
                }
                host.note("its disk has space again");
                host.engine.set_disk_usage(USUAL);
            }
            Ok(())
        })
    }

    fn quiet_setting(&self) -> Option<(&'static str, &'static str)> {
        Some(("disk-check-interval", "1m"))
    }

    fn check(&self) -> Phase<'_> {
        let world = &self.0.world;
        let check_host = |host: &Host| {
            let usage = known_usage(world, host);
            require(
                usage == Some(USUAL),
                &format!("the usage of {} is {usage:?}", host.name),
            )?;
            let containers = host.engine.containers();
            let is_clean = !containers
                .iter()
                .any(|container| container.name.contains(DISK_CHECK));
            require(is_clean, &format!("a check remains on {}", host.name))
        };
        Box::pin(eventually(CHECK_TIMEOUT, move || {
            world.hosts.iter().try_for_each(|host| check_host(host))
        }))
    }
}

/// Returns the committed usage of a host's disk, in percent.
fn known_usage(world: &World, host: &Host) -> Option<u8> {
    let cluster = world.seen();
    let node = cluster.node_named(&host.name.parse().ok()?)?;
    Some(cluster.disks(node.id)?.images?.percent())
}
