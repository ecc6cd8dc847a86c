//! The loss of a host: how soon it is detected and its work runs elsewhere, and how long many containers take, compared
//! with the same creates and starts manually.
//!
//! `LOSSES` is the number of losses of each kind (default 5).

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use flotilla_model::admin_api::{self, Node, State};
use integration::bench::{self, AT_ONCE, Client, Table, at_once, make, manual, quantile};
use integration::cluster::Cluster;
use integration::lab::{Host, Lab, Spec};
use integration::managers::Managers;
use integration::{harness, http, wait};

const HOSTS: usize = 4;
/// Number of containers on the lost host in the bulk measurement.
const MANY: usize = 100;
/// The grace period for an engine that is down while its host is reachable.
const GRACE: Duration = Duration::from_secs(2);
/// Timeout for every wait.
const TIMEOUT: Duration = Duration::from_secs(120);

fn main() -> ExitCode {
    bench::main(measure)
}

fn measure(table: &mut Table) -> Result<()> {
    let losses = usize::try_from(harness::number("LOSSES", 5)?)?;
    let lab = Lab::start(&Spec::hosts(HOSTS))?;
    let cluster = Cluster::of(
        &lab.endpoints(),
        &["--engine-grace", &format!("{}s", GRACE.as_secs())],
    )?;
    let endpoint = cluster.manager.unix();
    let kinds: [(&str, Fault, f64, [f64; 2]); 2] = [
        ("power lost", Host::power_off, 0.0, [5.0, 8.0]),
        (
            "engine gone",
            Host::kill_engine,
            GRACE.as_secs_f64(),
            [2.0, 5.0],
        ),
    ];
    for (what, fault, grace, bounds) in kinds {
        let mut all = Vec::new();
        for _ in 0..losses {
            let host = web_on(&endpoint, &lab, None)?;
            all.push(lose(&endpoint, host, || fault(host))?);
            host.recover()?;
            cluster.wait_until_ready(HOSTS)?;
        }
        show(table, what, all, grace, bounds);
    }
    many(table, &lab, &cluster)?;
    drop(cluster);
    with_leader(table, &lab, losses)
}

type Fault = fn(&Host) -> Result<()>;

/// Seconds from a loss until the cluster knows it, and until the container runs on another host.
struct Loss {
    noticed: f64,
    moved: f64,
}

fn show(table: &mut Table, what: &str, all: Vec<Loss>, grace: f64, [soon, later]: [f64; 2]) {
    table.part(&format!("{what} (s)"), ["losses", "median", "longest"]);
    let losses = all.len().to_string();
    let (noticed, moved) = all
        .iter()
        .map(|one| (one.noticed, one.moved - grace))
        .unzip();
    let rows: [(&str, Vec<f64>, f64); 2] = [
        ("until it is noticed", noticed, soon),
        ("until its work runs elsewhere, without grace", moved, later),
    ];
    for (row, mut took, bound) in rows {
        let median = format!("{:.2}", quantile(&mut took, 0.5));
        table.at_most(row, &losses, &median, quantile(&mut took, 1.0), bound);
    }
}

/// Recreates the container `web`, on `there` if given, and returns its host.
fn web_on<'lab>(endpoint: &str, lab: &'lab Lab, there: Option<&Host>) -> Result<&'lab Host> {
    let mut client = Client::connect(endpoint)?;
    let gone = http::request(endpoint, "DELETE", "/containers/web?force=1", b"", TIMEOUT)?;
    ensure!([204, 404].contains(&gone.status), "{}", gone.text());
    make(&mut client, "web", there.map(Host::name))?;
    let node = node_of(&http::get(endpoint, "/containers/web/json", TIMEOUT)?.json()?);
    lab.host_named(&node)
}

fn node_of(inspected: &serde_json::Value) -> String {
    let name = inspected["Node"]["Name"].as_str();
    name.unwrap_or_default().to_owned()
}

