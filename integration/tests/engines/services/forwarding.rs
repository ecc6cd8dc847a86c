//! TCP and UDP at the managers' ports: lost nodes, many clients, several addresses and internal networks.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use integration::cluster::Cluster;
use integration::flotilla::Flotilla;
use integration::lab::{Host, Lab};
use integration::wait;

use crate::services::backend::{self, Backend, IDLE, on_host};
use crate::services::connectivity::free_port;
use crate::services::web::{connect, gets, talk};
use crate::services::{SETTLE_TIMEOUT, container_of, create, runs, swarm};

/// Sends datagrams until a reply starts with `name`, and returns that reply.
fn reply_of(name: &str, client: &UdpSocket) -> Result<String> {
    client.set_read_timeout(Some(Duration::from_secs(1)))?;
    let what = format!("a reply of {name} from {}", client.peer_addr()?);
    wait::until(&what, SETTLE_TIMEOUT, || {
        let mut buffer = [0; 64];
        client.send(b"?")?;
        let length = client.recv(&mut buffer)?;
        let reply = String::from_utf8_lossy(&buffer[..length]).into_owned();
        Ok(reply.starts_with(name).then_some(reply))
    })
}

fn udp_client(from: &str, to: &str) -> Result<UdpSocket> {
    let client = UdpSocket::bind((from, 0))?;
    client.connect(to)?;
    Ok(client)
}

pub(crate) fn udp_flows(lab: &Lab) -> Result<()> {
    /// More than a manager keeps flows for.
    const CLIENTS: u32 = 17_000;
    let cluster = swarm(lab)?;
    // In a debug build, a handshake for each would take longer than a flow may be idle.
    cluster.flotilla("settings encryption=off")?.ok()?;
    let port = free_port()?;
    create(&cluster, &format!("--name udp -p {port}:7/udp {IDLE}"))?;
    let old = Backend::of_service(lab, &cluster, "udp")?;
    old.udp("old")?;
    let address = format!("127.0.0.1:{port}");
    let steady = udp_client("127.0.0.1", &address)?;
    let before = (0..3)
        .map(|_| reply_of("old", &steady))
        .collect::<Result<Vec<_>>>()?;
    for number in 0..CLIENTS {
        let from = Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 1).to_bits() + number);
        let client = udp_client(&from.to_string(), &address)?;
        client.set_read_timeout(Some(SETTLE_TIMEOUT))?;
        client.send(b"?")?;
        client
            .recv(&mut [0; 64])
            .with_context(|| format!("client {number} got no reply"))?;
    }
    let after = reply_of("old", &steady)?;
    ensure!(
        before.contains(&after),
        "the flow was replaced: {before:?}, then {after}"
    );
    // The task dies, and its node rejects no datagram.
    let on_node = old.host.docker(&["port", &old.container, "7/udp"])?;
    let on_node: u16 = on_node
        .trim()
        .rsplit(':')
        .next()
        .context("no port")?
        .parse()?;
    old.host.docker(&["kill", &old.container])?;
    let _black_hole = wait::until("the port to be released", SETTLE_TIMEOUT, || {
        on_host(old.host, || Ok(UdpSocket::bind(("0.0.0.0", on_node)).ok()))
    })?;
    wait::until_true("another task", SETTLE_TIMEOUT, || {
        Ok(container_of(&cluster, "udp")? != old.container)
    })?;
    let new = Backend::of_service(lab, &cluster, "udp")?;
    new.udp("new")?;
    reply_of("new", &steady).map(drop)
}

/// The network settings of a host that runs keepalived, and a second IPv6 address. Undone when dropped.
struct UnusualHost<'lab>(&'lab Host);

impl UnusualHost<'_> {
    fn set(&self, value: &str, action: &str) -> Result<()> {
        on_host(self.0, || {
            for setting in [
                "ipv4/ip_nonlocal_bind",
                "ipv6/ip_nonlocal_bind",
                "ipv6/bindv6only",
            ] {
                fs::write(format!("/proc/sys/net/{setting}"), value)?;
            }
            Ok(())
        })?;
        let arguments = ["address", action, "fd00:5::2/128", "dev", "lo"];
        ensure!(self.0.command("ip")?.args(arguments).status()?.success());
        Ok(())
    }
}

impl Drop for UnusualHost<'_> {
    fn drop(&mut self) {
        drop(self.set("0", "delete"));
    }
}

