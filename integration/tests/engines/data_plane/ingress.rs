//! What a node's ingress serves, and on which nodes it runs.

use std::fs;
use std::net::{TcpListener, TcpStream};

use anyhow::{Result, ensure};
use integration::agents::{self, INGRESS};
use integration::cluster::Cluster;
use integration::flotilla::Flotilla;
use integration::lab::{ClientNetwork, Host, Lab};
use integration::pebble::Pebble;
use integration::web::{curl, gets};
use integration::{http, install, wait};

use crate::data_plane::traffic::{echo_connection, large_echo, udp_echo, under_load};
use crate::data_plane::workloads::{ECHO, service, task};
use crate::data_plane::{TIMEOUT, with_cluster};

pub(crate) fn protocols(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let client = lab.gateway();
    let dir = dir.path();
    let shown = dir.display();
    lab.authority().write_server(dir, &[&client, "tls.test"])?;
    cluster.manager.stop()?;
    cluster.manager.trust(dir.join("ca.pem"));
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    // The CA validates at a node, where no manager runs.
    let validated = lab.host(1).address();
    let ca = Pebble::start(lab, dir, validated, &install::pebble()?, 86_400)?;
    let pem = [
        fs::read(dir.join("cert.pem"))?,
        fs::read(dir.join("key.pem"))?,
    ];
    cluster
        .run_with("secret create site -", &pem.concat())?
        .ok()?;
    let route = "-p 80:80 -p 443:80 -l com.flotilla.route";
    service(
        cluster,
        "acme",
        &format!(
            "{route}=acme.test -l com.flotilla.tls=acme:{} nginx",
            ca.directory
        ),
    )?;
    service(
        cluster,
        "tls",
        &format!("{route}=tls.test -l com.flotilla.tls=secret:site nginx"),
    )?;
    service(
        cluster,
        "idle",
        &format!(
            "{route}=idle.test --replicas 0 --reserve-memory 8m -l com.flotilla.scale=0-1 -l com.flotilla.scale.requests=5 nginx"
        ),
    )?;
    service(
        cluster,
        "proxied",
        "-p 8081:81 -l com.flotilla.proxy-protocol=v2 nginx",
    )?;
    service(
        cluster,
        "echo",
        &format!("-p 7007:7 -p 7007:7/udp --constraint node.hostname==host1 {ECHO}"),
    )?;
    let backend = ClientNetwork::of_container(lab.host(0), &task(lab.host(0), "echo")?)?;
    for node in lab.hosts().iter().map(Host::address) {
        large_echo(&echo_connection(node, 7007)?)?;
        udp_echo(node, 7007, &backend)?;
        gets(&format!("{node}:8081"), &format!("{client} {node} 8081"))?;
        let at = format!("--connect-to ::{node}:");
        gets(&format!("{at} -i other.test"), "404 Not Found")?;
        gets(
            &format!(
                "{at} --cacert {shown}/ca.pem -L -H X-Forwarded-For:192.0.2.1 -w +%{{http_version}} tls.test/seen"
            ),
            &format!("tls.test /seen {client} https +2"),
        )?;
        gets(
            &format!("{at} --cacert {shown}/root.pem https://acme.test"),
            "here\nacme",
        )?;
    }
    cluster.assert_output("service ls -f name=idle --format {{.Replicas}}", "0/0")?;
    // The request that wakes the service must succeed itself.
    curl(&format!("-f --connect-to ::{validated}: idle.test"))?;
    wait::until_true("the request in the manager's metrics", TIMEOUT, || {
        let metrics = http::get(&cluster.manager.unix(), "/metrics?usage=0", TIMEOUT)?;
        Ok(metrics
            .text()
            .contains("flotilla_service_requests_total{service=\"idle\"} 1\n"))
    })
}

