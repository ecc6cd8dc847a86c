//! A request reaches its own service or fails, whatever routes a node has.

use std::net::TcpListener;

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::lab::{ClientNetwork, Host, Lab};
use integration::web::{curl, gets};

use super::{CREATE, mentions, runs, swarm};

/// Starts a service on host 1 that responds with its name.
fn site(cluster: &Cluster, name: &str, port: u16) -> Result<()> {
    cluster.ok(&format!(
        "{CREATE} --name {name} -p {port}:80 --constraint node.hostname==host1 \
         busybox sh -c 'echo {name} >/tmp/index.html; exec httpd -f -h /tmp'"
    ))?;
    runs(cluster, name, "1/1")
}

/// Returns the host port of a service's task.
fn task_port(host: &Host, name: &str) -> Result<u16> {
    let task = host.ps(&["-q", "-f", &format!("name={name}")])?;
    let ports = host.docker(&["port", &task])?;
    Ok(ports.rsplit(':').next().context("no port")?.parse()?)
}

pub(super) fn stale(lab: &Lab, is_encrypted: bool) -> Result<()> {
    let cluster = swarm(lab)?;
    if !is_encrypted {
        cluster.flotilla("settings encryption=off")?.ok()?;
    }
    let backend = lab.host(0);
    let stale = lab.host(2);
    let health = |host: &Host, status| {
        gets(
            &format!(
                "-o /dev/null -w %{{http_code}} {}:4795/healthz",
                host.address()
            ),
            status,
        )
    };
    let restart = || backend.stop_engine().and_then(|()| backend.start_engine());
    // A new engine allocates ports from the start of its range.
    restart()?;
    site(&cluster, "shop", 8080)?;
    let shop = format!("{}:8080", stale.address());
    let port = task_port(backend, "shop")?;
    gets(&shop, "shop")?;
    stale.hang()?;
    cluster.ok("service scale -d shop=0")?;
    mentions("none", || {
        Ok(backend
            .ps(&["-q", "-f", "name=shop"])?
            .lines()
            .next()
            .unwrap_or("none")
            .to_owned())
    })?;
    restart()?;
    site(&cluster, "admin", 8081)?;
    gets(&format!("{}:8081", backend.address()), "admin")?;
    let page = curl(&format!("--max-time 3 {shop}"));
    ensure!(page.is_err(), "the shop's port gives {page:?}");
    cluster.assert_error(
        &format!("run -d -p {port}:80 busybox sleep 600"),
        "is reserved for the tasks of service shop",
    )?;
    cluster.assert_error(
        &format!("{CREATE} -p {port}:80 busybox sleep 600"),
        "is reserved for the tasks of service shop",
    )?;
    health(stale, "503")?;
    health(backend, "200")?;
    cluster.ok("service scale -d shop=1")?;
    // The old route is right again, unless it goes through a relay, for which it names the container.
    if !is_encrypted {
        gets(&shop, "shop")?;
    }
    stale.resume()?;
    health(stale, "200")?;
    gets(&shop, "shop")?;
    gets(&format!("{}:8081", stale.address()), "admin")
}

pub(super) fn occupied(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let host = lab.host(0);
    site(&cluster, "shop", 8080)?;
    let port = task_port(host, "shop")?;
    cluster.ok("service scale -d shop=0")?;
    let network = ClientNetwork::of_host(host)?;
    let _occupant = integration::wait::until("the port to be free", super::TIMEOUT, || {
        network.run(|| Ok(Some(TcpListener::bind(("0.0.0.0", port))?)))
    })?;
    cluster.ok("service scale -d shop=1")?;
    runs(&cluster, "shop", "1/1")?;
    gets(&format!("{}:8080", lab.host(1).address()), "shop")
}
