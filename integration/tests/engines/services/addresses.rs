//! A service's virtual IP is the same on every host, across updates, failures and manager changes.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::wait;

use crate::services::{SETTLE_TIMEOUT, swarm};

/// A server that responds with its host name, and is healthy until there is a file `/tmp/sick`.
const WEB: &str = "--health-cmd 'test ! -e /tmp/sick' --health-interval 1s --health-retries 1 busybox \
                   sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'";
/// The address of service `web` in its first network, with the length of the prefix.
const ADDRESS: &str = "service inspect -f '{{(index .Endpoint.VirtualIPs 0).Addr}}' web";

/// Connects several times from a container and returns the servers reached. Fails if any connection fails.
fn answering(cluster: &Cluster, from: &str, name: &str) -> Result<BTreeSet<String>> {
    let many = format!("for each in $(seq 40); do timeout 2 wget -qO- {name} || echo nobody; done");
    let output = cluster.ok(&format!("exec {from} sh -c '{many}'"))?;
    let servers: BTreeSet<_> = output.lines().map(str::to_owned).collect();
    ensure!(!servers.contains("nobody"), "{from}: {servers:?}");
    Ok(servers)
}

/// Waits until connections from a container reach this many servers.
fn answer(cluster: &Cluster, from: &str, name: &str, servers: usize) -> Result<BTreeSet<String>> {
    let what = format!("{servers} tasks to answer {from}");
    wait::until(&what, SETTLE_TIMEOUT, || {
        let found = answering(cluster, from, name)?;
        Ok((found.len() == servers).then_some(found))
    })
}

/// Fails unless a name resolves to exactly this address.
fn means(cluster: &Cluster, from: &str, name: &str, address: &str) -> Result<()> {
    let output = cluster.ok(&format!("exec {from} nslookup -type=a {name}."))?;
    let response = output
        .split_once("\n\n")
        .map_or("", |(_, response)| response);
    let found: Vec<_> = response
        .lines()
        .filter_map(|line| line.strip_prefix("Address: "))
        .collect();
    ensure!(found == [address], "{from}: {name} means {found:?}");
    Ok(())
}

pub(crate) fn kept(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    cluster.ok("network create -d overlay --attachable ov")?;
    let create = "service create --no-resolve-image --replicas 3 --network name=ov,alias=www";
    cluster.ok(&format!("{create} --name web {WEB}"))?;
    let shown = cluster.ok(ADDRESS)?;
    let address = shown.split('/').next().unwrap_or_default();
    let clients = lab.hosts().iter().enumerate();
    for (index, host) in clients {
        let name = format!("c{index}");
        let node = host.name();
        cluster.ok(&format!(
            "run -d --name {name} --network ov -e constraint:node=={node} busybox sleep 600"
        ))?;
        means(&cluster, &name, "web", address)?;
        means(&cluster, &name, "www.ov", address)?;
        answer(&cluster, &name, "web", 3)?;
    }
    let verbose = cluster.ok("network inspect --verbose -f '{{json .Services}}' ov")?;
    ensure!(
        verbose.contains(&format!(r#""VIP":"{address}""#))
            && verbose.matches("EndpointIP").count() == 3,
        "{verbose}"
    );
    // An unhealthy task gets no connections, and is replaced.
    let sick = cluster.ok("ps -q --no-trunc --filter name=web.1.")?;
    cluster.ok(&format!("exec {sick} touch /tmp/sick"))?;
    wait::until_true(
        "the sick task to get no connections",
        SETTLE_TIMEOUT,
        || Ok(!answering(&cluster, "c0", "web")?.contains(&sick[..12])),
    )?;
    let servers = answer(&cluster, "c0", "web", 3)?;
    // The same applies to a killed task.
    let killed = cluster.ok("ps -q --no-trunc --filter name=web.2.")?;
    cluster.ok(&format!("kill {killed}"))?;
    wait::until_true("another task to take its place", SETTLE_TIMEOUT, || {
        let now = answering(&cluster, "c1", "web")?;
        Ok(now.len() == 3 && now != servers)
    })?;
    // Each task is removed from the virtual IP before it stops, so no connection fails.
    cluster.ok(
        "service update --no-resolve-image --env-add NEW=1 --update-order start-first --detach web",
    )?;
    let state = "service inspect -f {{.UpdateStatus.State}} web";
    while cluster.ok(state)? == "updating" {
        answering(&cluster, "c2", "web")?;
    }
    cluster.assert_output(state, "completed")?;
    cluster.assert_output(ADDRESS, &shown)?;
    means(&cluster, "c2", "web", address)
}

pub(crate) fn follows_the_networks(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    for network in ["one", "two"] {
        cluster.ok(&format!("network create -d overlay --attachable {network}"))?;
    }
    cluster.ok(&format!(
        "service create --no-resolve-image --name web --network one {WEB}"
    ))?;
    let count = "service inspect -f '{{len .Endpoint.VirtualIPs}}' web";
    cluster.assert_output(count, "1")?;
    cluster.ok("service update --no-resolve-image --network-add two web")?;
    cluster.assert_output(count, "2")?;
    cluster.ok("run -d --name asks --network two busybox sleep 600")?;
    answer(&cluster, "asks", "web", 1)?;
    cluster.ok("service update --no-resolve-image --network-rm one web")?;
    cluster.assert_output(count, "1")?;
    cluster.ok("network rm one")?;
    // With DNS round-robin, the name resolves to the task addresses.
    cluster.ok("service update --no-resolve-image --endpoint-mode dnsrr web")?;
    cluster.wait_for_output(count, "0", SETTLE_TIMEOUT)?;
    let task = cluster.ok("ps -q --filter name=web.1.")?;
    let own = format!("inspect -f {{{{.NetworkSettings.Networks.two.IPAddress}}}} {task}");
    let own = cluster.ok(&own)?;
    wait::until_true("the name to mean the task", SETTLE_TIMEOUT, || {
        Ok(means(&cluster, "asks", "web", &own).is_ok())
    })
}
