//! Measures standby copies and backups on real engines. Arguments select parts; the default is all.

use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use flotilla_model::admin_api::VolumeStatus;
use integration::bench::{self, Part, Table, time};
use integration::cluster::Cluster;
use integration::lab::{Host, Lab};
use integration::protection::{
    self, Databases, TIMEOUT, keeper_pid, postgres_image, status, use_xfs,
};
use integration::s3::S3;
use integration::{agents, harness, wait};

/// Timeout for work on gigabytes.
const LONG: Duration = Duration::from_mins(20);

const PARTS: [(&str, Part); 6] = [
    ("power", power_cuts),
    ("ext4", |table, lab, cluster| {
        pgbench(table, lab, cluster, "the lab's file system")
    }),
    ("xfs", xfs),
    ("reflinks", reflinks),
    ("unchanged", unchanged),
    ("backup", backup),
];

fn main() -> ExitCode {
    bench::in_parts(&PARTS, |_, _| Ok(()))
}

fn power_cuts(table: &mut Table, lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let databases = Databases::start(lab, cluster, "10s")?;
    let mut downtime = 0.0_f64;
    let mut loss = 0.0_f64;
    for seconds in [7, 3, 0] {
        let failover = databases.cut_power(Duration::from_secs(seconds))?;
        downtime = downtime.max(failover.downtime);
        loss = loss.max(failover.loss);
    }
    table.part(
        "the worst of three power cuts, with replica=10s",
        ["", "", "seconds"],
    );
    table.at_most("until the container runs again", "", "", downtime, 15.0);
    table.at_most("writes lost", "", "", loss, 20.0);
    Ok(())
}

fn xfs(table: &mut Table, lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    use_xfs(lab.host(0), cluster, 12)?;
    pgbench(table, lab, cluster, "XFS")?;
    lab.host(0).power_off()
}

/// The file is too large to be read within the budget, so it is cloned.
fn reflinks(table: &mut Table, lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    use_xfs(lab.host(0), cluster, 12)?;
    cluster.ok("volume create host1/data")?;
    let script = "head -c 1048576 /dev/urandom >/tmp/seed; for n in $(seq 6144); do cat /tmp/seed; done >/v/file; \
                  touch /tmp/full; while sleep 0.01; do \
                  dd if=/dev/urandom of=/v/file bs=8k count=1 seek=$((RANDOM * 24)) conv=notrunc 2>/dev/null; done";
    cluster.ok(&format!(
        "run -d --name busy -v data:/v busybox sh -c '{script}'"
    ))?;
    cluster.wait_for_output("exec busy ls /tmp/full", "/tmp/full", LONG)?;
    cluster
        .flotilla("volume protect data --replica 10s")?
        .ok()?;
    let mut last = None;
    let mut pause = 0.0_f64;
    for _ in 0..5 {
        let status = until_copied(cluster, "data", |it| it.pause_seconds != last)?;
        ensure!(status.problems.is_empty(), "{status:?}");
        last = status.pause_seconds;
        pause = pause.max(last.unwrap_or_default());
    }
    table.part(
        "five rounds over a busy file of 6 GiB on XFS",
        ["", "", "seconds"],
    );
    table.at_most("longest pause", "", "", pause, 1.0);
    lab.host(0).power_off()
}

/// `SECONDS_EACH` is the duration of each of the three runs: without, with and again without a copy. A round's pause is
/// reported only when its transfer has ended, so a run needs several rounds.
fn pgbench(table: &mut Table, lab: &Lab, cluster: &Cluster, file_system: &str) -> Result<()> {
    let seconds = harness::number("SECONDS_EACH", 120)?;
    let docker = cluster.docker().clone().timeout(LONG);
    lab.each(postgres_image)?;
    cluster.ok("volume create host1/pg")?;
    cluster.ok("run -d --name db -v pg:/var/lib/postgresql/data postgres:15")?;
    cluster.wait_for_output("exec db psql -Atc 'select 1'", "1", TIMEOUT)?;
    docker
        .run(&["exec", "db", "pgbench", "-qi", "-s", "70"])?
        .ok()?;
    let rate = || -> Result<f64> {
        cluster.ok("exec db psql -c checkpoint")?;
        let output = docker
            .run(&[
                "exec",
                "db",
                "pgbench",
                "-n",
                "-c4",
                &format!("-T{seconds}"),
            ])?
            .ok()?;
        let rate = output
            .split("tps = ")
            .nth(1)
            .and_then(|it| it.split(' ').next());
        Ok(rate.context("no rate")?.parse()?)
    };
    let before = rate()?;
    cluster.flotilla("volume protect pg --replica 1m")?.ok()?;
    until_copied(cluster, "pg", |_| true)?;
    let mut pause = 0.0_f64;
    let mut age = 0.0_f64;
    let protected = thread::scope(|scope| {
        let run = scope.spawn(rate);
        while !run.is_finished() {
            thread::sleep(Duration::from_secs(2));
            let status = status(&cluster.manager.unix(), "pg")?;
            ensure!(status.problems.is_empty(), "{status:?}");
            pause = pause.max(status.pause_seconds.unwrap_or_default());
            age = age.max(status.copy_age_seconds.unwrap_or_default());
        }
        run.join().ok().context("a thread panicked")?
    })?;
    cluster.flotilla("volume protect pg --replica off")?.ok()?;
    lab.each(agents::wait_until_removed)?;
    let plain = f64::midpoint(before, rate()?);
    table.part(
        &format!("pgbench with 1 GiB on {file_system}"),
        ["replica=1m", "unprotected", "result"],
    );
    let [one, other] = [protected, plain].map(|it| format!("{it:.0}"));
    table.at_least(
        "transactions a second",
        &one,
        &other,
        protected / plain,
        0.9,
    );
    table.row("longest pause", &time(pause), "", "");
    table.row("greatest age of the copy", &time(age), "", "");
    Ok(())
}

