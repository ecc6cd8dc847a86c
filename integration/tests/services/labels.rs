//! Labels for features that swarm mode lacks: additional `HostConfig` fields, and schedules.

use anyhow::{Result, ensure};
use integration::lab::Lab;
use integration::pool::Pool;
use integration::wait;

use crate::{SETTLE_TIMEOUT, container_of, create, runs, swarm, wait_for_task_error};

const DEVICE: &str = r#"{"ShmSize":1048576,"Devices":[{"PathOnHost":"/dev/zero","PathInContainer":"/dev/own","CgroupPermissions":"r"}]}"#;
const GPUS: &str = r#"{"DeviceRequests":[{"Count":2,"Capabilities":[["gpu"]]}]}"#;

pub(crate) fn host_options(lab: &Lab) -> Result<()> {
    let pool = swarm(lab)?;
    let service = |name: &str, options: &str| {
        format!("--name {name} --label 'com.flotilla.hostconfig={options}' busybox sleep 600")
    };
    create(&pool, &service("own", DEVICE))?;
    runs(&pool, "own", "1/1")?;
    let task = container_of(&pool, "own")?;
    pool.ok(&format!(
        "exec {task} sh -c 'test -c /dev/own && grep /dev/shm.*size=1024k /proc/mounts'"
    ))?;
    pool.flotilla("settings service-hostconfig=resources")?
        .ok()?;
    let other = service("other", DEVICE);
    pool.assert_error(
        &format!("service create -d --no-resolve-image {other}"),
        "sets Devices, which",
    )?;
    pool.assert_error("service update -d --args sh own", "sets Devices, which")?;
    pool.ok("service scale -d own=3")?;
    runs(&pool, "own", "3/3")?;
    let host = lab.host(1).name();
    pool.ok(&format!(
        "node update --label-add com.flotilla.resource.gpu=1 {host}"
    ))?;
    create(&pool, &service("train", GPUS))?;
    wait_for_task_error(&pool, "train", "lacks gpu (need 2, 1 free of 1)")
}

pub(crate) fn schedules(lab: &Lab) -> Result<()> {
    let pool = swarm(lab)?;
    let often = "--label 'com.flotilla.schedule=* * * * * Europe/Berlin' busybox true";
    let rarely = "--label 'com.flotilla.schedule=0 0 29 2 *' busybox true";
    pool.assert_error(
        &format!("service create -d --no-resolve-image {often}"),
        "is for jobs",
    )?;
    create(&pool, &format!("--name leap --mode global-job {rarely}"))?;
    pool.ok("service update -d --env-add A=1 leap")?;
    create(&pool, &format!("--name each --mode global-job {often}"))?;
    create(
        &pool,
        &format!("--name some --mode replicated-job --replicas 2 --max-concurrent 1 {often}"),
    )?;
    // Two runs of each.
    completes(&pool, "each", 6)?;
    completes(&pool, "some", 4)?;
    pool.assert_output("service ps -q leap", "")?;
    let output = pool.ok("service update --force leap")?;
    ensure!(output.contains("job complete"), "{output}");
    completes(&pool, "leap", 3)
}

fn completes(pool: &Pool, job: &str, tasks: usize) -> Result<()> {
    let line = format!("service ps --format {{{{.CurrentState}}}} {job}");
    wait::until_true(
        &format!("{tasks} tasks of {job}"),
        SETTLE_TIMEOUT * 4,
        || Ok(pool.ok(&line)?.matches("Complete").count() >= tasks),
    )
}
