//! However a keeper ends, a failover leaves one writer.

use anyhow::{Context, Result, ensure};
use integration::client::Docker;
use integration::cluster::Cluster;
use integration::lab::{Host, Lab};
use integration::protection::{KEEPER, TIMEOUT, keeper_pid, wait_for_copy};
use integration::{agents, wait};

use crate::protection::replicas::{keeps_writing, start_writer, times};

/// An engine that hangs restarts no keeper, and its node is soon lost.
pub(crate) fn crashed_keeper(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let (old, new) = start_writer(lab, cluster, "auto")?;
    let crash = |pid| old.shell(&format!("kill -KILL {pid}"));
    let first = keeper_pid(old)?;
    crash(first)?;
    wait::until_true("the next keeper", TIMEOUT, || Ok(keeper_pid(old)? != first))?;
    wait_for_copy(&cluster.manager.unix(), "data")?;
    keeps_writing(old)?;

    let second = keeper_pid(old)?;
    old.hang()?;
    crash(second)?;
    old.cut()?;
    has_one_writer(old, new)
}

/// A stopped keeper fences like a crashed one, but not when its node is removed.
pub(crate) fn stopped_keeper(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let (old, new) = start_writer(lab, cluster, "auto")?;
    let keeper = agents::only(old, KEEPER)?;
    old.cut()?;
    Docker::new(&old.unix())?.run(&["stop", &keeper])?.ok()?;
    let resumed = wait::until("the new writer", TIMEOUT, || {
        Ok(times(new)?.first().copied())
    })?;
    ensure!(times(old)?.last() < Some(&resumed), "two writers");
    wait_for_copy(&cluster.manager.unix(), "data")?;
    cluster
        .flotilla(&format!("node rm --force {}", new.name()))?
        .ok()?;
    agents::wait_until_removed(new)?;
    ensure!(
        new.ps(&["-q", "-f", "volume=data"])?.is_empty(),
        "the writer runs"
    );
    new.docker(&["start", "writer"])?;
    keeps_writing(new)?;
    old.power_off()
}

/// An engine that shuts down stops its keeper too. A database that is still saving its data must neither be frozen nor get a
/// successor.
pub(crate) fn shutdown(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let old = lab.host(0);
    cluster.ok("volume create --label com.flotilla.replica=1s --label com.flotilla.failover=auto host1/data")?;
    // It takes longer to stop than a lease lasts, and than an engine waits by default.
    let write = "cut -d \" \" -f 1 /proc/uptime | tee -a /v/times";
    let script = format!(
        "w() {{ {write}; }}; trap \"sleep 16; w; touch /v/saved; exit\" TERM; while sleep 0.1; do w; done"
    );
    cluster.ok(&format!(
        "run -d --name writer --restart always --stop-timeout 30 -v data:/v busybox sh -c '{script}'"
    ))?;
    let standby = wait_for_copy(&cluster.manager.unix(), "data")?.standby;
    let new = lab.host_named(&standby.context("no standby")?)?;
    old.stop_engine()?;
    old.shell("ls /var/lib/docker/volumes/data/_data/saved")?;
    has_one_writer(old, new)
}

/// The engine kills all processes of the container at once.
pub(crate) fn removed_keeper(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let (old, new) = start_writer(lab, cluster, "auto")?;
    let watchdog = || old.shell(&format!("pgrep -P {} -f watchdog", keeper_pid(old)?));
    let first = watchdog()?;
    old.shell(&format!("kill -KILL {first}"))?;
    wait::until_true("the next watchdog", TIMEOUT, || Ok(watchdog()? != first))?;
    let keeper = agents::only(old, KEEPER)?;
    old.cut()?;
    Docker::new(&old.unix())?
        .run(&["rm", "-f", &keeper])?
        .ok()?;
    has_one_writer(old, new)
}

pub(crate) fn paused_keeper(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let (old, new) = start_writer(lab, cluster, "auto")?;
    let keeper = agents::only(old, KEEPER)?;
    old.cut()?;
    Docker::new(&old.unix())?.run(&["pause", &keeper])?.ok()?;
    has_one_writer(old, new)
}

/// Waits for the failover, fails if the former writer has written since, and powers its host off.
fn has_one_writer(old: &Host, new: &Host) -> Result<()> {
    let resumed = wait::until("the new writer", TIMEOUT, || {
        Ok(times(new)?.get(..10).map(|it| it[0]))
    })?;
    let last = old.shell("tail -n 1 /var/lib/docker/volumes/data/_data/times")?;
    ensure!(
        last.trim().parse::<f64>()? < resumed,
        "two writers: {last} and {resumed}"
    );
    old.power_off()
}
