//! Upgrades of a cluster's only manager.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::flotilla::Flotilla;
use integration::lab::Lab;
use integration::managers::SETTLE_TIMEOUT;
use integration::protection::{TIMEOUT, status, wait_for, wait_for_copy};
use integration::{releases, wait};

use super::{ALL, SLEEP};

/// The containers, networks and volumes of a manager with a log in format 1 are managed as before.
pub(super) fn from_format_1(lab: &Lab) -> Result<()> {
    let engines = lab.endpoints();
    let mut manager = Flotilla::prepared(&engines, &[])?;
    manager.use_program(Some(releases::program(releases::V0_1_0)?));
    manager.start_again()?;
    let mut cluster = Cluster::behind(manager, engines.len())?;
    let [first, second, third] = ALL.map(|index| lab.host(index).name());
    cluster.ok("network create front")?;
    for (name, node, options) in [
        ("db", first, "--network front -v data:/data -p 80 -m 32m"),
        ("drained", second, "--restart always"),
        ("movable", third, "--restart always"),
    ] {
        cluster.ok(&format!(
            "run -d --name {name} -e constraint:node==~{node} {options} {SLEEP}"
        ))?;
    }
    cluster.ok("exec db touch /data/kept")?;
    for line in [
        format!("node update {first} --label-add zone=a"),
        format!("node update {second} --availability drain"),
    ] {
        releases::run(releases::V0_1_0, cluster.docker(), &line)?.ok()?;
    }
    let inspect = "inspect -f '{{.Id}} {{.State.StartedAt}}' db drained";
    let before = cluster.ok(inspect)?;
    let port = cluster.ok("port db")?;
    let port = port.lines().next().and_then(|line| line.rsplit(':').next());

    cluster.manager.kill()?;
    cluster.manager.use_program(None);
    cluster.manager.start_again()?;
    cluster.wait_until_ready(engines.len())?;

    cluster.assert_error("create --name db busybox", "already in use")?;
    cluster.ok("run --rm -e constraint:zone==a --network front -v data:/data busybox sh -c 'ping -c 1 db && ls /data/kept'")?;
    // What the old release stored is enough to reschedule a container.
    cluster.flotilla(&format!("node drain {third}"))?.ok()?;
    wait::until_true("movable to be rescheduled", SETTLE_TIMEOUT, || {
        Ok(cluster.node_of("movable")? == first)
    })?;
    cluster.assert_output(inspect, &before)?;
    cluster.ok("update --restart always drained")?;
    wait::until_true("drained to be rescheduled", SETTLE_TIMEOUT, || {
        Ok(cluster.node_of("drained")? == first)
    })?;
    cluster.ok("restart db")?;
    let kept = cluster.ok("port db")?;
    ensure!(
        port.is_some_and(|port| kept.contains(port)),
        "{port:?} became {kept}"
    );
    cluster.ok("rm -f db drained movable")?;
    cluster.ok("volume rm data")?;
    cluster.ok("network rm front").map(drop)
}

/// The keepers are replaced beside a writer. The standby copy has a damaged block that the old release did not notice.
pub(super) fn protected_volume(lab: &Lab) -> Result<()> {
    let engines = lab.endpoints();
    let mut manager = Flotilla::prepared(&engines, &[])?;
    manager.use_program(Some(releases::program(releases::V0_3_0)?));
    manager.start_again()?;
    let mut cluster = Cluster::behind(manager, engines.len())?;
    let endpoint = cluster.manager.unix();
    let password = cluster.manager.data().with_file_name("password");
    std::fs::write(&password, "secret")?;
    let line = format!(
        "volume repository host3:/srv/backups --password-file {}",
        password.display()
    );
    releases::run(releases::V0_3_0, cluster.docker(), &line)?.ok()?;
    cluster.ok("volume create --label com.flotilla.replica=2s --label com.flotilla.failover=auto host1/data")?;
    cluster.ok(&format!(
        "run -d --name db --restart always -v data:/v {SLEEP}"
    ))?;
    let sum = cluster.ok("exec db sh -c 'seq 100000 >/v/file; md5sum /v/file'")?;
    let standby = wait_for_copy(&endpoint, "data")?
        .standby
        .unwrap_or_default();
    releases::run(releases::V0_3_0, cluster.docker(), "volume backup data")?.ok()?;
    let verified = status(&endpoint, "data")?.last_verified;
    let inspect = "inspect -f '{{.Id}} {{.State.StartedAt}}' db";
    let before = cluster.ok(inspect)?;

    cluster.manager.kill()?;
    let standby = lab.host_named(&standby)?;
    let copy = "/var/lib/docker/volumes/flotilla-keeper-*/_data/copies/data/tree/file";
    standby.shell(&format!("echo damage | dd of=$(echo {copy}) conv=notrunc"))?;
    cluster.manager.use_program(None);
    cluster.manager.start_again()?;
    cluster.wait_until_ready(engines.len())?;
    wait::until_true("the repair", TIMEOUT, || {
        Ok(standby.shell(&format!("md5sum {copy}"))?.get(..32) == sum.get(..32))
    })?;
    wait_for_copy(&endpoint, "data")?;
    cluster.assert_output(inspect, &before)?;

    cluster
        .flotilla("volume restore data --to restored")?
        .ok()?;
    cluster.assert_output("run --rm -v restored:/v busybox md5sum /v/file", &sum)?;
    cluster.flotilla("volume backup data")?.ok()?;
    wait_for(&endpoint, "data", "a new trial restore", |it| {
        it.last_verified > verified
    })?;
    lab.host(0).power_off()?;
    cluster.wait_for_output("exec db md5sum /v/file", &sum, TIMEOUT)
}
