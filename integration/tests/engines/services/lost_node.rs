//! Volumes and logs of services while a node is lost, and when it is back.

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::wait;

use crate::services::{
    SETTLE_TIMEOUT, container_of, create, nodes_of, runs, swarm, update, wait_for_task_error,
};

/// A program that adds its node's name to a file of its volume at each start.
const WRITER: &str =
    "-e NODE={{.Node.Hostname}} busybox sh -c 'echo $NODE >>/data/starts; exec sleep 600'";

/// Waits until the volume of a service's task has seen starts on these nodes.
fn has_started_on(cluster: &Cluster, service: &str, nodes: &[&str]) -> Result<()> {
    wait::until_true(
        &format!("starts of {service} on {nodes:?}"),
        SETTLE_TIMEOUT,
        || {
            let container = container_of(cluster, service)?;
            cluster.assert_output(
                &format!("exec {container} cat /data/starts"),
                &nodes.join("\n"),
            )?;
            Ok(true)
        },
    )
}

pub(crate) fn volumes(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let [_, other, home] = [0, 1, 2].map(|at| lab.host(at).name());
    let allow = |node: &str| cluster.ok(&format!("node update --label-add disk=yes {node}"));
    allow(home)?;
    let mount = "--constraint node.labels.disk==yes --mount target=/data";
    create(&cluster, &format!("--name db {mount},source=db {WRITER}"))?;
    let own = "volume-label=com.flotilla.volume=per-node";
    create(
        &cluster,
        &format!("--name cache {mount},source=cache,{own} {WRITER}"),
    )?;
    has_started_on(&cluster, "db", &[home])?;
    has_started_on(&cluster, "cache", &[home])?;

    // An empty node would be preferred, were it not for the volume.
    allow(other)?;
    update(&cluster, "--force db")?;
    has_started_on(&cluster, "db", &[home, home])?;

    lab.host(2).power_off()?;
    has_started_on(&cluster, "cache", &[other])?;
    wait_for_task_error(&cluster, "db", &format!("node {home} is down"))?;
    runs(&cluster, "db", "0/1")?;
    ensure!(nodes_of(&cluster, "db")? == [home]);

    lab.host(2).power_on()?;
    has_started_on(&cluster, "db", &[home, home, home])?;
    ensure!(nodes_of(&cluster, "cache")? == [other]);
    Ok(())
}

pub(crate) fn logs(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let program = "busybox sh -c 'echo I am $TASK; exec sleep 600'";
    create(
        &cluster,
        &format!("--name web --replicas 3 -e TASK={{{{.Task.ID}}}} {program}"),
    )?;
    runs(&cluster, "web", "3/3")?;
    let live = "service ps -q --no-trunc -f desired-state=running web";
    let first = cluster.ok(live)?;
    let following = cluster.on_terminal("service logs -f web")?;
    for task in first.lines() {
        following.expect(&format!("I am {task}"), SETTLE_TIMEOUT)?;
        cluster.assert_output(
            &format!("service logs --raw {task}"),
            &format!("I am {task}"),
        )?;
    }

    let lost = lab.host(1).name();
    lab.host(1).cut()?;
    following.expect(&format!("[{lost}] log stream lost"), SETTLE_TIMEOUT)?;
    let next = wait::until("another task", SETTLE_TIMEOUT, || {
        let now = cluster.ok(live)?;
        Ok(now
            .lines()
            .find(|task| !first.contains(task))
            .map(str::to_owned))
    })?;
    following.expect(&format!("I am {next}"), SETTLE_TIMEOUT)?;
    let so_far = cluster.ok("service logs --raw web")?;
    ensure!(so_far.contains(&next), "{so_far}");

    lab.host(1).heal()?;
    cluster.wait_until_ready(3)?;
    let stayed = lab.host(0).ps(&["-q"])?;
    let stayed = stayed.lines().next().context("no container is left")?;
    cluster.ok(&format!(
        "exec {stayed} sh -c 'echo still here >/proc/1/fd/1'"
    ))?;
    following.expect("still here", SETTLE_TIMEOUT)?;
    let screen = following.screen();
    ensure!(screen.matches("I am").count() == 4, "{screen}");
    Ok(())
}
