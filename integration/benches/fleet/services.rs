//! A rolling update of a large service, an oversized service, and an overlay network with many hosts.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use integration::bench::{Client, Table, make, time};
use integration::fake_engine::Engine;
use integration::wait;
use serde_json::{Value, json};

use crate::cluster::{Cluster, TIMEOUT, poll_slowly, seconds};
use crate::creates::{ENGINE_LATENCY, remove, shared};
use crate::faults::under_read_load;

/// Number of tasks that are replaced at once.
const PARALLELISM: usize = 10;
/// The most tasks that a service may have.
const HUGE: usize = 100_000;
const REGRETTED_AFTER: Duration = Duration::from_secs(20);
/// Number of hosts in the network.
const PEERS: usize = 100;

pub(crate) fn update(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    let sizes: Vec<usize> = crate::list("TASKS", "100,1000")?;
    sizes
        .into_iter()
        .try_for_each(|tasks| update_of(table, cluster, tasks))
}

fn update_of(table: &mut Table, cluster: &Cluster, tasks: usize) -> Result<()> {
    let others = cluster.containers();
    let mut client = cluster.client()?;
    cluster.set_create_and_start(ENGINE_LATENCY);
    let started = seconds(|| create(&mut client, tasks))?;
    table.row(
        &format!("a service of {tasks} tasks runs (s)"),
        "",
        "",
        &format!("{started:.2}"),
    );
    let raw = manual(cluster.raw_endpoint(), tasks)?;
    let before = cluster.usage()?.cpu_seconds;
    let here = seconds(|| roll(&mut client, tasks))?;
    let cpu = (cluster.usage()?.cpu_seconds - before) / tasks as f64;
    let what = format!("  rolling update, {PARALLELISM} at once (ratio)");
    table.at_most(&what, &time(raw), &time(here), here / raw, 1.5);
    table.row(
        "  the leader's CPU for each task (ms)",
        "",
        "",
        &format!("{:.2}", cpu * 1e3),
    );
    cluster.set_create_and_start(Default::default());
    client.request("DELETE", "/services/web", b"", 200)?;
    poll_slowly("its containers to be gone", || {
        Ok(cluster.containers() == others)
    })
}

/// A user requests the largest allowed service, then cancels it. Other clients must be served meanwhile.
pub(crate) fn huge(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    let mut client = cluster.client()?;
    let before = cluster.containers();
    let spec = spec(HUGE, 0).replace("web", "huge");
    let ((created, slowest_run), slowest_list) = under_read_load(cluster.client()?, || {
        ask_for(&mut client, &spec)?;
        let started = Instant::now();
        let growing = slowest_run(&mut client, || started.elapsed() > REGRETTED_AFTER)?;
        let created = cluster.containers() - before;
        client.request("DELETE", "/services/huge", b"", 200)?;
        let going = slowest_run(&mut client, || cluster.containers() == before)?;
        Ok((created, growing.max(going)))
    })?;
    let what = format!("a service of {HUGE}: made in {REGRETTED_AFTER:?}");
    table.row(&what, "", "", &created.to_string());
    table.at_most("  slowest list meanwhile (s)", "", "", slowest_list, 5.0);
    table.at_most("  slowest create + start (s)", "", "", slowest_run, 5.0);
    Ok(())
}

/// Runs containers sequentially until `is_enough` returns true. Returns the slowest run in seconds.
fn slowest_run(client: &mut Client, is_enough: impl Fn() -> bool) -> Result<f64> {
    let mut slowest = 0.0_f64;
    poll_slowly("the service", || {
        slowest = slowest.max(seconds(|| make(client, "beside", None))?);
        remove(client, "beside")?;
        Ok(is_enough())
    })?;
    Ok(slowest)
}

/// Returns the seconds that one engine needs to replace as many containers.
fn manual(endpoint: &str, tasks: usize) -> Result<f64> {
    let name = |number| format!("task-{number}");
    shared(endpoint, 100, tasks, |client, number| {
        make(client, &name(number), None).map(drop)
    })?;
    let took = seconds(|| {
        shared(endpoint, PARALLELISM, tasks, |client, number| {
            remove(client, &name(number))?;
            make(client, &name(number), None).map(drop)
        })
    })?;
    shared(endpoint, 100, tasks, |client, number| {
        remove(client, &name(number))
    })?;
    Ok(took)
}

