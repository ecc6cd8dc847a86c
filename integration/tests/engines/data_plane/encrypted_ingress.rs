//! Ingress to tasks on other hosts is encrypted, also through NAT. Clients that send the marker connect over loopback,
//! so a capture sees only what the cluster forwards.

use anyhow::{Context as _, Result, ensure};
use integration::agents::{self, TUNNEL};
use integration::cluster::Cluster;
use integration::lab::{ClientNetwork, Host, Lab, Traffic};
use integration::wait;
use integration::web::{self, curl, gets};

use crate::data_plane::ingress::serves;
use crate::data_plane::traffic::{
    MARKER, assert_encrypted, echo, echo_connection, large_echo, udp_echo, under_load,
};
use crate::data_plane::workloads::{ECHO, assert_private, member, reaches, service, task};
use crate::data_plane::{TIMEOUT, with_cluster};

const STACK: &str = "
services:
  web:
    image: nginx
    hostname: web
    stop_signal: KILL
    ports: ['8080:80']
    deploy:
      mode: global
      labels: {com.flotilla.http: 'true'}
";

pub(crate) fn by_default(lab: &Lab) -> Result<()> {
    let first = lab.host(0);
    let hidden = lab.host(2);
    let _nat = lab.behind_nat(hidden)?;
    with_cluster(lab, Cluster::over(lab)?, |cluster| {
        let capture = lab.capture()?;
        for (host, port) in [(lab.host(1), 7002), (hidden, 7003)] {
            let name = format!("echo{port}");
            let node = host.name();
            service(
                cluster,
                &name,
                &format!("-p {port}:7 -p {port}:7/udp --constraint node.hostname=={node} {ECHO}"),
            )?;
            assert_private(host, &name)?;
            let backend = ClientNetwork::of_container(host, &task(host, &name)?)?;
            let client = || {
                large_echo(&echo_connection("127.0.0.1", port)?)?;
                udp_echo("127.0.0.1", port, &backend)
            };
            client()?;
            ClientNetwork::of_host(first)?.run(client)?;
        }

        // The manager forwards an ordinary container's port through the relay too, as soon as it has started.
        let node = lab.host(1).name();
        cluster.ok(&format!(
            "run -d -p 7004:7 -e constraint:node=={node} {ECHO}"
        ))?;
        large_echo(&echo_connection("127.0.0.1", 7004)?)?;

        cluster.ok("network create -d overlay --attachable ov")?;
        let here = member(cluster, first, "ov", "here")?;
        let there = member(cluster, hidden, "ov", "there")?;
        reaches(cluster, "here", "there", "there")?;
        let mut stream = here.network.run(|| echo_connection(&there.address, 7))?;
        let old = [agents::only(first, TUNNEL)?, agents::only(hidden, TUNNEL)?];
        agents::start_upgrade(cluster, first)?;
        agents::wait_until_replaced(first, TUNNEL, &old[0])?;
        agents::wait_until_replaced(hidden, TUNNEL, &old[1])?;
        echo(&mut stream)?;
        ClientNetwork::of_host(first)?.run(|| echo_connection("127.0.0.1", 7003))?;
        assert_encrypted(capture)
    })
}

