//! Availability, request rate and memory of the nodes' ingress.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use integration::agents::{self, ALL, INGRESS};
use integration::bench::http_load::{load, nginx};
use integration::bench::{Probe, Table, interleaved, time};
use integration::cluster::Cluster;
use integration::lab::{ClientNetwork, Host, Lab};
use integration::{http, wait, web};

use crate::TIMEOUT;

const REQUESTS: f64 = 1_000_000.0;
const LOAD: [&str; 3] = ["--threads=1", "--connections=32", "--duration=2s"];
/// The limit on rounds of load, in case the ingress stalls.
const MAX_ROUNDS: usize = 600;
/// A slower request has probably tried a dead backend, which costs at least 250 ms.
const SLOW: Duration = Duration::from_millis(200);
/// Long enough to see a dead backend return to the rotation after its backoff.
const OBSERVATION: Duration = Duration::from_secs(12);

pub(crate) fn requests(table: &mut Table, lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    site(lab, cluster, 3, "")?;
    table.part("requests at three nodes", ["requests", "", "failed"]);
    under_load(table, lab, "while the manager is killed", || {
        cluster.manager.kill()
    })?;
    let old = lab
        .hosts()
        .iter()
        .map(|host| agents::only(host, INGRESS))
        .collect::<Result<Vec<_>>>()?;
    under_load(table, lab, "while every ingress is upgraded", || {
        agents::start_upgrade(cluster, lab.host(0))?;
        lab.hosts()
            .iter()
            .zip(&old)
            .try_for_each(|(host, old)| agents::wait_until_replaced(host, INGRESS, old))
    })
}

pub(crate) fn power_loss(table: &mut Table, lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    site(
        lab,
        cluster,
        2,
        "--constraint node.hostname!=host1 --replicas-max-per-node 1",
    )?;
    let entry = address(lab.host(0));
    web::gets(&entry, "host2")?;
    web::gets(&entry, "host3")?;
    cluster.manager.kill()?;
    let endpoint = format!("tcp://{entry}");
    let lost = Instant::now();
    lab.host(2).power_off()?;
    let request = || {
        let sent = Instant::now();
        let succeeded =
            http::get(&endpoint, "/", OBSERVATION).is_ok_and(|reply| reply.status == 200);
        Ok((!succeeded || sent.elapsed() > SLOW).then(|| (sent - lost).as_secs_f64()))
    };
    // Each request has its own thread, so that a stalled one does not delay the next.
    let outcomes = thread::scope(|scope| {
        let mut clients = Vec::new();
        while lost.elapsed() < OBSERVATION {
            clients.push(scope.spawn(request));
            thread::sleep(Duration::from_millis(50));
        }
        join(clients)
    })?;
    let affected = outcomes.iter().flatten().copied();
    let last = affected.clone().fold(0.0, f64::max);
    table.part(
        "a backend loses power, without a manager",
        ["slow or failed", "the last at", "seconds"],
    );
    table.at_most(
        "out of rotation",
        &affected.count().to_string(),
        &time(last),
        last,
        3.0,
    );
    Ok(())
}

/// Both proxies run on the first host and have the same tasks on the second.
pub(crate) fn rate(table: &mut Table, lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    site(lab, cluster, 3, "--constraint node.hostname==host2")?;
    let host = lab.host(0);
    let dir = tempfile::tempdir()?;
    let baseline = format!("{}:8081", host.address());
    let _nginx = ClientNetwork::of_host(host)?.run(|| nginx(cluster, dir.path(), &baseline))?;
    web::gets(&baseline, "here")?;
    let mut probes = [baseline, address(host)].map(|address| -> Probe<'_> {
        Box::new(move || {
            let run = load(&address, &LOAD)?;
            ensure!(
                run.failed < 1.0,
                "{} requests to {address} failed",
                run.failed
            );
            Ok(run.rate)
        })
    });
    let rates = interleaved(5, &mut probes)?;
    table.part(
        "32 keep-alive connections, median",
        ["nginx", "a node", "ratio"],
    );
    table.at_least(
        "requests per second",
        &format!("{:.0}", rates[0]),
        &format!("{:.0}", rates[1]),
        rates[1] / rates[0],
        0.9,
    );
    Ok(())
}