fn spec(tasks: usize, run: u64) -> String {
    let container = json!({"Image": "busybox", "Args": ["sleep", "100000"]});
    let spec = json!({
        "Name": "web",
        "Mode": {"Replicated": {"Replicas": tasks}},
        "UpdateConfig": {"Parallelism": PARALLELISM, "Monitor": 1},
        "TaskTemplate": {"ContainerSpec": container, "ForceUpdate": run},
    });
    spec.to_string()
}

fn ask_for(client: &mut Client, spec: &str) -> Result<()> {
    if client.json::<Value>("/info")?["Swarm"]["LocalNodeState"] != "active" {
        client.request("POST", "/swarm/init", b"{}", 200)?;
    }
    let created = client.request("POST", "/services/create", spec.as_bytes(), 201);
    created.map(drop)
}

/// Creates the service and waits until all its tasks run.
pub(crate) fn create(client: &mut Client, tasks: usize) -> Result<()> {
    ask_for(client, &spec(tasks, 0))?;
    poll_slowly("all tasks to run", || {
        let all: Value = client.json("/services?status=true")?;
        Ok(all[0]["ServiceStatus"]["RunningTasks"] == tasks)
    })
}

/// Replaces all tasks of the service and waits for the update to finish.
pub(crate) fn roll(client: &mut Client, tasks: usize) -> Result<()> {
    let before: Value = client.json("/services/web")?;
    let version = before["Version"]["Index"].as_u64().context("no version")?;
    let path = format!("/services/web/update?version={version}");
    client.request("POST", &path, spec(tasks, version).as_bytes(), 200)?;
    wait::until_true("the end of the update", TIMEOUT, || {
        let status = &client.json::<Value>("/services/web")?["UpdateStatus"];
        Ok(status["State"] == "completed" && *status != before["UpdateStatus"])
    })
}

pub(crate) fn network(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    let endpoint = cluster.endpoint()?;
    let mut client = cluster.client()?;
    let peers = &cluster.fleet.engines()[..PEERS.min(cluster.size.engines)];
    let network = br#"{"Name":"wide","Driver":"overlay"}"#;
    client.request("POST", "/networks/create", network, 201)?;
    let all_know = |name: &str| {
        wait::until_true("switches that know", TIMEOUT, || {
            Ok(peers.iter().all(|one| knows(one, name)))
        })
    };
    let joined = seconds(|| {
        shared(&endpoint, 16, peers.len(), |client, index| {
            join(client, &format!("peer-{index}"), &peers[index])
        })?;
        all_know(&format!("peer-{}", peers.len() - 1))
    })?;
    table.row(
        &format!("{} hosts join a network (s)", peers.len()),
        "",
        "",
        &format!("{joined:.2}"),
    );
    let known = seconds(|| join(&mut client, "late", &peers[0]).and_then(|()| all_know("late")))?;
    table.at_most("  all know a new container's name (s)", "", "", known, 1.0);
    Ok(())
}

/// Runs a container in the network, on this engine.
fn join(client: &mut Client, name: &str, engine: &Engine) -> Result<()> {
    let body = json!({
        "Image": "busybox",
        "Env": [format!("constraint:node=={}", engine.name())],
        "HostConfig": {"NetworkMode": "wide"},
    });
    let path = format!("/containers/create?name={name}");
    client.request("POST", &path, body.to_string().as_bytes(), 201)?;
    let path = format!("/containers/{name}/start");
    client.request("POST", &path, b"", 204).map(drop)
}

/// Returns true if the engine's switch is configured with this name.
fn knows(engine: &Engine, name: &str) -> bool {
    let switch = engine
        .containers()
        .into_iter()
        .find_map(|one| one.configuration);
    let mut members = switch.into_iter().flat_map(|config| config.members);
    members.any(|member| member.names.iter().any(|one| one == name))
}
