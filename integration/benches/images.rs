//! The cost of creating a container on a node without its image. It must not exceed copying the image manually.

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::process::{ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::bench::{self, Table};
use integration::cluster::Cluster;
use integration::lab::{Host, Lab};
use integration::{images, wait};

const ROUNDS: usize = 5;
const BYTES: usize = 100 << 20;
const NAME: &str = "large:1";
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

fn main() -> ExitCode {
    bench::in_lab(2, measure)
}

fn measure(table: &mut Table, lab: &Lab) -> Result<()> {
    let (source, target) = (lab.host(0), lab.host(1));
    let cluster = Cluster::over(lab)?;
    images::create(source, NAME, BYTES)?;
    seen_on(&cluster, source, true)?;
    let hand = || {
        let started = Instant::now();
        manual(source, target)?;
        let taken = started.elapsed().as_secs_f64();
        target.docker(&["rmi", NAME])?;
        seen_on(&cluster, target, false)?;
        Ok(taken)
    };
    let line = format!(
        "create --name=it -e constraint:node=={} {NAME} true",
        target.name()
    );
    let pooled = || {
        seen_on(&cluster, target, false)?;
        let started = Instant::now();
        cluster.ok(&line)?;
        let taken = started.elapsed().as_secs_f64();
        cluster.ok("rm it")?;
        target.docker(&["rmi", NAME])?;
        seen_on(&cluster, target, false)?;
        Ok(taken)
    };
    table.compare(
        "an image of 100 MiB for one node",
        ["by hand", "create"],
        ROUNDS,
        [Box::new(hand), Box::new(pooled)],
        1.3,
    )
}

/// Copies the image with `docker save | docker load`.
fn manual(source: &Host, target: &Host) -> Result<()> {
    let mut save = source.client().command()?;
    let mut save = save.args(["save", NAME]).stdout(Stdio::piped()).spawn()?;
    let archive = save.stdout.take().context("no archive")?;
    let mut load = target.client().command()?;
    let loaded = load
        .arg("load")
        .stdin(archive)
        .stdout(Stdio::null())
        .status()?;
    ensure!(
        save.wait()?.success() && loaded.success(),
        "it cannot be copied"
    );
    Ok(())
}

/// Waits until the manager has detected that a node has the image, or no longer has it.
fn seen_on(cluster: &Cluster, host: &Host, there: bool) -> Result<()> {
    let line = format!("images -q --filter node={} {NAME}", host.name());
    wait::until_true("the cluster to notice", WAIT_TIMEOUT, || {
        Ok(cluster.ok(&line)?.is_empty() != there)
    })
}
