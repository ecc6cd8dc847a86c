//! Labels for features that swarm mode lacks: additional `HostConfig` fields, and schedules.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::wait;

use crate::services::{SETTLE_TIMEOUT, container_of, create, runs, swarm, wait_for_task_error};

const DEVICE: &str = r#"{"ShmSize":1048576,"Devices":[{"PathOnHost":"/dev/zero","PathInContainer":"/dev/own","CgroupPermissions":"r"}]}"#;
const GPUS: &str = r#"{"DeviceRequests":[{"Count":2,"Capabilities":[["gpu"]]}]}"#;

pub(crate) fn host_options(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let service = |name: &str, options: &str| {
        format!("--name {name} --label 'com.flotilla.hostconfig={options}' busybox sleep 600")
    };
    create(&cluster, &service("own", DEVICE))?;
    runs(&cluster, "own", "1/1")?;
    let task = container_of(&cluster, "own")?;
    cluster.ok(&format!(
        "exec {task} sh -c 'test -c /dev/own && grep /dev/shm.*size=1024k /proc/mounts'"
    ))?;
    cluster
        .flotilla("settings service-hostconfig=resources")?
        .ok()?;
    let other = service("other", DEVICE);
    cluster.assert_error(
        &format!("service create -d --no-resolve-image {other}"),
        "sets Devices, which",
    )?;
    cluster.assert_error("service update -d --args sh own", "sets Devices, which")?;
    cluster.ok("service scale -d own=3")?;
    runs(&cluster, "own", "3/3")?;
    let host = lab.host(1).name();
    cluster.ok(&format!(
        "node update --label-add com.flotilla.resource.gpu=1 {host}"
    ))?;
    create(&cluster, &service("train", GPUS))?;
    wait_for_task_error(&cluster, "train", "lacks gpu (need 2, 1 free of 1)")
}

pub(crate) fn schedules(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let often = "--label 'com.flotilla.schedule=* * * * * Europe/Berlin' busybox true";
    let rarely = "--label 'com.flotilla.schedule=0 0 29 2 *' busybox true";
    cluster.assert_error(
        &format!("service create -d --no-resolve-image {often}"),
        "is for jobs",
    )?;
    create(&cluster, &format!("--name leap --mode global-job {rarely}"))?;
    cluster.ok("service update -d --env-add A=1 leap")?;
    create(&cluster, &format!("--name each --mode global-job {often}"))?;
    create(
        &cluster,
        &format!("--name some --mode replicated-job --replicas 2 --max-concurrent 1 {often}"),
    )?;
    // Two runs of each.
    completes(&cluster, "each", 6)?;
    completes(&cluster, "some", 4)?;
    cluster.assert_output("service ps -q leap", "")?;
    let output = cluster.ok("service update --force leap")?;
    ensure!(output.contains("job complete"), "{output}");
    completes(&cluster, "leap", 3)
}

fn completes(cluster: &Cluster, job: &str, tasks: usize) -> Result<()> {
    let line = format!("service ps --format {{{{.CurrentState}}}} {job}");
    wait::until_true(
        &format!("{tasks} tasks of {job}"),
        SETTLE_TIMEOUT * 4,
        || Ok(cluster.ok(&line)?.matches("Complete").count() >= tasks),
    )
}
