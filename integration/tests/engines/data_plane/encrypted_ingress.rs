//! Ingress to tasks on other hosts is encrypted, also through NAT. Clients that send the marker connect over loopback,
//! so a capture sees only what the cluster forwards.

use anyhow::Result;
use integration::agents::{self, TUNNEL};
use integration::cluster::Cluster;
use integration::lab::{ClientNetwork, Host, Lab};
use integration::web::{curl, gets};

use crate::data_plane::ingress::serves;
use crate::data_plane::traffic::{
    MARKER, assert_encrypted, echo, echo_connection, large_echo, udp_echo, under_load,
};
use crate::data_plane::with_cluster;
use crate::data_plane::workloads::{ECHO, assert_private, member, reaches, service, task};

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
networks:
  default:
    driver_opts: {encrypted: ''}
";

pub(crate) fn setting(lab: &Lab) -> Result<()> {
    let first = lab.host(0);
    let hidden = lab.host(2);
    let _nat = lab.behind_nat(hidden)?;
    with_cluster(lab, Cluster::over(lab)?, |cluster| {
        cluster.flotilla("settings encryption=on")?.ok()?;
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

/// The manager's connections to a relay, old and new, outlast the time in which its former key is accepted.
pub(crate) fn key_rotation(lab: &Lab) -> Result<()> {
    with_cluster(lab, Cluster::over(lab)?, |cluster| {
        cluster.flotilla("settings encryption=on")?.ok()?;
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
