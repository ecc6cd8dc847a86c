//! Services: how soon many tasks run, how soon those of a silent host run elsewhere, and how long lists of many
//! services take.
//!
//! The same engines do the same manually and in swarm mode first.
//!
//! `LOSSES` is the number of hosts that are lost (default 5), `SERVICES` the number of services in lists (default
//! 1000).

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::bench::{
    self, Client, Managed, Table, interleaved, manual, quantile, seconds_each, time,
};
use integration::cluster::Cluster;
use integration::lab::{Host, Lab, Spec};
use integration::{fake_engine, harness, http, wait};
use serde_json::{Value, json};

const HOSTS: usize = 3;
/// The tasks of a service that starts.
const MANY: usize = 60;
/// The tasks of a service that loses a host.
const FEW: usize = 6;
/// The tasks of each service in a list.
const EACH: usize = 10;
/// Measured rounds of starts, and of lists.
const ROUNDS: [usize; 2] = [3, 200];
/// Timeout for every wait.
const TIMEOUT: Duration = Duration::from_secs(600);

fn main() -> ExitCode {
    bench::main(measure)
}

fn measure(table: &mut Table) -> Result<()> {
    let lab = Lab::start(&Spec::hosts(HOSTS))?;
    let swarm_mode = in_swarm_mode(&lab)?;
    let cluster = Cluster::over(&lab)?;
    let endpoint = cluster.manager.unix();
    cluster.ok("swarm init")?;
    let medians = interleaved(
        ROUNDS[0],
        &mut [
            Box::new(|| manual(lab.hosts(), MANY)),
            Box::new(|| start(&endpoint, &lab)),
        ],
    )?;
    let [hand, here] = [medians[0], medians[1]];
    let title = format!("{MANY} tasks on {HOSTS} hosts");
    table.part(&title, ["other", "here", "ratio"]);
    let others = [
        ("by hand", hand, 1.1),
        ("in swarm mode", swarm_mode[0], 1.0),
    ];
    for (other, took, bound) in others {
        let what = format!("until all run, compared with {other}");
        table.at_most(&what, &time(took), &time(here), here / took, bound);
    }
    let losses = usize::try_from(harness::number("LOSSES", 5)?)?;
    let mut moved = Vec::new();
    for number in 0..losses {
        let host = lab.host(number % HOSTS);
        moved.push(lose(&endpoint, &lab, host)?);
        cluster.wait_until_ready(HOSTS)?;
    }
    table.part("a silent host (s)", ["swarm mode", "median", "longest"]);
    let median = format!("{:.2}", quantile(&mut moved, 0.5));
    table.at_most(
        "until its tasks run elsewhere",
        &format!("{:.2}", swarm_mode[1]),
        &median,
        quantile(&mut moved, 1.0),
        8.0,
    );
    drop(cluster);
    drop(lab);
    lists(table)
}

/// Returns the seconds in swarm mode: until many tasks run, and until those of a silent host run elsewhere.
fn in_swarm_mode(lab: &Lab) -> Result<[f64; 2]> {
    let (manager, workers) = lab.hosts().split_first().context("no hosts")?;
    manager.docker(&["swarm", "init", "--advertise-addr", manager.address()])?;
    let token = manager.docker(&["swarm", "join-token", "-q", "worker"])?;
    let address = format!("{}:2377", manager.address());
    for worker in workers {
        worker.docker(&["swarm", "join", "--token", &token, &address])?;
    }
    let endpoint = manager.unix();
    let mut started = [0.0; ROUNDS[0]];
    for took in &mut started {
        *took = start(&endpoint, lab)?;
    }
    let moved = lose(&endpoint, lab, &workers[0])?;
    for host in workers.iter().chain([manager]) {
        host.docker(&["swarm", "leave", "--force"])?;
    }
    Ok([quantile(&mut started, 0.5), moved])
}

/// Returns the seconds until all tasks of a new service run. Removes it.
fn start(endpoint: &str, lab: &Lab) -> Result<f64> {
    let started = Instant::now();
    create(endpoint, "web", MANY)?;
    until_running(endpoint, MANY, None)?;
    let took = started.elapsed().as_secs_f64();
    remove(endpoint, lab)?;
    Ok(took)
}

