//! The time to move a volume to another node. It must not much exceed copying the data out and in manually.

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::process::{ExitCode, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use integration::bench::{self, Table};
use integration::cluster::Cluster;
use integration::lab::{Host, Lab};

const ROUNDS: usize = 3;
const FILL: &str =
    "for i in 1 2 3 4 5 6 7 8; do dd if=/dev/urandom of=/data/$i bs=1M count=128 2>/dev/null; done";

fn main() -> ExitCode {
    bench::in_lab(2, measure)
}

fn measure(table: &mut Table, lab: &Lab) -> Result<()> {
    let first = lab.host(0);
    let second = lab.host(1);
    for host in [first, second] {
        host.docker(&["create", "--name", "hand", "-v", "hand:/data", "busybox"])?;
    }
    in_volume(first, FILL)?;
    let cluster = Cluster::over(lab)?;
    let mut round = 0;
    let hand = || {
        let started = Instant::now();
        manual(first, second)?;
        let taken = started.elapsed().as_secs_f64();
        in_volume(second, "rm -r /data/*")?;
        Ok(taken)
    };
    let moved = || {
        round += 1;
        let volume = format!("data{round}");
        let there = format!("-e constraint:node=={}", first.name());
        cluster.ok(&format!(
            "run --rm {there} -v {volume}:/data busybox sh -c '{FILL}'"
        ))?;
        let started = Instant::now();
        cluster
            .flotilla(&format!("volume move {volume} {}", second.name()))?
            .ok()?;
        let taken = started.elapsed().as_secs_f64();
        cluster.ok(&format!("volume rm {volume}"))?;
        Ok(taken)
    };
    table.compare(
        "a volume of 1 GiB",
        ["docker cp out and in", "volume move"],
        ROUNDS,
        [Box::new(hand), Box::new(moved)],
        1.3,
    )
}

/// Runs a script on an engine, beside the volume that is copied manually.
fn in_volume(host: &Host, script: &str) -> Result<()> {
    let run = ["run", "--rm", "-v", "hand:/data", "busybox", "sh", "-c"];
    host.docker(&[&run[..], &[script]].concat()).map(drop)
}

/// Copies with `docker cp` into a file, and from there into the other node's volume.
fn manual(source: &Host, target: &Host) -> Result<()> {
    let archive = tempfile::NamedTempFile::new()?;
    let mut out = source.client().command()?;
    let out = out.args(["cp", "-a", "hand:/data/.", "-"]);
    let copied = out
        .stdout(archive.reopen().context("no archive")?)
        .status()?;
    let mut back = target.client().command()?;
    let back = back.args(["cp", "-a", "-", "hand:/data"]);
    let returned = back.stdin(Stdio::from(archive.reopen()?)).status()?;
    ensure!(
        copied.success() && returned.success(),
        "it cannot be copied"
    );
    Ok(())
}
