//! Hosts whose engine port proves nothing: the evidence that they run comes from an ssh command, or from their peers.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::flotilla::Flotilla;
use integration::harness::{Case, case};
use integration::lab::{Host, Lab, Machine, Traffic};
use integration::outage::Snapshot;
use integration::wait;

use super::SETTLE_TIMEOUT;

/// Long enough for a silent host's containers to be rescheduled several times over.
const WATCHED: Duration = Duration::from_secs(6);

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("a_host_reachable_by_peers_keeps_its_containers", peers),
        case("a_host_behind_a_jump_host_keeps_its_containers", jump_host),
    ]
}

fn peers(lab: &Lab) -> Result<()> {
    let machine = lab.add_machine()?;
    let host = lab.host(2);
    let cluster = start(lab, &machine, &lab.endpoints())?;
    cluster.ok("network create -d overlay shared")?;
    run(&cluster, "witness", lab.host(0), "--network shared")?;
    run(&cluster, "worker", host, "--network shared")?;
    wait::until(
        "the switches to know both containers",
        SETTLE_TIMEOUT,
        || cluster.ok("exec witness ping -c 1 -W 2 worker").map(Some),
    )?;
    let cut = lab.block(&Traffic::between(&[machine.ip()], &[host.ip()]))?;
    stays_until_the_power_is_lost(lab, &cluster, host, || {
        cluster.ok("exec witness ping -c 1 -w 10 worker").map(drop)
    })?;
    cut.end()
}

fn jump_host(lab: &Lab) -> Result<()> {
    let machine = lab.add_machine()?;
    let gate = lab.host(0);
    let host = lab.host(2);
    lab.ssh()?.put_settings(&format!(
        "Host behind-the-gate\n  HostName {}\n  ProxyJump {}",
        host.ip(),
        gate.ip()
    ))?;
    let cut = lab.block(&Traffic::between(&[machine.ip()], &[host.ip()]))?;
    let engines = [gate.ssh(), "ssh://behind-the-gate".to_owned()];
    let cluster = start(lab, &machine, &engines)?;
    run(&cluster, "worker", host, "")?;
    host.hang()?;
    stays_until_the_power_is_lost(lab, &cluster, host, || Ok(()))?;
    drop(cut);
    Ok(())
}

fn start(lab: &Lab, machine: &Machine, engines: &[String]) -> Result<Cluster> {
    let mut manager = Flotilla::prepared(engines, &[])?;
    manager.move_to(machine);
    let path = format!("PATH={}", lab.ssh()?.path().display());
    manager.run_under(vec!["/usr/bin/env".to_owned(), path]);
    manager.start_again()?;
    Cluster::behind(manager, engines.len())
}

fn run(cluster: &Cluster, name: &str, host: &Host, options: &str) -> Result<String> {
    cluster.ok(&format!(
        "run -d --name {name} --restart always --stop-signal KILL -e constraint:node==~{} {options} busybox sleep 86400",
        host.name()
    ))
}

/// The engine of `host` does not respond. Its container `worker` stays, and `check` passes, until the host really
/// fails.
fn stays_until_the_power_is_lost(
    lab: &Lab,
    cluster: &Cluster,
    host: &Host,
    check: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let others = &lab.hosts()[..2];
    let is_rescheduled = || Ok(Snapshot::of(others)?.named("worker").is_some());
    wait::until_true("the host to be reported as running", SETTLE_TIMEOUT, || {
        let nodes = cluster.flotilla("node ls")?.ok()?;
        ensure!(nodes.contains("its host is still running"), "{nodes}");
        Ok(true)
    })?;
    sleep(WATCHED);
    ensure!(!is_rescheduled()?, "a healthy container was rescheduled");
    check()?;
    host.power_off()?;
    wait::until_true(
        "the container to run elsewhere",
        SETTLE_TIMEOUT,
        is_rescheduled,
    )
}
