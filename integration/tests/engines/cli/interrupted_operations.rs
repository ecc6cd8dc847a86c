//! A node fails during operations: each one ends soon with its documented result, and nothing is lost or duplicated.
//!
//! The test cuts the node off. Before the manager notices, it runs every possible operation on that node at the same
//! time.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::lab::{Host, Lab};
use integration::wait;

use crate::cli::WAIT_TIMEOUT;

/// Timeout for a request to a node that is being lost. It waits until the node is marked as down (3 s), longer on a
/// busy machine.
const NODE_DOWN_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case(
            "operations_during_a_partition_end_as_documented",
            |lab: &Lab| all_at_once(lab, Host::cut),
        ),
        case("operations_during_a_hang_end_as_documented", |lab: &Lab| {
            all_at_once(lab, Host::hang)
        }),
    ]
}

/// The expected result of a command.
#[derive(Clone, Copy, PartialEq)]
enum Expected {
    /// It succeeds.
    Well,
    /// It fails and names the node.
    NodeError,
}

use Expected::{NodeError, Well};

/// `docker <line>` and its expected result when the node `HERE` is lost. `X` is a container there, for this line
/// only.
const OPERATIONS: &[(&str, Expected)] = &[
    ("run -d --name=anywhere busybox sleep 600", Well),
    (
        "run -d --name=there -e constraint:node==HERE busybox sleep 600",
        NodeError,
    ),
    (
        "run -d --name=beside --network=container:X busybox sleep 600",
        NodeError,
    ),
    (
        "run -d --name=netted --network=net busybox sleep 600",
        NodeError,
    ),
    (
        "run -d --name=stored -v data:/data busybox sleep 600",
        NodeError,
    ),
    ("stop -t 0 X", NodeError),
    ("restart -t 0 X", NodeError),
    ("kill X", NodeError),
    ("pause X", NodeError),
    ("rename X other", NodeError),
    ("update --memory=64m --memory-swap=-1 X", NodeError),
    ("exec X true", NodeError),
    ("top X", NodeError),
    ("diff X", NodeError),
    ("commit X committed", NodeError),
    ("cp X:/etc/passwd -", NodeError),
    ("logs X", NodeError),
    ("container inspect X", Well),
    ("rm X", NodeError),
    ("rm -f X", Well),
    ("network create fresh", Well),
    ("network connect free X", NodeError),
    ("network disconnect net in-net", NodeError),
    ("volume create fresh", Well),
    ("volume rm bound", NodeError),
    ("volume rm -f loose", Well),
    ("ps -a", Well),
    ("images", Well),
    ("network ls", Well),
    ("volume ls", Well),
    ("info", Well),
    ("events --since 1h --until 0s", Well),
];

fn all_at_once(lab: &Lab, lose: fn(&Host) -> Result<()>) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    let here = host.name();
    let there = |arguments: &str| {
        cluster.ok(&format!(
            "run -d --stop-signal=KILL -e constraint:node=={here} {arguments}"
        ))
    };
    for name in ["net", "free"] {
        cluster.ok(&format!("network create {name}"))?;
    }
    there("--name=in-net --network=net busybox sleep 600")?;
    there("--name=with-data -v data:/data busybox sleep 600")?;
    for name in ["bound", "loose"] {
        cluster.ok(&format!("volume create {here}/{name}"))?;
    }
    let mut lines = Vec::new();
    for (number, (line, ends)) in OPERATIONS.iter().enumerate() {
        let own = format!("own-{number}");
        if line.split([' ', ':']).any(|word| word == "X") {
            there(&format!("--name={own} busybox sleep 600"))?;
        }
        lines.push((line.replace("HERE", here).replace('X', &own), *ends));
    }
    lose(host)?;
    std::thread::scope(|scope| {
        let runs: Vec<_> = lines
            .iter()
            .map(|(line, ends)| scope.spawn(|| ends_so(&cluster, line, *ends, here)))
            .collect();
        let wrong: Vec<String> = runs
            .into_iter()
            .filter_map(|run| run.join().expect("no panic").err())
            .map(|error| format!("{error:#}"))
            .collect();
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
        Ok(())
    })?;
    host.recover()?;
    cluster.wait_until_ready(3)?;
    settled(lab, &cluster)
}

fn ends_so(cluster: &Cluster, line: &str, ends: Expected, node: &str) -> Result<()> {
    let output = cluster.run(line)?;
    let took = output.took;
    ensure!(
        took < NODE_DOWN_TIMEOUT,
        "`docker {line}` took {took:?}: {output:?}"
    );
    match ends {
        Well => output.ok().map(drop),
        NodeError => {
            let text = output.error_text()?;
            ensure!(text.contains(node), "`docker {line}` said {text:?}");
            Ok(())
        }
    }
}

/// Checks that the manager shows exactly what the engines have, and that all removals were carried out.
fn settled(lab: &Lab, cluster: &Cluster) -> Result<()> {
    for (what, list) in [
        ("containers", "ps -a --format {{.Names}}"),
        ("volumes", "volume ls -q"),
    ] {
        wait::until_true(
            &format!("the {what} to be those of the engines"),
            WAIT_TIMEOUT,
            || {
                let words: Vec<&str> = list.split(' ').collect();
                let mut there = BTreeSet::new();
                for host in lab.hosts() {
                    for name in host.docker(&words)?.lines() {
                        ensure!(there.insert(name.to_owned()), "two of {name}");
                    }
                }
                let mut shown = lines(&cluster.ok(list)?);
                // This volume is only recorded; no engine has it yet.
                shown.remove("fresh");
                Ok(shown == there)
            },
        )?;
    }
    let names = lines(&cluster.ok("ps -a --format {{.Names}}")?);
    for gone in ["there", "beside", "netted", "stored"] {
        ensure!(!names.contains(gone), "{gone} was refused, and is there");
    }
    ensure!(names.contains("anywhere"), "{names:?}");
    let removed = OPERATIONS.iter().position(|(line, _)| *line == "rm -f X");
    let removed = removed.context("no forced removal")?;
    ensure!(!names.contains(&format!("own-{removed}")), "{names:?}");
    let volumes = lines(&cluster.ok("volume ls -q")?);
    // The engine may still have carried out a request that failed with "not reachable", so `bound` may exist or not.
    ensure!(
        volumes.contains("data") && !volumes.contains("loose"),
        "{volumes:?}"
    );
    // The names of refused containers are free.
    for name in ["there", "beside", "netted", "stored"] {
        cluster.ok(&format!("run -d --name={name} busybox sleep 600"))?;
    }
    Ok(())
}

fn lines(text: &str) -> BTreeSet<String> {
    text.lines().map(str::to_owned).collect()
}
