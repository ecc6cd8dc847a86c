//! Connections at the nodes outlive rolling updates, crashes of managers and upgrades of the agents.

use std::net::{Shutdown, TcpStream};

use anyhow::{Context, Result};
use integration::agents::{self, INGRESS};
use integration::cluster::Cluster;
use integration::lab::{Host, Lab};
use integration::managers::Managers;
use integration::{images, wait, web};

use crate::data_plane::TIMEOUT;
use crate::data_plane::ingress::serves;
use crate::data_plane::traffic::{echo, echo_connection, under_load};
use crate::data_plane::workloads::{ECHO, service};

pub(crate) fn upgrades(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    service(
        cluster,
        "web",
        "-p 8080:80 --replicas 2 --update-monitor 1s -l com.flotilla.http=true nginx",
    )?;
    service(cluster, "echo", &format!("-p 7007:7 {ECHO}"))?;
    cluster.wait_for_output(
        "service ls -f name=web --format {{.Replicas}}",
        "2/2",
        TIMEOUT,
    )?;
    lab.each(serves)?;
    let hosts = || lab.hosts().iter();
    let old = hosts()
        .map(|host| agents::only(host, INGRESS))
        .collect::<Result<Vec<_>>>()?;
    let open = hosts()
        .map(|host| echo_connection(host.address(), 7007))
        .collect::<Result<Vec<_>>>()?;
    let mut kept = hosts().map(connect).collect::<Result<Vec<_>>>()?;
    let new_connections = || hosts().try_for_each(|host| post(&mut connect(host)?));

    under_load(
        || new_connections().and_then(|()| kept.iter_mut().try_for_each(post)),
        || {
            cluster.ok("service update --no-resolve-image --force web")?;
            cluster.manager.kill()
        },
    )
    .context("during a rolling update and a crash of the manager")?;
    drop(kept);

    under_load(new_connections, || {
        agents::start_upgrade(cluster, lab.host(0))?;
        lab.each(|host| {
            let index = hosts()
                .position(|it| it.name() == host.name())
                .context("unknown host")?;
            wait::until_true("two generations to run side by side", TIMEOUT, || {
                Ok(host.ps(&["-q", "-f", INGRESS])?.lines().count() == 2)
            })?;
            // The old generation has handed over once another process holds the listener.
            let pid = host.docker(&["inspect", "-f", "pid={{.State.Pid}},", &old[index]])?;
            wait::until_true("the new generation to listen", TIMEOUT, || {
                let owners = host.shell("ss -Hltnp sport = :7007")?;
                Ok(owners.replace(&pid, "").contains("pid="))
            })?;
            echo(&mut open[index].try_clone()?).context("an open connection was cut")?;
            open[index].shutdown(Shutdown::Both)?;
            agents::wait_until_replaced(host, INGRESS, &old[index])
        })
    })
    .context("during an upgrade")
}

/// Each host runs a manager, as in a small cluster.
pub(crate) fn three_managers(lab: &Lab) -> Result<()> {
    lab.each(images::nginx)?;
    let mut managers = Managers::start(lab, 3)?;
    for line in [
        "swarm init",
        "service create -d --no-resolve-image --stop-signal KILL --name web --hostname web --replicas 2 -p 8080:80 nginx",
    ] {
        managers.run(0, line)?.ok()?;
    }
    lab.each(|host| {
        serves(host)?;
        // Managers are outside the host's PID namespace, so `ss` names only the agent.
        wait::until_true("only the ingress to accept clients", TIMEOUT, || {
            Ok(host.shell("ss -Hltnp sport = :8080")?.contains("pid="))
        })
    })?;
    let hosts = || lab.hosts().iter();
    let mut kept = hosts().map(connect).collect::<Result<Vec<_>>>()?;
    under_load(
        || {
            hosts().try_for_each(|host| post(&mut connect(host)?))?;
            kept.iter_mut().try_for_each(post)
        },
        || {
            managers.kill_all()?;
            managers.start_all()?;
            managers.until_settled()?;
            managers.kill_all()
        },
    )
}

fn connect(host: &Host) -> Result<TcpStream> {
    web::connect(&format!("{}:8080", host.address()))
}

/// Sends a request that no proxy may retry.
fn post(stream: &mut TcpStream) -> Result<()> {
    web::talk(
        stream,
        "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 1\r\n\r\nx",
        "here\nweb\n",
    )
}
