//! The services and containers that the cases run.

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::lab::{ClientNetwork, Host};
use integration::wait;

use crate::data_plane::TIMEOUT;

/// Echoes TCP on port 7, and serves its host name on port 80.
pub(crate) const ECHO: &str =
    "busybox sh -c 'hostname >/tmp/index.html; httpd -h /tmp; exec nc -ll -p 7 -e cat'";

pub(crate) fn service(cluster: &Cluster, name: &str, rest: &str) -> Result<()> {
    let create = "service create -d --no-resolve-image --stop-signal KILL";
    cluster
        .ok(&format!("{create} --name {name} --hostname {name} {rest}"))
        .map(drop)
}

/// Waits for a task of the service on this host, and returns its container.
pub(crate) fn task(host: &Host, service: &str) -> Result<String> {
    wait::until(
        &format!("a task of {service} on {}", host.name()),
        TIMEOUT,
        || {
            let listed = host.ps(&["-q", "-f", &format!("name={service}")])?;
            Ok(listed.lines().next().map(str::to_owned))
        },
    )
}

/// A container that runs [`ECHO`] in one network.
pub(crate) struct Member {
    pub(crate) network: ClientNetwork,
    pub(crate) address: String,
}

pub(crate) fn member(cluster: &Cluster, host: &Host, network: &str, name: &str) -> Result<Member> {
    let node = host.name();
    cluster.ok(&format!("run -d --name {name} --hostname {name} --network {network} -e constraint:node=={node} {ECHO}"))?;
    let details = cluster.inspect(name)?;
    let address = details["NetworkSettings"]["Networks"][network]["IPAddress"].as_str();
    Ok(Member {
        network: ClientNetwork::of_container(host, name)?,
        address: address.context("no address")?.to_owned(),
    })
}

/// Waits until a container reads this page from `target`.
pub(crate) fn reaches(cluster: &Cluster, from: &str, target: &str, page: &str) -> Result<()> {
    cluster.wait_for_output(
        &format!("exec {from} timeout 2 wget -qO- {target}"),
        page,
        TIMEOUT,
    )
}

/// Fails unless the service's task on this host publishes its ports on loopback only.
pub(crate) fn assert_private(host: &Host, service: &str) -> Result<()> {
    let ports = host.docker(&["port", &task(host, service)?])?;
    ensure!(
        !ports.is_empty() && ports.lines().all(|line| line.contains("-> 127.0.0.1:")),
        "{service} publishes {ports:?}"
    );
    Ok(())
}