pub(crate) fn lifecycle(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    // A node that is not selected would keep its agent as a relay.
    cluster.flotilla("settings encryption=off")?.ok()?;
    let first = lab.host(0);
    let second = lab.host(1);
    let third = lab.host(2);
    let occupant =
        ClientNetwork::of_host(second)?.run(|| Ok(TcpListener::bind("0.0.0.0:8080")?))?;
    service(
        cluster,
        "web",
        "-p 8080:80 --constraint node.hostname==host1 nginx",
    )?;
    serves(first)?;
    serves(third)?;
    for list in ["ps -a", "images", "volume ls"] {
        let listed = cluster.ok(list)?;
        ensure!(!listed.contains("flotilla-"), "{listed}");
    }
    third.docker(&["rm", "-f", &agents::only(third, INGRESS)?])?;
    serves(third)?;
    let warns = |expected: bool| {
        wait::until_true(
            &format!("the port warning to be {expected}"),
            TIMEOUT,
            || {
                let warnings = cluster.ok("info -f {{.Warnings}}")?;
                Ok(warnings.contains("port 8080/tcp is not open on node host2") == expected)
            },
        )
    };
    warns(true)?;
    drop(occupant);

    let health = |port: u16, status| {
        gets(
            &format!(
                "-o /dev/null -w %{{http_code}} {}:{port}/healthz",
                third.address()
            ),
            status,
        )
    };
    health(4795, "200")?;
    for (availability, status) in [("drain", "503"), ("active", "200")] {
        cluster.ok(&format!("node update --availability {availability} host3"))?;
        health(4795, status)?;
        serves(third)?;
    }
    cluster
        .flotilla("settings ingress-health-port=4800")?
        .ok()?;
    health(4800, "200")?;
    serves(second)?;
    warns(false)?;

    cluster.ok("node update --label-add edge=true host2")?;
    cluster
        .flotilla("settings node-ingress=node.labels.edge==true")?
        .ok()?;
    agents::wait_until_removed(third)?;
    wait::until_true("host1 to close its port", TIMEOUT, || {
        Ok(TcpStream::connect((first.ip(), 8080)).is_err())
    })?;
    serves(second)?;
    cluster.flotilla("settings node-ingress=off")?.ok()?;
    lab.each(agents::wait_until_removed)?;
    gets("127.0.0.1:8080", "here\nweb")?;
    cluster.flotilla("settings node-ingress=all")?.ok()?;
    lab.each(serves)?;
    cluster.ok("service rm web")?;
    // This container could still start.
    let address = second.address();
    cluster.ok(&format!(
        "create --name old -p {address}:8080:80 -e constraint:node==host2 nginx"
    ))?;
    service(
        cluster,
        "web",
        "-p 8080:80 --constraint node.hostname==host1 nginx",
    )?;
    // The service keeps this one from starting, so it closes nothing.
    cluster.ok("create --name refused -p 8080:80 -e constraint:node==host3 nginx")?;
    wait::until_true("a warning about the container's port", TIMEOUT, || {
        let warnings = cluster.ok("info -f {{.Warnings}}")?;
        Ok(warnings.contains("port 8080/tcp of service web is not open on host2:"))
    })?;
    serves(third)?;
    cluster.ok("rm old refused")?;
    lab.each(serves)?;
    cluster.flotilla("node rm host3")?.ok()?;
    agents::wait_until_removed(third)?;
    cluster.ok("service rm web")?;
    lab.each(agents::wait_until_removed)
}

pub(crate) fn autoscaling(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    service(
        cluster,
        "web",
        "-p 8080:80 --replicas 0 --reserve-memory 8m -l com.flotilla.http=true -l com.flotilla.scale=0-3 \
         -l com.flotilla.scale.requests=1 -l com.flotilla.scale.calm=10s nginx",
    )?;
    serves(lab.host(0))?;
    let replicas =
        |count| cluster.wait_for_output("service ls --format {{.Replicas}}", count, 3 * TIMEOUT);
    let request = format!("-f {}:8080/[1-5]", lab.host(0).address());
    under_load(|| curl(&request).map(drop), || replicas("3/3"))?;
    replicas("0/0")
}

pub(crate) fn handover(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let manager = Flotilla::start_beside(host, &[host.tcp()])?;
    with_cluster(lab, Cluster::behind(manager, 1)?, |cluster| {
        cluster.flotilla("settings node-ingress=off")?.ok()?;
        service(cluster, "web", "-p 8080:80 nginx")?;
        serves(host)?;
        cluster.flotilla("settings node-ingress=all")?.ok()?;
        // The manager is outside the host's PID namespace, so `ss` names only the agent.
        wait::until_true("the node's ingress to own the port", TIMEOUT, || {
            Ok(host.shell("ss -Hltnp sport = :8080")?.contains("pid="))
        })?;
        // With one node, these responses are the engine's own.
        for list in ["ps -a", "images", "system df -v"] {
            let listed = cluster.ok(list)?;
            ensure!(!listed.contains("flotilla-"), "{listed}");
        }
        cluster.assert_output("info -f {{.ContainersRunning}}", "1")?;
        cluster.manager.kill()?;
        serves(host)
    })
}

pub(crate) fn serves(host: &Host) -> Result<()> {
    gets(&format!("{}:8080", host.address()), "here\nweb")
}