pub(crate) fn several_addresses(lab: &Lab) -> Result<()> {
    let here = lab.host(0);
    let there = lab.host(2);
    let unusual = UnusualHost(here);
    unusual.set("1", "add")?;
    let cluster = Cluster::behind(Flotilla::start_beside(here, &[there.tcp()])?, 1)?;
    cluster.ok(&format!(
        "run -d --name udp --stop-signal KILL -p 7007:7/udp {IDLE}"
    ))?;
    let backend = Backend::of_container(lab, &cluster, "udp")?;
    backend.udp("udp")?;
    // A connected socket drops replies from any other address.
    for (from, to) in [("127.0.0.1", "127.0.0.2:7007"), ("::1", "[fd00:5::2]:7007")] {
        reply_of("udp", &on_host(here, || udp_client(from, to))?)?;
    }
    Ok(())
}

pub(crate) fn lost_node(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let http = free_port()?;
    let raw = free_port()?;
    create(
        &cluster,
        &format!("--name web -p {http}:80 -p {raw}:80 -l com.flotilla.http={http} {IDLE}"),
    )?;
    let backend = Backend::of_service(lab, &cluster, "web")?;
    backend.tcp(80, backend::http1)?;
    gets(&format!("127.0.0.1:{http}"), "received 0")?;
    let mut connections = Vec::new();
    for (port, path, sends) in [
        (raw, "/stream", ""),
        (raw, "/stream", "unacknowledged"),
        (http, "/stream", ""),
        (http, "/upgrade", "unacknowledged"),
    ] {
        let mut stream = connect(&format!("127.0.0.1:{port}"))?;
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
        );
        talk(&mut stream, &request, "first")?;
        connections.push((stream, port == raw, sends));
    }
    backend.host.cut()?;
    for (stream, _, sends) in &mut connections {
        stream.write_all(sends.as_bytes())?;
    }
    for (number, (mut stream, is_raw, _)) in connections.into_iter().enumerate() {
        let ended = stream.read_to_end(&mut Vec::new());
        let is_reset = ended
            .as_ref()
            .is_err_and(|it| it.kind() == ErrorKind::ConnectionReset);
        ensure!(
            is_reset || !is_raw && ended.is_ok(),
            "connection {number}: {ended:?}"
        );
    }
    backend.host.heal()
}

pub(crate) fn internal_network(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let port = free_port()?;
    cluster.ok("network create -d overlay --internal back")?;
    let server = "busybox sh -c 'echo here >/tmp/index.html; exec httpd -f -p 80 -h /tmp'";
    create(
        &cluster,
        &format!("--name web --network back -p {port}:80 {server}"),
    )?;
    let closed = cluster.run(&format!(
        "service create -d --no-resolve-image --stop-signal KILL --name closed --network back \
         -p mode=host,target=80 {IDLE}"
    ))?;
    ensure!(
        closed
            .stderr
            .contains("networks of the service are internal"),
        "{closed:?}"
    );
    gets(&format!("127.0.0.1:{port}"), "here")?;
    // A task without an ingress port reaches the service, and still has no route out.
    runs(&cluster, "closed", "1/1")?;
    let closed = container_of(&cluster, "closed")?;
    cluster.wait_for_output(
        &format!("exec {closed} wget -q -O - tasks.web"),
        "here",
        SETTLE_TIMEOUT,
    )?;
    let routes = cluster.ok(&format!("exec {closed} ip route"))?;
    ensure!(!routes.contains("default"), "{routes}");
    is_closed_off(lab, &cluster, &container_of(&cluster, "web")?, port)
}

/// Checks that a task with an ingress port has no neighbours and no way out.
fn is_closed_off(lab: &Lab, cluster: &Cluster, task: &str, port: u16) -> Result<()> {
    let host = lab.host_named(&cluster.node_of(task)?)?;
    let inspect = |format: &str| host.docker(&["inspect", "-f", format, task]);
    let networks = inspect("{{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}")?;
    ensure!(networks.trim() == "back flotilla-ingress", "{networks}");
    let address = inspect(r#"{{(index .NetworkSettings.Networks "flotilla-ingress").IPAddress}}"#)?;
    let fetch = format!("timeout 2 wget -qO- {}; true", address.trim());
    for network in ["bridge", "flotilla-ingress"] {
        let page = host.docker(&[
            "run",
            "--rm",
            "--network",
            network,
            "busybox",
            "sh",
            "-c",
            &fetch,
        ])?;
        ensure!(!page.contains("here"), "it is reached from {network}");
    }
    let other = lab.hosts().iter().find(|it| it.name() != host.name());
    let other = other.context("no other host")?.address();
    gets(&format!("{other}:{port}"), "here")?;
    let output = cluster.ok(&format!("exec {task} sh -c 'ping -c 1 -W 1 {other}; true'"))?;
    ensure!(output.contains(" 0 packets received"), "{output}");
    Ok(())
}
