//! A thousand services of ten tasks on simulated engines.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::bench::{Client, Managed};
use integration::lab::Lab;
use integration::{fake_engine, harness, wait};
use serde_json::{Value, json};

const EACH: u64 = 10;
/// Maximum time until all tasks run.
const TIMEOUT: Duration = Duration::from_secs(2400);

pub(crate) fn one_changes(_: &Lab) -> Result<()> {
    let services = harness::number("SERVICES", 1000)?;
    let managed = Managed::start(&fake_engine::Spec::sized(10, 0))?;
    let mut client = managed.client()?;
    client.request("POST", "/swarm/init", b"{}", 200)?;
    for number in 0..services {
        client.request("POST", "/services/create", spec(number).as_bytes(), 201)?;
    }
    wait::until_true("all tasks to run", TIMEOUT, || {
        std::thread::sleep(Duration::from_secs(1));
        let all = listed(&mut client, "/services?status=true")?;
        Ok(all
            .values()
            .all(|one| one["ServiceStatus"]["RunningTasks"] == EACH))
    })?;
    // Inspects of the new containers lag behind their starts.
    wait::until_true("the engines to be left alone", TIMEOUT, || {
        let inspects = managed.fleet.inspects();
        std::thread::sleep(Duration::from_secs(5));
        Ok(managed.fleet.inspects() == inspects)
    })?;
    let before = listed(&mut managed.client()?, "/tasks")?;
    let docker = managed.manager.docker()?.timeout(TIMEOUT);
    let inspects = managed.fleet.inspects();
    docker.run(&["service", "update", "--force", "s0"])?.ok()?;
    let inspects = managed.fleet.inspects() - inspects;
    ensure!(
        inspects <= 20 * EACH,
        "{inspects} containers were inspected"
    );

    let own = docker
        .run(&["service", "inspect", "-f", "{{.ID}}", "s0"])?
        .ok()?;
    let now = listed(&mut managed.client()?, "/tasks")?;
    ensure!(
        now.len() as u64 == (services + 1) * EACH,
        "{} tasks",
        now.len()
    );
    for (id, task) in &now {
        let has_changed = before.get(id) != Some(task);
        ensure!(has_changed == (task["ServiceID"] == own), "{task}");
    }
    Ok(())
}

fn spec(number: u64) -> String {
    let spec = json!({
        "Name": format!("s{number}"),
        "Mode": {"Replicated": {"Replicas": EACH}},
        "TaskTemplate": {"ContainerSpec": {"Image": "busybox", "Args": ["sleep", "100000"]}},
    });
    spec.to_string()
}

/// Returns the objects of a list, by ID.
fn listed(client: &mut Client, path: &str) -> Result<BTreeMap<String, Value>> {
    let all: Vec<Value> = serde_json::from_slice(client.get(path, 200)?)?;
    Ok(all
        .into_iter()
        .map(|one| (one["ID"].to_string(), one))
        .collect())
}
