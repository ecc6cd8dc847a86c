//! Crashes the manager while a client deploys a container that binds its files, and checks what the nodes end up with.

use std::sync::Arc;
use std::time::Duration;

use api_compat::extensions::internal_objects::SWITCH_NAME_PREFIX;
use flotilla_model::files::Origin;
use flotilla_runtime::clock;
use futures_util::future::LocalBoxFuture;
use serde_json::json;
use tokio::time::sleep;

use crate::client::{Client, PATHS};
use crate::seed::{heal, serving, start_time};
use crate::steps::Crash;
use crate::world::{World, WorldConfig};

/// Cuts the manager's power at this step of a first deploy and an edit. Returns the violations, or `None` if the deploys
/// have fewer steps.
pub fn upload_cut_short(step: u64) -> LocalBoxFuture<'static, Option<Vec<String>>> {
    Box::pin(async move {
        let _clock = clock::simulate(start_time(), 1);
        let world = World::new(WorldConfig {
            seed: 1,
            engines: 2,
            cpus: 4,
            managers: 1,
        });
        world.set_downtime(Duration::from_secs(2));
        world.spawn(Arc::clone(&world).supervise());
        let client = Client {
            name: "client".to_owned(),
            world: Arc::clone(&world),
        };
        serving(&world).await;
        sleep(Duration::from_secs(2)).await;
        world
            .steps
            .crash_at(world.steps.taken() + step, Crash::PowerLoss, 0);
        for version in ["1", "2"] {
            if deploy(&client, version).await.is_none() {
                sleep(Duration::from_secs(10)).await;
                deploy(&client, version).await;
            }
            expect_mounted(&world, &format!("{version}={version} {version}={version}"));
        }
        let crashed_at = world.steps.crashed_at();
        heal(&world);
        sleep(Duration::from_secs(10)).await;
        check_written_data_outlives_uploads(&client).await;
        let violations = world.steps.violations();
        world.end().await;
        let at = crashed_at.as_deref().unwrap_or("no crash");
        let violations: Vec<_> = violations
            .iter()
            .map(|it| format!("step {step} ({at}): {it}"))
            .collect();
        (crashed_at.is_some() || !violations.is_empty()).then_some(violations)
    })
}

async fn check_written_data_outlives_uploads(client: &Client) {
    let world = &client.world;
    let data = Origin::new(PATHS[1], None).data_volume();
    world
        .hosts
        .iter()
        .for_each(|host| host.engine.overwrite(&data, "content/2", "w"));
    deploy(client, "3").await;
    sleep(Duration::from_secs(100)).await;
    expect_mounted(world, "2=w 3=3");
    let stored = client.stored_files().await.unwrap_or_default();
    let volumes: Vec<_> = world
        .hosts
        .iter()
        .flat_map(|host| host.engine.volumes())
        .map(|it| it.name)
        .collect();
    let containers = world
        .hosts
        .iter()
        .flat_map(|host| host.engine.containers())
        .count();
    // The second container holds the data.
    if (stored, volumes.len(), containers) != (2, 2, 2) {
        world.steps.record_violation(format!(
            "{stored} stored paths, {containers} containers and {volumes:?} remain"
        ));
    }
}

/// Checks the files in the volumes of all running containers other than holders.
fn expect_mounted(world: &World, expected: &str) {
    let mut files = Vec::new();
    for engine in world.hosts.iter().map(|host| &host.engine) {
        let running = engine
            .containers()
            .into_iter()
            .filter(|it| it.phase.is_up() && !it.name.contains(SWITCH_NAME_PREFIX));
        files.extend(
            running
                .flat_map(|it| it.mounts)
                .flat_map(|mount| engine.files(&mount.volume, "content")),
        );
    }
    files.sort();
    if files.join(" ") != expected {
        world
            .steps
            .record_violation(format!("the container has {files:?}, not {expected}"));
    }
}

/// Replaces the container. Returns `None` if a request fails.
async fn deploy(client: &Client, version: &str) -> Option<()> {
    let binds = [
        format!("{}:/conf:ro", PATHS[0]),
        format!("{}:/data", PATHS[1]),
    ];
    let body =
        json!({"Image": "busybox", "Cmd": ["sleep", "1000"], "HostConfig": {"Binds": binds}});
    client.deploy_with_files("web", &body, version).await
}
