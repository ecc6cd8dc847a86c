//! The cost of getting an image to nodes that lack it: the whole image (part `whole`), and a small change to a large one (`layers`).

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::process::{ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::bench::{self, Table};
use integration::client::Docker;
use integration::cluster::Cluster;
use integration::lab::{Host, HostSpec, Lab, Spec};
use integration::{images, wait};

const ROUNDS: usize = 5;
const BYTES: usize = 100 << 20;
const NAME: &str = "large:1";
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

fn main() -> ExitCode {
    let containerd = HostSpec::default().containerd();
    let spec = Spec::hosts(2).and(containerd.clone()).and(containerd);
    bench::in_lab_of(&spec, |table, lab| {
        if bench::is_selected("whole") {
            whole(table, lab)?;
        }
        if bench::is_selected("layers") {
            table.part("1 MB more in a 1 GB image", ["time", "source sent", "MB"]);
            layers(table, lab, (0, "the classic store"))?;
            layers(table, lab, (2, "containerd's store"))?;
        }
        Ok(())
    })
}

/// Updates a global service, whose three other nodes get the image from `source`.
fn layers(table: &mut Table, lab: &Lab, (source, store): (usize, &str)) -> Result<()> {
    lab.recover()?;
    let cluster = Cluster::over(lab)?;
    let source = lab.host(source);
    let docker = Docker::new(cluster.docker().endpoint())?.timeout(Duration::from_secs(900));
    let run = |line: &str| docker.run(&Vec::from_iter(line.split(' ')))?.ok().map(drop);
    let build = |base: &str, tag: &str, bytes| {
        images::extend(source, base, &format!("app:{tag}"), bytes)?;
        cluster.wait_for_output(
            &format!("images --format {{{{.Tag}}}} app:{tag}"),
            tag,
            WAIT_TIMEOUT,
        )
    };
    let mut base = "busybox".to_owned();
    for tag in ["a", "b", "c", "d"] {
        build(&base, tag, 250_000_000)?;
        base = format!("app:{tag}");
    }
    build(&base, "next", 1_000_000)?;
    run("swarm init")?;
    run(
        "service create -q --name app --mode global --stop-signal KILL --update-monitor 1ns app:d sleep 9999",
    )?;
    let traffic = || {
        lab.hosts()
            .iter()
            .map(Host::traffic)
            .collect::<Result<Vec<_>>>()
    };
    let before = traffic()?;
    let took = bench::seconds_each(1, |_| run("service update -q --image app:next app"))?;
    let mut most = 0;
    let mut sent = 0;
    for ((host, after), before) in lab.hosts().iter().zip(traffic()?).zip(before) {
        match host.name() == source.name() {
            true => sent = after[1] - before[1],
            false => most = most.max(after[0] - before[0]),
        }
    }
    run("service rm app")?;
    let shown = [bench::time(took), format!("{} MB", sent / 1_000_000)];
    table.headline(
        &format!("MB to a node from {store}"),
        [&shown[0], &shown[1]],
        most as f64 / 1e6,
        5.0,
    )?;
    Ok(())
}

fn whole(table: &mut Table, lab: &Lab) -> Result<()> {
    let source = lab.host(0);
    let target = lab.host(1);
    let cluster = Cluster::of(&lab.endpoints()[..2], &[])?;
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