/// The bound applies to PSS, which counts the pages of the shared program once.
pub(crate) fn memory(table: &mut Table, lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    cluster.ok("network create -d overlay --opt encrypted ov")?;
    site(lab, cluster, 3, "--network ov --replicas-max-per-node 1")?;
    let host = lab.host(0);
    agents::only(host, agents::TUNNEL)?;
    let names = agents::names(host, ALL)?;
    let mut rss = 0.0;
    let mut pss = 0.0;
    for name in &names {
        let pid = host.docker(&["inspect", "-f", "{{.State.Pid}}", name])?;
        for (field, megabytes) in [("Rss", &mut rss), ("Pss", &mut pss)] {
            let kib = host.shell(&format!(
                "grep ^{field}: /proc/{pid}/smaps_rollup | tr -dc 0-9"
            ))?;
            *megabytes += kib.parse::<f64>()? * 1024.0 / 1e6;
        }
    }
    table.part(
        "memory on an idle node",
        ["containers", "RSS, MB", "PSS, MB"],
    );
    table.at_most(
        "ingress, tunnel and switch",
        &names.len().to_string(),
        &format!("{rss:.1}"),
        pss,
        20.0,
    );
    Ok(())
}

fn site(lab: &Lab, cluster: &Cluster, replicas: u8, options: &str) -> Result<()> {
    cluster.ok(&format!("service create -d --no-resolve-image --replicas {replicas} --hostname {{{{.Node.Hostname}}}} \
         -l com.flotilla.http=true -p 8080:80 {options} nginx"))?;
    let ready = format!("{replicas}/{replicas}");
    wait::until_true("all tasks to run", TIMEOUT, || {
        Ok(cluster
            .ok("service ls --format {{.Replicas}}")?
            .starts_with(&ready))
    })?;
    lab.each(|host| web::gets(&address(host), "here"))
}

fn address(host: &Host) -> String {
    format!("{}:8080", host.address())
}

/// Loads all nodes until `fault` has ended and half of [`REQUESTS`] have been sent.
fn under_load(
    table: &mut Table,
    lab: &Lab,
    what: &str,
    fault: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let ended = AtomicBool::new(false);
    let client = |host| {
        let mut requests = 0.0;
        let mut failed = 0.0;
        for _ in 0..MAX_ROUNDS {
            // wrk counts a timeout only if it is shorter than the round.
            let run = load(&address(host), &["-t1", "-c16", "-d5s", "--timeout=2s"])?;
            ensure!(run.requests > 0.0, "the ingress stalled");
            requests += run.requests;
            failed += run.failed;
            if ended.load(Ordering::Relaxed) && requests >= REQUESTS / 2.0 / 3.0 {
                return Ok((requests, failed));
            }
        }
        Err(anyhow!("only {requests} requests completed"))
    };
    let counts = thread::scope(|scope| {
        let clients = lab
            .hosts()
            .iter()
            .map(|host| scope.spawn(move || client(host)))
            .collect();
        // The fault must hit established connections.
        let connected = lab.each(|host| {
            wait::until_true("wrk to connect", TIMEOUT, || {
                Ok(host.shell("ss -Htn sport = :8080")?.lines().count() >= 16)
            })
        });
        let outcome = connected.and_then(|()| fault());
        ended.store(true, Ordering::Relaxed);
        outcome.and(join(clients))
    })?;
    let requests: f64 = counts.iter().map(|count| count.0).sum();
    table.at_most(
        what,
        &format!("{requests:.0}"),
        "",
        counts.iter().map(|count| count.1).sum(),
        0.0,
    );
    Ok(())
}

fn join<T>(clients: Vec<ScopedJoinHandle<'_, Result<T>>>) -> Result<Vec<T>> {
    clients
        .into_iter()
        .map(|client| client.join().map_err(|_| anyhow!("a client panicked"))?)
        .collect()
}