/// Returns the seconds from the loss of a host's power until its tasks run on others. Switches it on again.
fn lose(endpoint: &str, lab: &Lab, host: &Host) -> Result<f64> {
    create(endpoint, "web", FEW)?;
    until_running(endpoint, FEW, None)?;
    let nodes = http::get(endpoint, "/nodes", TIMEOUT)?.json()?;
    let mut nodes = nodes.as_array().into_iter().flatten();
    let node = nodes.find(|node| node["Description"]["Hostname"] == host.name());
    let node = node.context("the host is no node")?["ID"].clone();
    let started = Instant::now();
    host.power_off()?;
    until_running(endpoint, FEW, Some(&node))?;
    let took = started.elapsed().as_secs_f64();
    host.power_on()?;
    remove(endpoint, lab)?;
    Ok(took)
}

/// Creates a service whose containers match those of the manual baseline.
fn create(endpoint: &str, name: &str, replicas: usize) -> Result<()> {
    let spec = json!({
        "Name": name,
        "Mode": {"Replicated": {"Replicas": replicas}},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "busybox", "Args": ["sleep", "100000"], "StopSignal": "KILL"},
            "Resources": {"Limits": {"MemoryBytes": 8 << 20}},
        },
    });
    let spec = spec.to_string();
    let created = http::request(
        endpoint,
        "POST",
        "/services/create",
        spec.as_bytes(),
        TIMEOUT,
    )?;
    ensure!(created.status == 201, "{}", created.text());
    Ok(())
}

/// Waits until this many tasks run, none of them on the node `lost`.
fn until_running(endpoint: &str, count: usize, lost: Option<&Value>) -> Result<()> {
    let path = "/tasks?filters=%7B%22desired-state%22%3A%5B%22running%22%5D%7D";
    wait::until_true("tasks that run", TIMEOUT, || {
        let tasks = http::get(endpoint, path, TIMEOUT)?.json()?;
        let tasks = tasks.as_array().context("no list")?;
        let runs =
            |task: &&Value| task["Status"]["State"] == "running" && Some(&task["NodeID"]) != lost;
        Ok(tasks.iter().filter(runs).count() == count)
    })
}

fn remove(endpoint: &str, lab: &Lab) -> Result<()> {
    let removed = http::request(endpoint, "DELETE", "/services/web", b"", TIMEOUT)?;
    ensure!(removed.status == 200, "{}", removed.text());
    wait::until_true("its containers to be gone", TIMEOUT, || {
        let left = lab.hosts().iter().map(|host| host.ps(&["-aq"]));
        let left = left.collect::<Result<Vec<_>>>()?;
        Ok(left.iter().all(String::is_empty))
    })
}

/// Measures the requests of `docker service ls`, and those that the CLI polls to show a service's progress.
fn lists(table: &mut Table) -> Result<()> {
    let services = usize::try_from(harness::number("SERVICES", 1000)?)?;
    let managed = Managed::start(&fake_engine::Spec::sized(10, 0))?;
    let endpoint = managed.manager.unix();
    let mut client = managed.client()?;
    client.request("POST", "/swarm/init", b"{}", 200)?;
    for number in 0..services {
        create(&endpoint, &format!("s{number}"), EACH)?;
    }
    let all = services * EACH;
    wait::until_true("all tasks to run", TIMEOUT, || {
        let info: Value = serde_json::from_slice(client.get("/info", 200)?)?;
        Ok(info["ContainersRunning"] == all)
    })?;
    let list = "/services?status=true";
    let progress = [
        "/services/s7?insertDefaults=false",
        "/tasks?filters=%7B%22_up-to-date%22%3A%7B%22true%22%3Atrue%7D%2C%22service%22%3A%7B%22s7%22%3Atrue%7D%7D",
        "/nodes",
    ];
    table.part(
        &format!("{services} services of {EACH} tasks"),
        ["", "", "ms"],
    );
    for (what, paths) in [
        ("the list", &[list][..]),
        ("a look at the progress of one", &progress),
    ] {
        let mut call = || seconds_each(1, |_| call(&mut client, paths));
        let took = interleaved(ROUNDS[1], &mut [Box::new(&mut call)])?[0];
        table.at_most(what, "", "", took * 1e3, 1.0);
    }
    Ok(())
}

fn call(client: &mut Client, paths: &[&str]) -> Result<()> {
    paths
        .iter()
        .try_for_each(|path| client.drain(path).map(drop))
}
