//! A service's virtual IP is the same on every host, across updates, failures and manager changes.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use integration::lab::Lab;
use integration::pool::Pool;
use integration::wait;

use crate::{SETTLE_TIMEOUT, swarm};

/// A server that responds with its host name, and is healthy until there is a file `/tmp/sick`.
const WEB: &str = "--health-cmd 'test ! -e /tmp/sick' --health-interval 1s --health-retries 1 busybox \
                   sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'";
/// The address of service `web` in its first network, with the length of the prefix.
const ADDRESS: &str = "service inspect -f '{{(index .Endpoint.VirtualIPs 0).Addr}}' web";

/// Connects several times from a container and returns the servers reached. Fails if any connection fails.
fn answering(pool: &Pool, from: &str, name: &str) -> Result<BTreeSet<String>> {
    let many = format!("for each in $(seq 40); do timeout 2 wget -qO- {name} || echo nobody; done");
    let output = pool.ok(&format!("exec {from} sh -c '{many}'"))?;
    let servers: BTreeSet<_> = output.lines().map(str::to_owned).collect();
    ensure!(!servers.contains("nobody"), "{from}: {servers:?}");
    Ok(servers)
}

/// Waits until connections from a container reach this many servers.
fn answer(pool: &Pool, from: &str, name: &str, servers: usize) -> Result<BTreeSet<String>> {
    let what = format!("{servers} tasks to answer {from}");
    wait::until(&what, SETTLE_TIMEOUT, || {
        let found = answering(pool, from, name)?;
        Ok((found.len() == servers).then_some(found))
    })
}

/// Fails unless a name resolves to exactly this address.
fn means(pool: &Pool, from: &str, name: &str, address: &str) -> Result<()> {
    let output = pool.ok(&format!("exec {from} nslookup -type=a {name}."))?;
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
    let pool = swarm(lab)?;
    pool.ok("network create -d overlay --attachable ov")?;
    let create = "service create --no-resolve-image --replicas 3 --network name=ov,alias=www";
    pool.ok(&format!("{create} --name web {WEB}"))?;
    let shown = pool.ok(ADDRESS)?;
    let address = shown.split('/').next().unwrap_or_default();
    let clients = lab.hosts().iter().enumerate();
    for (index, host) in clients {
        let (name, node) = (format!("c{index}"), host.name());
        pool.ok(&format!(
            "run -d --name {name} --network ov -e constraint:node=={node} busybox sleep 600"
        ))?;
        means(&pool, &name, "web", address)?;
        means(&pool, &name, "www.ov", address)?;
        answer(&pool, &name, "web", 3)?;
    }
    let verbose = pool.ok("network inspect --verbose -f '{{json .Services}}' ov")?;
    ensure!(
        verbose.contains(&format!(r#""VIP":"{address}""#))
            && verbose.matches("EndpointIP").count() == 3,
        "{verbose}"
    );
    // An unhealthy task gets no connections, and is replaced.
    let sick = pool.ok("ps -q --no-trunc --filter name=web.1.")?;
    pool.ok(&format!("exec {sick} touch /tmp/sick"))?;
    wait::until_true(
        "the sick task to get no connections",
        SETTLE_TIMEOUT,
        || Ok(!answering(&pool, "c0", "web")?.contains(&sick[..12])),
    )?;
    let servers = answer(&pool, "c0", "web", 3)?;
    // The same applies to a killed task.
    let killed = pool.ok("ps -q --no-trunc --filter name=web.2.")?;
    pool.ok(&format!("kill {killed}"))?;
    wait::until_true("another task to take its place", SETTLE_TIMEOUT, || {
        let now = answering(&pool, "c1", "web")?;
        Ok(now.len() == 3 && now != servers)
    })?;
    // Each task is removed from the virtual IP before it stops, so no connection fails.
    pool.ok(
        "service update --no-resolve-image --env-add NEW=1 --update-order start-first --detach web",
    )?;
    let state = "service inspect -f {{.UpdateStatus.State}} web";
    while pool.ok(state)? == "updating" {
        answering(&pool, "c2", "web")?;
    }
    pool.assert_output(state, "completed")?;
    pool.assert_output(ADDRESS, &shown)?;
    means(&pool, "c2", "web", address)
}

pub(crate) fn follows_the_networks(lab: &Lab) -> Result<()> {
    let pool = swarm(lab)?;
    for network in ["one", "two"] {
        pool.ok(&format!("network create -d overlay --attachable {network}"))?;
    }
    pool.ok(&format!(
        "service create --no-resolve-image --name web --network one {WEB}"
    ))?;
    let count = "service inspect -f '{{len .Endpoint.VirtualIPs}}' web";
    pool.assert_output(count, "1")?;
    pool.ok("service update --no-resolve-image --network-add two web")?;
    pool.assert_output(count, "2")?;
    pool.ok("run -d --name asks --network two busybox sleep 600")?;
    answer(&pool, "asks", "web", 1)?;
    pool.ok("service update --no-resolve-image --network-rm one web")?;
    pool.assert_output(count, "1")?;
    pool.ok("network rm one")?;
    // With DNS round-robin, the name resolves to the task addresses.
    pool.ok("service update --no-resolve-image --endpoint-mode dnsrr web")?;
    pool.wait_for_output(count, "0", SETTLE_TIMEOUT)?;
    let task = pool.ok("ps -q --filter name=web.1.")?;
    let own = format!("inspect -f {{{{.NetworkSettings.Networks.two.IPAddress}}}} {task}");
    let own = pool.ok(&own)?;
    wait::until_true("the name to mean the task", SETTLE_TIMEOUT, || {
        Ok(means(&pool, "asks", "web", &own).is_ok())
    })
}
