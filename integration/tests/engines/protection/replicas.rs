//! Standby copies, fencing and failover.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::client::Docker;
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::lab::{Host, HostSpec, Lab, Spec};
use integration::protection::{Databases, TIMEOUT, now, status, use_xfs, wait_for, wait_for_copy};
use integration::{agents, harness, wait};

use crate::protection::{
    DESCRIBE, FILL, contains, has_attribute, in_volume, is_refused, set_attribute,
};

/// Appends the host's uptime, which all hosts of a lab share, to a file and to the log.
const WRITER: &str = "run -d --name writer --restart unless-stopped -v data:/v busybox \
                      sh -c 'while sleep 0.1; do cut -d \" \" -f 1 /proc/uptime | tee -a /v/times; done'";
/// Longer than a lease.
const OUTAGE_SECONDS: f64 = 12.0;

pub(crate) fn power_cuts(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let databases = Databases::start(lab, cluster, "2s")?;
    for number in 1..=harness::number("POWER_CUTS", 2)? {
        let delay = Duration::from_secs_f64(now().fract() * 1000.0 % 2.0);
        let failover = databases.cut_power(delay);
        let failover = failover.with_context(|| format!("power cut {number}, after {delay:?}"))?;
        println!("power cut {number}: {failover:.1?}");
    }
    Ok(())
}

pub(crate) fn partition(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let (old, new) = start_writer(lab, cluster, "auto")?;
    cluster.manager.kill()?;
    keeps_writing(old)?;
    cluster.manager.start_again()?;
    wait_for_copy(&cluster.manager.unix(), "data")?;
    new.cut()?;
    keeps_writing(old)?;
    new.heal()?;
    let standby = wait_for_copy(&cluster.manager.unix(), "data")?.standby;
    let new = lab.host_named(&standby.context("no standby")?)?;

    old.cut()?;
    let first = wait::until("the new writer", TIMEOUT, || {
        Ok(times(new)?.first().copied())
    })?;
    let stopped = times(old)?;
    ensure!(
        stopped.last() < Some(&first),
        "two writers: {stopped:?} and {first}"
    );
    old.heal()?;
    let running = || old.ps(&["-q", "-f", "volume=data"]);
    wait::until_true("the former writer to end", TIMEOUT, || {
        Ok(running()?.is_empty())
    })?;
    let last = old.shell("tail -n 1 /var/lib/docker/volumes/data/_data/times")?;
    ensure!(
        last.trim().parse::<f64>()? < first,
        "the former writer resumed"
    );
    ensure!(
        wait_for_copy(&cluster.manager.unix(), "data")?
            .node
            .as_deref()
            == Some(new.name())
    );
    let kept = in_volume(cluster, "data", "cat times")?;
    contains(&kept, &format!("{first:.2}"))?;
    contains(&kept, &format!("{:.2}", stopped[0]))
}

/// The engine thaws a fenced container in order to kill it, and only then ends the processes other than the first.
pub(crate) fn killed_writer(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let host = lab.host(0);
    cluster.ok("volume create --label com.flotilla.replica=1s --label com.flotilla.failover=auto host1/data")?;
    let script = "echo on $HOSTNAME; for n in $(seq 10); do while sleep 2; do echo $n >>/v/file; done & done; wait";
    let id = cluster.ok(&format!(
        "run -d --restart always -v data:/v busybox sh -c '{script}'"
    ))?;
    wait_for_copy(&cluster.manager.unix(), "data")?;
    host.cut()?;
    wait_for(&cluster.manager.unix(), "data", "the failover", |it| {
        it.node.as_deref() != Some(host.name())
    })?;
    let size = || host.shell("stat -c %s /var/lib/docker/volumes/data/_data/file");
    let before = size()?;
    // This holds the engine's moment open for as long as the keeper takes to freeze the container again.
    host.shell(&format!(
        "find /sys/fs/cgroup -path '*{id}/freezer.state' -exec sh -c 'echo THAWED >$0' {{}} ';' \
         -o -path '*{id}*/cgroup.freeze' -exec sh -c 'echo 0 >$0' {{}} ';'"
    ))?;
    host.heal()?;
    wait::until_true("the former writer to end", TIMEOUT, || {
        Ok(host.ps(&["-q", "-f", "volume=data"])?.is_empty())
    })?;
    ensure!(size()? == before, "the former writer resumed");
    // Its log is still there.
    let kept = "ps -aq --filter label=com.flotilla.superseded";
    let kept = wait::until("the former writer to be kept", TIMEOUT, || {
        Ok(Some(cluster.ok(kept)?).filter(|it| !it.is_empty()))
    })?;
    contains(&cluster.ok(&format!("logs {kept}"))?, &id[..12])?;
    // The writes that the failover has lost can be read, but not changed.
    let old = "run --rm -v host1/data:/old busybox";
    ensure!(cluster.ok(&format!("{old} stat -c %s /old/file"))? == before.trim());
    let refused = cluster.ok(&format!("{old} sh -c 'rm /old/file 2>&1 || true'"))?;
    contains(&refused, "Read-only")?;
    ensure!(size()? == before, "the old data has changed");
    Ok(())
}

