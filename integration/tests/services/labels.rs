//! What swarm mode has no option for: more of `HostConfig`, and schedules.

use anyhow::{Result, ensure};
use integration::lab::Lab;
use integration::pool::Pool;
use integration::wait;

use crate::{SETTLED, container_of, create, runs, says_why, swarm};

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
    pool.refuses(
        &format!("service create -d --no-resolve-image {other}"),
        "sets Devices, which",
    )?;
    pool.refuses("service update -d --args sh own", "sets Devices, which")?;
    pool.ok("service scale -d own=3")?;
    runs(&pool, "own", "3/3")?;
    let host = lab.host(1).name();
    pool.ok(&format!(
        "node update --label-add com.flotilla.resource.gpu=1 {host}"
    ))?;
    create(&pool, &service("train", GPUS))?;
    says_why(&pool, "train", "lacks gpu (need 2, 1 free of 1)")
}

pub(crate) fn schedules(lab: &Lab) -> Result<()> {
    let pool = swarm(lab)?;
    let often = "--label 'com.flotilla.schedule=* * * * * Europe/Berlin' busybox true";
    let rarely = "--label 'com.flotilla.schedule=0 0 29 2 *' busybox true";
    pool.refuses(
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
    pool.says("service ps -q leap", "")?;
    let said = pool.ok("service update --force leap")?;
    ensure!(said.contains("job complete"), "{said}");
    completes(&pool, "leap", 3)
}

fn completes(pool: &Pool, job: &str, tasks: usize) -> Result<()> {
    let line = format!("service ps --format {{{{.CurrentState}}}} {job}");
    wait::until_true(&format!("{tasks} tasks of {job}"), SETTLED * 4, || {
        Ok(pool.ok(&line)?.matches("Complete").count() >= tasks)
    })
}
