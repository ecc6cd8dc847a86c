//! Corrupted engine responses neither hang clients nor break the manager. Once responses are valid again, the manager's
//! state matches the engines.
//!
//! `SEEDS` is the number of clusters to test sequentially. `FIRST` is the first seed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use integration::client::Docker;
use integration::cluster::Cluster;
use integration::corruption::CorruptingProxy;
use integration::harness::{self, Case, case};
use integration::lab::{Host, Lab};
use integration::wait;

use crate::cli::WAIT_TIMEOUT;

/// Timeout for any response that involves no waiting. A create may be tried on each node.
const TIMEOUT: Duration = Duration::from_secs(25);

const COMMANDS: &[&str] = &[
    "run -d --name=one busybox sleep 60",
    "run --name=two -p 80 busybox true",
    "ps -a --no-trunc",
    "inspect one",
    "info",
    "images",
    "image inspect busybox",
    "volume create data",
    "volume ls",
    "network create net",
    "network inspect net",
    "run -d --network=net -v data:/data --name=three busybox sleep 60",
    "network connect net one",
    "top one",
    "exec three hostname",
    "rename one other",
    "update --memory=100m three",
    "tag busybox tagged:1",
    "history busybox",
    "system df -v",
    "port two",
    "commit three made",
    "rmi tagged:1",
    "restart -t 0 three",
    "rm -f two",
];

pub(crate) fn cases() -> Vec<Case> {
    vec![case(
        "corrupt_engine_responses_break_nothing",
        |lab: &Lab| {
            let first = harness::number("FIRST", 1)?;
            let seeds = harness::number("SEEDS", 1)?;
            for seed in first..first + seeds {
                corrupted_responses(lab, seed).with_context(|| format!("FIRST={seed} SEEDS=1"))?;
                lab.recover()?;
            }
            Ok(())
        },
    )]
}

fn corrupted_responses(lab: &Lab, seed: u64) -> Result<()> {
    let engines: Vec<_> = lab.hosts().iter().map(Host::tcp).collect();
    let liars = engines
        .iter()
        .zip(seed * 10..)
        .map(|(engine, seed)| CorruptingProxy::before(engine, seed))
        .collect::<Result<Vec<_>>>()?;
    let endpoints: Vec<String> = liars.iter().map(CorruptingProxy::endpoint).collect();
    let cluster = Cluster::begun(&endpoints, &[])?;
    for line in COMMANDS {
        // The command may succeed or fail.
        let started = Instant::now();
        cluster.run(line)?;
        let took = started.elapsed();
        ensure!(took < TIMEOUT, "`docker {line}` took {took:?}");
    }
    for liar in &liars {
        liar.stop_corrupting();
    }
    for liar in liars.iter().filter(|liar| liar.first_id_was_corrupted()) {
        replace_node(&cluster, &liar.endpoint())?;
    }
    cluster.wait_until_ready(engines.len())?;
    let hosts = engines
        .iter()
        .map(|engine| Docker::new(engine))
        .collect::<Result<Vec<_>>>()?;
    wait::until_true("the lists to be those of the engines", WAIT_TIMEOUT, || {
        let mut there = BTreeSet::new();
        for host in &hosts {
            let all = listed(&host.run(&["ps", "-aq", "--no-trunc"])?.ok()?);
            // A corrupted response can leave the container of a disk check until the next check.
            let filter = "--filter=label=com.flotilla.switch=disk-check";
            let hidden = listed(&host.run(&["ps", "-aq", "--no-trunc", filter])?.ok()?);
            there.extend(all.difference(&hidden).cloned());
        }
        Ok(listed(&cluster.ok("ps -aq --no-trunc")?) == there)
    })?;
    let all = listed(&cluster.ok("ps -aq")?);
    if !all.is_empty() {
        cluster.ok(&format!("rm -f {}", Vec::from_iter(all).join(" ")))?;
    }
    // A corrupted response may have hidden a volume, which then exists twice and is rejected.
    for name in ["one", "two", "three", "other"] {
        cluster.assert_output(&format!("run --rm --name={name} busybox echo fine"), "fine")?;
    }
    let log = cluster.manager.log();
    let panicked = log.lines().find(|line| line.contains("panicked"));
    ensure!(panicked.is_none(), "{panicked:?}");
    Ok(())
}

/// To a manager, an engine that joined with a false ID now looks like another machine. Checks that the manager rejects it,
/// and follows the advice in that error.
fn replace_node(cluster: &Cluster, endpoint: &str) -> Result<()> {
    let rejection = format!("the engine at {endpoint} is not the one registered for node");
    wait::until_true("the changed engine ID to be rejected", WAIT_TIMEOUT, || {
        Ok(cluster.ok("info")?.contains(&rejection))
    })?;
    let nodes = cluster.call("GET", "/flotilla/v1/nodes", b"")?.json()?;
    let mut nodes = nodes.as_array().into_iter().flatten();
    let node = nodes.find(|node| node["Endpoint"] == endpoint);
    let id = node
        .and_then(|node| node["ID"].as_str())
        .context("the node is not listed")?;
    cluster.flotilla(&format!("node rm --force {id}"))?.ok()?;
    cluster.flotilla(&format!("node add {endpoint}"))?.ok()?;
    Ok(())
}

fn listed(ids: &str) -> BTreeSet<String> {
    ids.split_whitespace().map(str::to_owned).collect()
}