/// `GIBIBYTES` is the size of the volume.
fn unchanged(table: &mut Table, lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let size = harness::number("GIBIBYTES", 10)?;
    cluster.ok("volume create host1/data")?;
    let fill = format!(
        "head -c 1048576 /dev/urandom >/tmp/seed; for n in $(seq {}); do cat /tmp/seed >/v/$n; done; touch /tmp/full; sleep 9999",
        size * 1024
    );
    cluster.ok(&format!(
        "run -d --name idle -v data:/v busybox sh -c '{fill}'"
    ))?;
    cluster.wait_for_output("exec idle ls /tmp/full", "/tmp/full", LONG)?;
    cluster
        .flotilla("volume protect data --replica 10s")?
        .ok()?;
    let first = until_copied(cluster, "data", |it| it.sent_bytes.is_some())?;
    let next = until_copied(cluster, "data", |it| it.sent_bytes != first.sent_bytes)?;
    let standby = lab.host_named(next.standby.as_deref().context("no standby")?)?;
    table.part(
        &format!("a round over {size} GiB without changes"),
        ["", "", "result"],
    );
    table.at_most(
        "seconds paused",
        "",
        "",
        next.pause_seconds.context("no round")?,
        0.0,
    );
    table.at_most(
        "KiB sent",
        "",
        "",
        next.sent_bytes.context("no round")? as f64 / 1024.0,
        1024.0,
    );
    table.at_most(
        "peak MB of the sender",
        "",
        "",
        peak_megabytes(lab.host(0))?,
        150.0,
    );
    table.at_most(
        "peak MB of the receiver",
        "",
        "",
        peak_megabytes(standby)?,
        150.0,
    );
    Ok(())
}

/// `GIBIBYTES` is the size of the volume. The first backup includes a trial restore and a prune.
fn backup(table: &mut Table, lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let size = harness::number("GIBIBYTES", 4)?;
    let server = S3::start(lab)?;
    let host = lab.host(0);
    let docker = cluster.docker().clone().timeout(LONG);
    server.connect(&cluster.manager.unix())?;
    cluster.ok("volume create host1/data")?;
    let fill = format!("dd if=/dev/urandom of=/v/file bs=1M count={}", size * 1024);
    docker
        .run(&["run", "--rm", "-v", "data:/v", "busybox", "sh", "-c", &fill])?
        .ok()?;
    cluster.flotilla("volume protect data --backup 1h")?.ok()?;
    let keeper = wait::until("the keeper", TIMEOUT, || keeper_pid(host).map(Some))?;
    let mut peak = 0.0_f64;
    wait::until_true("a trial restore", LONG, || {
        peak = peak.max(peak_of(host, &format!("$(pgrep -P {keeper})"))?);
        Ok(status(&cluster.manager.unix(), "data")?
            .last_verified
            .is_some())
    })?;
    ensure!(peak > 0.0, "no worker was seen");
    table.part(
        &format!("a backup of {size} GiB of random data"),
        ["worker", "keeper", "sum"],
    );
    let own = peak_megabytes(host)?;
    table.at_most(
        "peak MB",
        &format!("{peak:.0}"),
        &format!("{own:.0}"),
        peak + own,
        150.0,
    );
    Ok(())
}

fn until_copied(
    cluster: &Cluster,
    volume: &str,
    condition: impl Fn(&VolumeStatus) -> bool,
) -> Result<VolumeStatus> {
    wait::until("a copy", LONG, || {
        let status = protection::status(&cluster.manager.unix(), volume)?;
        ensure!(
            status.copy_age_seconds.is_some() && condition(&status),
            "{status:?}"
        );
        Ok(Some(status))
    })
}

fn peak_megabytes(host: &Host) -> Result<f64> {
    peak_of(host, &keeper_pid(host)?.to_string())
}

/// Returns the greatest peak memory of these processes, or zero if they have ended.
fn peak_of(host: &Host, pids: &str) -> Result<f64> {
    let peaks = host.shell(&format!(
        "for pid in {pids}; do awk '/VmHWM/ {{print $2}}' /proc/$pid/status; done; true"
    ))?;
    let kibibytes = peaks.lines().filter_map(|it| it.parse().ok());
    Ok(kibibytes.fold(0.0, f64::max) * 1024.0 / 1e6)
}