pub(crate) fn promotion(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let (old, new) = start_writer(lab, cluster, "wait")?;
    let manager = cluster.manager.unix();
    is_refused(cluster, "volume promote data", "volume move")?;
    contains(&cluster.flotilla("volume ls")?.ok()?, new.name())?;
    contains(
        &cluster
            .flotilla(&format!("plan --lose {}", old.name()))?
            .stdout,
        "data",
    )?;
    let metrics = cluster.call("GET", "/metrics", b"")?;
    contains(
        &metrics.text(),
        "flotilla_volume_copy_age_seconds{volume=\"data\"",
    )?;

    // The writer depends on no other host.
    cluster.manager.kill()?;
    new.cut()?;
    keeps_writing(old)?;
    new.heal()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    let standby = wait_for_copy(&manager, "data")?.standby;
    let new = lab.host_named(&standby.context("no standby")?)?;

    old.power_off()?;
    wait_for(&manager, "data", "the advice", |it| {
        it.copy_age_seconds > Some(OUTAGE_SECONDS)
            && it.problems.concat().contains("volume promote data")
    })?;
    contains(
        &cluster.flotilla("volume promote data --dry-run")?.ok()?,
        "writes are lost",
    )?;
    let confirmation = format!("node confirm-lost {}", old.name());
    is_refused(cluster, "volume promote data", &confirmation)?;
    cluster.flotilla(&confirmation)?.ok()?;
    ensure!(status(&manager, "data")?.node.as_deref() == Some(old.name()));
    contains(&cluster.flotilla("volume promote data")?.ok()?, "promoted")?;
    let place = "inspect -f {{.Node.Name}}:{{.State.Status}} writer";
    cluster.wait_for_output(place, &format!("{}:running", new.name()), TIMEOUT)?;

    // The former data is neither used nor deleted.
    cluster.ok("exec writer touch /v/promoted")?;
    old.power_on()?;
    cluster.wait_until_ready(3)?;
    wait_for_copy(&manager, "data")?;
    cluster.assert_output("exec writer ls /v", "promoted\ntimes")?;
    ensure!(old.shell("ls /var/lib/docker/volumes/data/_data")? == "times\n");
    Ok(())
}

pub(crate) fn data_directory(_: &Lab, cluster: &mut Cluster) -> Result<()> {
    let file = "services: {app: {image: busybox, command: [sleep, '1000'], stop_signal: KILL, restart: always, \
                working_dir: /v, volumes: ['./data:/v']}}";
    let project = Project::new(cluster, "shop", file)?;
    project.ok("up -d")?;
    project.ok(&format!("exec app sh -c '{FILL}'"))?;
    let path = project.dir().join("data");
    cluster
        .flotilla(&format!("volume protect {} --replica 1h", path.display()))?
        .ok()?;
    let volume = cluster.ok("volume ls -q")?;
    let copied = wait_for(&cluster.manager.unix(), &volume, "a copy", |it| {
        it.copy_age_seconds.is_some()
    })?;
    let standby = copied.standby.context("no standby")?;
    let expected = project.ok(&format!("exec app sh -c 'echo late >late; {DESCRIBE}'"))?;
    cluster
        .flotilla(&format!("volume move {volume} {standby}"))?
        .ok()?;
    ensure!(project.node()? == standby);
    // Only an installed copy has holes: a move without one fills them.
    let blocks: u64 = project.ok("exec app stat -c %b sparse")?.parse()?;
    ensure!(blocks < 10_000, "a sparse file has {blocks} blocks");
    ensure!(project.ok(&format!("exec app sh -c '{DESCRIBE}'"))? == expected);
    Ok(())
}

pub(crate) fn lost_volume(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let host = lab.host(0);
    let manager = cluster.manager.unix();
    cluster.ok("volume create --label com.flotilla.replica=1s host1/data")?;
    let expected = in_volume(cluster, "data", &format!("{FILL}; {DESCRIBE}"))?;
    set_attribute(host, "data")?;
    let standby = wait_for_copy(&manager, "data")?
        .standby
        .context("no standby")?;
    host.shell("cd /var/lib/docker/volumes && mkdir -p new/_data && mv data lost && mv new data")?;
    wait_for(&manager, "data", "the advice", |it| {
        it.problems.concat().contains("was created again")
    })?;
    cluster.flotilla("volume promote data")?.ok()?;
    ensure!(in_volume(cluster, "data", DESCRIBE)? == expected);
    has_attribute(lab.host_named(&standby)?, "data")?;
    wait_for_copy(&manager, "data").map(drop)
}

