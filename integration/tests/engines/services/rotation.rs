//! Rotating the data of secrets and configs without renaming them.

use anyhow::{Result, ensure};
use integration::client::Output;
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::wait;

use crate::services::files::has;
use crate::services::{SETTLE_TIMEOUT, create, runs, swarm, update};

/// A value that must not appear on any disk.
const SECRET: &str = "rotated-0815-4711";
const TASKS: &str = "ps -q -f name=web.";

/// Copies its files into memory at its start and at each HUP.
const WEB: &str = "--name web --replicas 3 --read-only --user 1000 --update-parallelism 0 --rollback-parallelism 0 \
    --secret source=key,uid=1000,mode=0400 --config conf busybox sh -c \
    'load() { cat /run/secrets/key /conf > /dev/shm/read; }; trap load HUP; load; while :; do sleep 600 & wait; done'";

pub(crate) fn both_ways(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    cluster.run_with("secret create key -", b"one")?.ok()?;
    cluster.run_with("config create conf -", b"+a")?.ok()?;
    create(&cluster, WEB)?;
    create(
        &cluster,
        "--name job --mode replicated-job --secret key busybox true",
    )?;
    runs(&cluster, "job", "0/1 (1/1 completed)")?;
    let job = cluster.ok("service ps -q job")?;
    all_have_read(&cluster, "one+a")?;
    by_update(&cluster)?;
    by_signal(&cluster)?;
    during_updates(&cluster)?;
    bad_data(&cluster)?;
    for host in lab.hosts() {
        ensure!(!has(host.dir(), SECRET)?, "{} has it", host.name());
    }
    cluster.assert_output("service ps -q job", &job)?;
    cluster.ok("service rm job web")?;
    cluster.assert_output("secret rm key", "key")
}

fn by_update(cluster: &Cluster) -> Result<()> {
    rotate(cluster, "secret rotate key", "two")?.ok()?;
    all_have_read(cluster, "two+a")?;
    let again = rotate(cluster, "secret rotate key", "two")?.ok()?;
    ensure!(again.contains("already"), "{again}");
    cluster.assert_output("secret ls --format {{.Name}}", "key")?;
    settled(cluster, "completed")?;
    cluster.ok("service rollback -d web")?;
    all_have_read(cluster, "one+a")?;
    cluster.assert_error("secret rm key", "job, web")?;
    settled(cluster, "rollback_completed")?;
    update(cluster, "--label-add still=changes web").map(drop)
}

fn by_signal(cluster: &Cluster) -> Result<()> {
    let before = cluster.ok(TASKS)?;
    let error_text = rotate(cluster, "config rotate -s HUP conf", "+x")?.error_text()?;
    ensure!(
        error_text.contains("only files in /run/secrets"),
        "{error_text}"
    );
    rotate(cluster, "secret rotate --signal HUP key", SECRET)?.ok()?;
    all_have_read(cluster, &format!("{SECRET}+a"))?;
    cluster.assert_output(TASKS, &before)?;
    // Later tasks have it too.
    rotate(cluster, "config rotate conf", "+b")?.ok()?;
    all_have_read(cluster, &format!("{SECRET}+b"))
}

/// Tasks stop between the choice of a task and its signal.
fn during_updates(cluster: &Cluster) -> Result<()> {
    let mut data = String::new();
    for round in 0..4 {
        cluster.ok("service update -d --no-resolve-image --force --stop-grace-period 0s web")?;
        data = format!("round-{round}");
        rotate(cluster, "secret rotate --signal HUP key", &data)?.ok()?;
    }
    all_have_read(cluster, &format!("{data}+b"))
}

/// The tasks exit when they read bad data. Only one of them may get it.
fn bad_data(cluster: &Cluster) -> Result<()> {
    cluster.run_with("secret create strict -", b"good")?.ok()?;
    create(
        cluster,
        "--name strict --replicas 3 --restart-delay 1s --secret strict busybox sh -c \
         'load() { grep -q good /run/secrets/strict || exit 7; }; trap load HUP; load; while :; do sleep 600 & wait; done'",
    )?;
    runs(cluster, "strict", "3/3")?;
    let before = cluster.ok("ps -q -f name=strict.")?;
    for _ in 0..3 {
        let refused = rotate(cluster, "secret rotate --signal HUP strict", "bad")?.error_text()?;
        ensure!(
            refused.contains("has failed with the new data"),
            "{refused}"
        );
    }
    let after = cluster.ok("ps -q -f name=strict.")?;
    ensure!(
        after.lines().filter(|it| before.contains(it)).count() == 2,
        "{before}, then {after}"
    );
    rotate(cluster, "secret rotate --signal HUP strict", "good again")?.ok()?;
    runs(cluster, "strict", "3/3")?;
    cluster.ok("service rm strict").map(drop)
}

fn settled(cluster: &Cluster, state: &str) -> Result<()> {
    cluster.wait_for_output(
        "service inspect -f {{.UpdateStatus.State}} web",
        state,
        SETTLE_TIMEOUT,
    )
}

fn rotate(cluster: &Cluster, command: &str, data: &str) -> Result<Output> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), data)?;
    cluster.flotilla(&format!("{command} {}", file.path().display()))
}

fn all_have_read(cluster: &Cluster, data: &str) -> Result<()> {
    wait::until_true(&format!("all tasks to read {data}"), SETTLE_TIMEOUT, || {
        let tasks = cluster.ok(TASKS)?;
        for task in tasks.lines() {
            cluster.assert_output(&format!("exec {task} cat /dev/shm/read"), data)?;
        }
        Ok(tasks.lines().count() == 3)
    })
}
