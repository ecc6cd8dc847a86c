//! Access to tasks through ports, DNS names and logs.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::{http, wait};

use crate::services::{SETTLE_TIMEOUT, create, runs, swarm, update};

/// A server that responds with its host name.
const HOSTNAME_SERVER: &str =
    "busybox sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'";

pub(crate) fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("[::]:0")?.local_addr()?.port())
}

/// Waits until this address has returned this many distinct host names.
fn answer(address: &str, names: usize) -> Result<()> {
    let mut seen = BTreeSet::new();
    wait::until_true(
        &format!("{names} tasks at {address}"),
        SETTLE_TIMEOUT,
        || {
            let reply = http::get(&format!("tcp://{address}"), "/", Duration::from_secs(5));
            seen.extend(reply.map(|reply| reply.text().trim().to_owned()));
            Ok(seen.len() == names)
        },
    )
}

pub(crate) fn ports(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let port = free_port()?;
    cluster.ok(&format!(
        "service create --no-resolve-image --name web --replicas 3 -p {port}:80 {HOSTNAME_SERVER}"
    ))?;
    answer(&format!("127.0.0.1:{port}"), 3)?;
    let shown = cluster.ok("service ls --format {{.Ports}}")?;
    ensure!(shown == format!("*:{port}->80/tcp"), "{shown}");
    let taken = format!("service create --no-resolve-image --name other -p {port}:80 busybox");
    cluster.assert_error(
        &taken,
        &format!("port '{port}' is already in use by service 'web'"),
    )?;
    cluster.ok(&format!("create --name plain -p {port}:80 busybox"))?;
    cluster.assert_error("start plain", "is already in use by service web")?;
    cluster.ok("rm plain")?;
    // A port that the cluster chooses.
    cluster.ok(&format!(
        "service create --no-resolve-image --detach --name any -p 80 {HOSTNAME_SERVER}"
    ))?;
    let chosen =
        cluster.ok("service inspect -f '{{(index .Endpoint.Ports 0).PublishedPort}}' any")?;
    answer(&format!("127.0.0.1:{chosen}"), 1)?;
    // The port of each task's own node.
    cluster.ok(&format!(
        "service create --no-resolve-image --name own --mode global --publish published=8080,target=80,mode=host {HOSTNAME_SERVER}"
    ))?;
    for host in lab.hosts() {
        answer(&format!("{}:8080", host.address()), 1)?;
    }
    cluster.ok("service rm web")?;
    wait::until_true("the port to be closed", SETTLE_TIMEOUT, || {
        Ok(TcpListener::bind(("0.0.0.0", port)).is_ok())
    })
}

pub(crate) fn host_ports(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let nodes = lab.hosts().len();
    cluster.ok(&format!("run -d --name plain -p 8080:80 {HOSTNAME_SERVER}"))?;
    let ports = "-p 81 -p published=8080,target=80,mode=host";
    create(
        &cluster,
        &format!("--name web --replicas {nodes} {ports} {HOSTNAME_SERVER}"),
    )?;
    runs(&cluster, "web", &format!("{}/{nodes}", nodes - 1))?;
    let errors = cluster.ok("service ps --no-trunc --format {{.Error}} web")?;
    ensure!(
        errors.contains("host port 8080/tcp (in use by plain"),
        "{errors}"
    );
    cluster.ok("rm -f plain")?;
    runs(&cluster, "web", &format!("{nodes}/{nodes}"))?;
    let tasks = cluster.ok("service ps -q web")?;
    ensure!(tasks.lines().count() == nodes, "a task has failed: {tasks}");
    // Each new task takes over the port of the one that it replaces.
    update(&cluster, "--force --update-monitor 1s web")?;
    let state = "service inspect -f {{.UpdateStatus.State}} web";
    cluster.wait_for_output(state, "completed", SETTLE_TIMEOUT)?;
    for host in lab.hosts() {
        answer(&format!("{}:8080", host.address()), 1)?;
    }
    Ok(())
}

/// Waits until a name resolves to this many addresses in the network `ov`.
fn means(cluster: &Cluster, name: &str, addresses: usize) -> Result<()> {
    let call = format!("exec asks nslookup -type=a {name}.");
    wait::until_true(
        &format!("{name} to mean {addresses} addresses"),
        SETTLE_TIMEOUT,
        || {
            let output = cluster.run(&call)?.stdout;
            let response = output
                .split_once("\n\n")
                .map_or("", |(_, response)| response);
            Ok(response.matches("Address").count() == addresses)
        },
    )
}

pub(crate) fn names(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    cluster.ok("network create -d overlay --attachable ov")?;
    cluster.ok(&format!(
        "service create --no-resolve-image --name web --replicas 3 --network name=ov,alias=www {HOSTNAME_SERVER}"
    ))?;
    cluster.ok("run -d --name asks --network ov busybox sleep 600")?;
    means(&cluster, "tasks.web", 3)?;
    for name in ["web", "www", "tasks.web"] {
        let mut seen = BTreeSet::new();
        wait::until_true(
            &format!("{name} to lead to all tasks"),
            SETTLE_TIMEOUT,
            || {
                let output = cluster.run(&format!("exec asks timeout 2 wget -qO- {name}"))?;
                seen.extend(Some(output.stdout.trim().to_owned()).filter(|name| !name.is_empty()));
                Ok(seen.len() == 3)
            },
        )?;
    }
    cluster.ok("service scale web=1")?;
    means(&cluster, "tasks.web", 1)?;
    cluster.assert_error("network rm ov", "ov")?;
    cluster.ok("rm -f asks")?;
    cluster.ok("service rm web")?;
    cluster.ok("network rm ov")?;
    Ok(())
}

pub(crate) fn logs_and_events(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let printed = "busybox sh -c 'echo first; sleep 1; echo second >&2; sleep 600'";
    cluster.ok(&format!(
        "service create --no-resolve-image --name web --replicas 3 {printed}"
    ))?;
    runs(&cluster, "web", "3/3")?;
    wait::until_true("all tasks to have written", SETTLE_TIMEOUT, || {
        let output = cluster.run("service logs web")?;
        ensure!(output.code == 0, "{}", output.stderr);
        let is_whole = |text: &str, word: &str| {
            text.lines().count() == 3 && text.lines().all(|line| line.ends_with(word))
        };
        Ok(is_whole(&output.stdout, "first") && is_whole(&output.stderr, "second"))
    })?;
    let logs = cluster.ok("service logs --timestamps --no-task-ids web")?;
    ensure!(
        logs.contains("web.1@") && logs.contains("| first"),
        "{logs}"
    );
    let last = cluster.run("service logs --raw --tail 1 web")?;
    ensure!(last.stderr.lines().count() == 3, "{last:?}");
    cluster.ok("service scale web=1")?;
    cluster.ok("service rm web")?;
    let events = "events --since 10m --until 0s --filter type=service --format {{.Action}}";
    wait::until_true("events of the service", SETTLE_TIMEOUT, || {
        let printed = cluster.ok(events)?;
        let actions: Vec<_> = printed.lines().collect();
        let middle = |action: &&str| **action == *"update";
        Ok(actions.first() == Some(&"create")
            && actions.last() == Some(&"remove")
            && actions.iter().any(middle))
    })
}
