//! Rotating the data of secrets and configs without renaming them.

use anyhow::{Result, ensure};
use integration::client::Output;
use integration::lab::Lab;
use integration::pool::Pool;
use integration::wait;

use crate::files::has;
use crate::{SETTLE_TIMEOUT, create, runs, swarm, update};

/// A value that must not appear on any disk.
const SECRET: &str = "rotated-0815-4711";
const TASKS: &str = "ps -q -f name=web.";

/// Copies its files into memory at its start and at each HUP.
const WEB: &str = "--name web --replicas 3 --read-only --user 1000 --update-parallelism 0 --rollback-parallelism 0 \
    --secret source=key,uid=1000,mode=0400 --config conf busybox sh -c \
    'load() { cat /run/secrets/key /conf > /dev/shm/read; }; trap load HUP; load; while :; do sleep 600 & wait; done'";

pub(crate) fn both_ways(lab: &Lab) -> Result<()> {
    let pool = swarm(lab)?;
    pool.run_with("secret create key -", b"one")?.ok()?;
    pool.run_with("config create conf -", b"+a")?.ok()?;
    create(&pool, WEB)?;
    create(
        &pool,
        "--name job --mode replicated-job --secret key busybox true",
    )?;
    runs(&pool, "job", "0/1 (1/1 completed)")?;
    let job = pool.ok("service ps -q job")?;
    all_have_read(&pool, "one+a")?;
    by_update(&pool)?;
    by_signal(&pool)?;
    for host in lab.hosts() {
        ensure!(!has(host.dir(), SECRET)?, "{} has it", host.name());
    }
    pool.assert_output("service ps -q job", &job)?;
    pool.ok("service rm job web")?;
    pool.assert_output("secret rm key", "key")
}

fn by_update(pool: &Pool) -> Result<()> {
    rotate(pool, "secret rotate key", "two")?.ok()?;
    all_have_read(pool, "two+a")?;
    let again = rotate(pool, "secret rotate key", "two")?.ok()?;
    ensure!(again.contains("already"), "{again}");
    pool.assert_output("secret ls --format {{.Name}}", "key")?;
    settled(pool, "completed")?;
    pool.ok("service rollback -d web")?;
    all_have_read(pool, "one+a")?;
    pool.assert_error("secret rm key", "job, web")?;
    settled(pool, "rollback_completed")?;
    update(pool, "--label-add still=changes web").map(drop)
}

fn by_signal(pool: &Pool) -> Result<()> {
    let before = pool.ok(TASKS)?;
    let error_text = rotate(pool, "config rotate -s HUP conf", "+x")?.error_text()?;
    ensure!(
        error_text.contains("only files in /run/secrets"),
        "{error_text}"
    );
    rotate(pool, "secret rotate --signal HUP key", SECRET)?.ok()?;
    all_have_read(pool, &format!("{SECRET}+a"))?;
    pool.assert_output(TASKS, &before)?;
    // Later tasks have it too.
    rotate(pool, "config rotate conf", "+b")?.ok()?;
    all_have_read(pool, &format!("{SECRET}+b"))
}

fn settled(pool: &Pool, state: &str) -> Result<()> {
    pool.wait_for_output(
        "service inspect -f {{.UpdateStatus.State}} web",
        state,
        SETTLE_TIMEOUT,
    )
}

fn rotate(pool: &Pool, command: &str, data: &str) -> Result<Output> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), data)?;
    pool.flotilla(&format!("{command} {}", file.path().display()))
}

fn all_have_read(pool: &Pool, data: &str) -> Result<()> {
    wait::until_true(&format!("all tasks to read {data}"), SETTLE_TIMEOUT, || {
        let tasks = pool.ok(TASKS)?;
        for task in tasks.lines() {
            pool.assert_output(&format!("exec {task} cat /dev/shm/read"), data)?;
        }
        Ok(tasks.lines().count() == 3)
    })
}