/// The writer takes five seconds to stop, during which its keeper is no longer wanted.
pub(crate) fn leaving_keeper(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let host = lab.host(0);
    let script = "trap \"touch /v/stopping\" TERM; rm -f /v/stopping; while sleep 0.01; do echo x >>/v/file; done";
    cluster.ok("volume create host1/data")?;
    cluster.ok(&format!(
        "run -d --name writer --stop-timeout 5 -v data:/v busybox sh -c '{script}'"
    ))?;
    let state = || {
        host.docker(&[
            "inspect",
            "-f",
            "{{.State.Status}} {{.State.StartedAt}}",
            "writer",
        ])
    };
    for (end, expected) in [
        ("volume protect data --replica off", "running"),
        ("node rm --force host1", "exited"),
    ] {
        let before = state()?;
        cluster
            .flotilla(
                "volume protect data --replica 10s --consistency stop --failover wait,fence=false",
            )?
            .ok()?;
        wait::until("the stop", TIMEOUT, || {
            host.shell("rm /var/lib/docker/volumes/data/_data/stopping")
                .map(Some)
        })?;
        cluster.flotilla(end)?.ok()?;
        wait::until_true("the writer's new state", TIMEOUT, || {
            state().map(|it| it != before && it.starts_with(expected))
        })?;
        agents::wait_until_removed(host)?;
        contains(&state()?, expected)?;
    }
    Ok(())
}

/// Files are compared for a pause, and cloned for a stop.
pub(crate) fn reflinks(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let host = lab.host(0);
    let manager = cluster.manager.unix();
    use_xfs(host, cluster, 1)?;
    cluster.ok("volume create --label com.flotilla.replica=1s host1/data")?;
    in_volume(cluster, "data", FILL)?;
    for consistency in ["stop", "pause", "stop", "pause"] {
        cluster
            .flotilla(&format!("volume protect data --consistency {consistency}"))?
            .ok()?;
        wait_for_copy(&manager, "data")?;
        in_volume(
            cluster,
            "data",
            "dd if=/dev/urandom of=hard bs=1k count=70 seek=$((RANDOM % 900)) conv=notrunc",
        )?;
        wait_for_copy(&manager, "data")?;
    }
    let expected = in_volume(cluster, "data", DESCRIBE)?;
    let standby = status(&manager, "data")?.standby.context("no standby")?;
    cluster
        .flotilla(&format!("volume move data {standby}"))?
        .ok()?;
    ensure!(in_volume(cluster, "data", DESCRIBE)? == expected);
    host.power_off()
}

pub(crate) fn user_namespaces() -> Result<()> {
    let lab = Lab::start(&Spec::hosts(1).and(HostSpec::default().user_namespaces()))?;
    let cluster = Cluster::over(&lab)?;
    for (from, to) in [("host1", "host2"), ("host2", "host1")] {
        let volume = format!("from-{from}");
        cluster.ok(&format!(
            "volume create --label com.flotilla.replica=1s {from}/{volume}"
        ))?;
        let expected = in_volume(&cluster, &volume, &format!("{FILL}; {DESCRIBE}"))?;
        wait_for_copy(&cluster.manager.unix(), &volume)?;
        cluster
            .flotilla(&format!("volume move {volume} {to}"))?
            .ok()?;
        let found = in_volume(&cluster, &volume, DESCRIBE)?;
        ensure!(
            found == expected,
            "{to} has\n{found}\ninstead of\n{expected}"
        );
    }
    drop(cluster);
    lab.end()
}

/// Starts a writer, protects its volume afterwards, and returns its host and its standby.
pub(super) fn start_writer<'a>(
    lab: &'a Lab,
    cluster: &Cluster,
    failover: &str,
) -> Result<(&'a Host, &'a Host)> {
    cluster.ok(WRITER)?;
    cluster
        .flotilla(&format!(
            "volume protect data --replica 2s --failover {failover}"
        ))?
        .ok()?;
    let copied = wait_for_copy(&cluster.manager.unix(), "data")?;
    let host = |name: Option<String>| lab.host_named(&name.context("no node")?);
    Ok((host(copied.node)?, host(copied.standby)?))
}

/// Returns the times at which a host's writer wrote.
pub(super) fn times(host: &Host) -> Result<Vec<f64>> {
    let log = Docker::new(&host.unix())?.run(&["logs", "writer"])?.ok()?;
    log.lines().map(|line| Ok(line.parse()?)).collect()
}

/// Fails unless the writer writes for longer than a lease lasts.
pub(super) fn keeps_writing(host: &Host) -> Result<()> {
    let start = *times(host)?.last().context("no writes")?;
    wait::until_true("further writes", TIMEOUT, || {
        Ok(times(host)?.last() > Some(&(start + OUTAGE_SECONDS)))
    })
}