/// A plain network waits while the tunnels' port is closed, and then changes without the loss of a connection.
pub(crate) fn switch(lab: &Lab) -> Result<()> {
    with_cluster(lab, Cluster::over(lab)?, |cluster| {
        cluster.flotilla("settings encryption=off")?.ok()?;
        cluster.ok("network create -d overlay --attachable ov")?;
        let node = lab.host(2).name();
        service(
            cluster,
            "echo",
            &format!("--network ov -p 7002:7 --constraint node.hostname=={node} {ECHO}"),
        )?;
        let here = member(cluster, lab.host(0), "ov", "here")?;
        let there = member(cluster, lab.host(1), "ov", "there")?;
        reaches(cluster, "here", "echo", "echo")?;
        let format = "{{(index .Endpoint.VirtualIPs 0).Addr}}";
        let virtual_ip = cluster.ok(&format!("service inspect -f '{format}' echo"))?;
        let (virtual_ip, _) = virtual_ip.split_once('/').context("no virtual IP")?;
        let addresses = [&*there.address, virtual_ip];
        let mut streams = Vec::new();
        for address in addresses {
            streams.push(here.network.run(|| echo_connection(address, 7))?);
        }
        let requests = || {
            streams.iter_mut().try_for_each(echo)?;
            addresses.iter().try_for_each(|address| {
                here.network
                    .run(|| echo(&mut web::connect(&format!("{address}:7"))?))
            })
        };
        let status_shows = |text: &str| {
            wait::until_true(&format!("the status to show {text:?}"), TIMEOUT, || {
                let status = cluster.flotilla("status")?.stdout;
                ensure!(status.contains(text), "{status}");
                Ok(true)
            })
        };
        let blocked = lab.block_udp(&Traffic::of(lab.host(1).ip()), 4794)?;
        under_load(requests, || {
            cluster.flotilla("settings encryption=on")?.ok()?;
            status_shows("node host2 does not reach host1, host3: open UDP port 4794")?;
            blocked.end()?;
            let options = "network inspect -f {{.Options}} ov";
            wait::until_true("an encrypted network", TIMEOUT, || {
                Ok(cluster.ok(options)?.contains("encrypted"))
            })?;
            status_shows("run `docker service update --force echo`")
        })?;

        let capture = lab.capture()?;
        streams.iter().try_for_each(large_echo)?;
        cluster.ok("service update -q --force echo")?;
        assert_private(lab.host(2), "echo")?;
        echo_connection("127.0.0.1", 7002)?;
        status_shows("No problems.")?;
        assert_encrypted(capture)
    })
}

/// The manager's connections to a relay, old and new, outlast the time in which its former key is accepted.
pub(crate) fn key_rotation(lab: &Lab) -> Result<()> {
    with_cluster(lab, Cluster::over(lab)?, |cluster| {
        service(cluster, "echo", &format!("-p 7002:7 {ECHO}"))?;
        let mut stream = echo_connection("127.0.0.1", 7002)?;
        let request =
            || echo(&mut stream).and_then(|()| echo_connection("127.0.0.1", 7002).map(drop));
        under_load(request, || {
            cluster.flotilla("rotate-keys")?.ok()?;
            std::thread::sleep(std::time::Duration::from_secs(135));
            Ok(())
        })
    })
}

pub(crate) fn stack(lab: &Lab) -> Result<()> {
    let nat = lab.behind_nat(lab.host(2))?;
    with_cluster(lab, Cluster::over(lab)?, |cluster| {
        let capture = lab.capture()?;
        cluster
            .run_with(
                "stack deploy -d --resolve-image never -c - shop",
                STACK.as_bytes(),
            )?
            .ok()?;
        lab.each(|host| assert_private(host, "shop_web"))?;
        tasks_reach_each_other(lab)?;
        // Enough requests to reach every task. `--fail-early` keeps curl from reporting only the last.
        let requests = format!("-f --fail-early 127.0.0.1:8080/seen?{MARKER}[1-9]");
        let answers = |host: &Host| ClientNetwork::of_host(host)?.run(|| gets(&requests, MARKER));
        gets(&requests, MARKER)?;
        lab.each(answers)?;

        cluster.manager.stop()?;
        lab.each(|host| ClientNetwork::of_host(host)?.run(|| curl(&requests).map(drop)))?;
        tasks_reach_each_other(lab)?;
        lab.host(0).power_off()?;
        lab.hosts()[1..].iter().try_for_each(answers)?;
        lab.host(0).power_on()?;
        lab.each(answers)?;
        lab.hosts()[..2].iter().try_for_each(serves)?;
        let private = format!("{}:8080", nat.private_address());
        ClientNetwork::of_host(lab.host(2))?.run(|| gets(&private, "here\nweb"))?;

        // The rebooted host has no task, so this leaves only the one behind NAT.
        lab.host(1)
            .docker(&["kill", &task(lab.host(1), "shop_web")?])?;
        lab.each(answers)?;
        assert_encrypted(capture)
    })
}

fn tasks_reach_each_other(lab: &Lab) -> Result<()> {
    for (from, to) in [(0, 1), (1, 2), (2, 0)] {
        let from = lab.host(from);
        let to = lab.host(to);
        let format = "{{.NetworkSettings.Networks.shop_default.IPAddress}}";
        let address = to.docker(&["inspect", "-f", format, &task(to, "shop_web")?])?;
        let request = format!("--connect-timeout 2 {address}/seen?{MARKER}");
        ClientNetwork::of_container(from, &task(from, "shop_web")?)?
            .run(|| gets(&request, MARKER))?;
    }
    Ok(())
}