fn is_down(endpoint: &str, node: &str) -> Result<bool> {
    let path = format!("{}/{node}", admin_api::NODES);
    let node: Node = serde_json::from_value(http::get(endpoint, &path, TIMEOUT)?.json()?)?;
    Ok(node.status.state == State::Down)
}

/// Loses a host that runs `web`.
fn lose(endpoint: &str, host: &Host, fault: impl FnOnce() -> Result<()>) -> Result<Loss> {
    let started = Instant::now();
    fault()?;
    wait::until_true("the loss to be noticed", TIMEOUT, || {
        is_down(endpoint, host.name())
    })?;
    let noticed = started.elapsed().as_secs_f64();
    wait::until_true("its work to run elsewhere", TIMEOUT, || {
        let web = http::get(endpoint, "/containers/web/json", TIMEOUT)?.json()?;
        Ok(web["State"]["Running"] == true && node_of(&web) != host.name())
    })?;
    Ok(Loss {
        noticed,
        moved: started.elapsed().as_secs_f64(),
    })
}

/// Compares the move of many containers with their creates and starts manually, on the same engines.
fn many(table: &mut Table, lab: &Lab, cluster: &Cluster) -> Result<()> {
    let endpoint = cluster.manager.unix();
    let (lost, others) = lab.hosts().split_first().context("no hosts")?;
    let manual = manual(others, MANY)?;
    let created = (0..AT_ONCE).map(|part| {
        let endpoint = endpoint.clone();
        let lost = lost.name();
        move || {
            let mut client = Client::connect(&endpoint)?;
            let numbers = (part..MANY).step_by(AT_ONCE);
            for number in numbers {
                make(&mut client, &format!("many{number}"), Some(lost))?;
            }
            Ok(())
        }
    });
    at_once(created.collect())?;
    lost.power_off()?;
    wait::until_true("the loss to be noticed", TIMEOUT, || {
        is_down(&endpoint, lost.name())
    })?;
    let started = Instant::now();
    until_all_run_elsewhere(&endpoint, lost.name())?;
    let moved = started.elapsed().as_secs_f64();
    table.part(
        &format!("{MANY} containers of one host (s)"),
        ["by hand", "moved", "ratio"],
    );
    table.at_most(
        "until all run on three others",
        &format!("{manual:.2}"),
        &format!("{moved:.2}"),
        moved / manual,
        1.2,
    );
    lost.power_on()?;
    cluster.wait_until_ready(HOSTS)?;
    let removed = (0..MANY).map(|number| format!("many{number}"));
    let removed: Vec<_> = removed.collect();
    cluster
        .ok(&format!("rm -f {}", removed.join(" ")))
        .map(drop)
}

fn until_all_run_elsewhere(endpoint: &str, lost: &str) -> Result<()> {
    wait::until_true("all containers to run elsewhere", TIMEOUT, || {
        let running = http::get(endpoint, "/containers/json", TIMEOUT)?.json()?;
        let running = running.as_array().context("no list")?;
        let elsewhere = running.iter().filter(|item| {
            let name = item["Names"][0].as_str().unwrap_or_default();
            name.starts_with("/many") && item["Labels"]["com.flotilla.node"] != lost
        });
        Ok(elsewhere.count() == MANY)
    })
}

/// Fails the leader's machine, including its engine and containers.
fn with_leader(table: &mut Table, lab: &Lab, losses: usize) -> Result<()> {
    let mut managers = Managers::start(lab, 3)?;
    let mut all = Vec::new();
    for _ in 0..losses {
        let leader = managers.leader()?;
        let endpoint = managers.unix((leader + 1) % 3);
        let host = web_on(&endpoint, lab, Some(lab.host(leader)))?;
        ensure!(host.name() == lab.host(leader).name(), "web is elsewhere");
        all.push(lose(&endpoint, host, || {
            managers.kill(leader)?;
            host.power_off()
        })?);
        host.power_on()?;
        managers.start_all()?;
        managers.until_settled()?;
    }
    show(table, "power lost, with the leader", all, 0.0, [8.0, 11.0]);
    Ok(())
}
