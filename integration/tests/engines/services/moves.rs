//! Task moves follow the update order, never overlap for exclusive tasks, and rebalance onto a recovered node.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::wait;
use jiff::Timestamp;

use crate::services::{
    SETTLE_TIMEOUT, container_of, create, nodes_of, runs, swarm, update, wait_for_task_error,
};

/// The minute for which a node must be stable, and time for the move.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(120);

/// Waits until the service has one desired task, running on this node.
pub(crate) fn runs_on(cluster: &Cluster, service: &str, node: &str) -> Result<()> {
    wait::until_true(
        &format!("{service} to run on {node}"),
        SETTLE_TIMEOUT,
        || {
            Ok(nodes_of(cluster, service)? == [node]
                && cluster.node_of(&container_of(cluster, service)?)? == node)
        },
    )
}

fn time_of(cluster: &Cluster, container: &str, field: &str) -> Result<Timestamp> {
    let inspected = cluster.inspect(container)?;
    Ok(inspected["State"][field]
        .as_str()
        .context("no time")?
        .parse()?)
}

pub(crate) fn order(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let [first, second] = [0, 1].map(|at| lab.host(at).name());
    let allow = |node: &str| cluster.ok(&format!("node update --label-add app=yes {node}"));
    allow(first)?;
    let mut old = Vec::new();
    for order in ["stop-first", "start-first"] {
        // As process 1, `sleep` ignores SIGTERM and runs for the whole grace period.
        cluster.ok(&format!(
            "service create -d --no-resolve-image --name {order} --update-order {order} --stop-grace-period 2s \
             --constraint node.labels.app==yes busybox sleep 600"
        ))?;
        runs(&cluster, order, "1/1")?;
        old.push((order, container_of(&cluster, order)?));
    }
    allow(second)?;
    cluster.ok(&format!("node update --availability drain {first}"))?;
    for (order, old) in old {
        runs_on(&cluster, order, second)?;
        cluster.wait_for_output(
            &format!("inspect -f {{{{.State.Status}}}} {old}"),
            "exited",
            SETTLE_TIMEOUT,
        )?;
        let stopped = time_of(&cluster, &old, "FinishedAt")?;
        let started = time_of(&cluster, &container_of(&cluster, order)?, "StartedAt")?;
        ensure!(
            (stopped <= started) == (order == "stop-first"),
            "{order}: the old task stopped at {stopped}, the new one started at {started}"
        );
    }
    Ok(())
}

pub(crate) fn kept(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let other = lab.host(0).name();
    let lost = lab.host(2).name();
    let rest = format!("--constraint node.hostname=={lost} busybox sleep 600");
    let label = "--label com.flotilla.exclusive=true";
    cluster.assert_error(
        &format!("service create -d --no-resolve-image {label} --update-order start-first {rest}"),
        "--update-order stop-first",
    )?;
    create(&cluster, &format!("--name pinned {rest}"))?;
    create(&cluster, &format!("--name writer {label} {rest}"))?;
    runs(&cluster, "pinned", "1/1")?;
    runs(&cluster, "writer", "1/1")?;
    let not_second = format!("node.hostname!={}", lab.host(1).name());
    update(
        &cluster,
        &format!("--constraint-rm node.hostname=={lost} --constraint-add {not_second} writer"),
    )?;
    let tasks = "service ps -q pinned writer";
    let containers = || lab.host(2).ps(&["-q"]);
    let before = (cluster.ok(tasks)?, containers()?);

    // One replacement fits no node, and the other is not allowed.
    lab.host(2).cut()?;
    wait_for_task_error(&cluster, "pinned", "constraint")?;
    wait_for_task_error(&cluster, "writer", &format!("node confirm-lost {lost}"))?;
    lab.host(2).heal()?;
    cluster.wait_until_ready(3)?;
    cluster.wait_for_output(tasks, &before.0, SETTLE_TIMEOUT)?;
    ensure!(containers()? == before.1);

    lab.host(2).power_off()?;
    wait_for_task_error(&cluster, "writer", &format!("node confirm-lost {lost}"))?;
    cluster
        .flotilla(&format!("node confirm-lost {lost}"))?
        .ok()?;
    runs_on(&cluster, "writer", other)
}

pub(crate) fn respread(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    create(&cluster, "--name web --replicas 3 busybox sleep 600")?;
    runs(&cluster, "web", "3/3")?;
    let spread = nodes_of(&cluster, "web")?;
    let others = || -> Result<[String; 2]> {
        let running = |at| lab.host(at).ps(&["-q"]);
        Ok([running(0)?, running(1)?])
    };
    let before = others()?;

    lab.host(2).cut()?;
    wait_for_task_error(&cluster, "web", "is lost")?;
    runs(&cluster, "web", "3/3")?;
    lab.host(2).heal()?;
    wait::until_true("the service to spread again", REBALANCE_TIMEOUT, || {
        Ok(nodes_of(&cluster, "web")? == spread)
    })?;
    runs(&cluster, "web", "3/3")?;
    ensure!(others()? == before, "a task moved that was not displaced");
    Ok(())
}
