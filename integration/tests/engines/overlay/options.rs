//! Network and container options take effect on all hosts.

use std::fs::File;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsFd as _;
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use flotilla_protocol::Subnet;
use integration::cluster::Cluster;
use integration::lab::{Host, Lab};
use integration::wait;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::overlay::cluster::{PROPAGATION_TIMEOUT, address, assert_no_leftovers, reaches, run};

pub(crate) fn of_networks(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--overlay-pool", "172.29.0.0/16"])?;
    cluster.assert_error(
        "network create -d overlay --subnet 172.28.0.0/27 ov",
        "too few addresses",
    )?;
    for (options, range, mtu) in [
        (
            "-o com.docker.network.driver.mtu=1300",
            "172.29.0.0/16",
            1300,
        ),
        (
            "--subnet 172.28.0.0/16 --ip-range 172.28.5.0/24",
            "172.28.5.0/24",
            1440,
        ),
        ("--subnet 172.28.0.0/26 --internal", "172.28.0.0/26", 1440),
    ] {
        cluster.ok(&format!(
            "network create -d overlay --label tier=one {options} ov"
        ))?;
        let range: Subnet = range.parse().map_err(|_| anyhow!("no subnet"))?;
        let is_internal = options.contains("--internal");
        let names = ["c0", "c1", "c2"];
        for (index, name) in names.iter().enumerate() {
            run(lab, &cluster, index, name, "")?;
        }
        for (from, to) in names.iter().zip(["c1", "c2", "c0"]) {
            let address = address(&cluster, from)?;
            ensure!(range.contains(address), "{options}: {address}");
            reaches(&cluster, from, to, to)?;
            cluster.assert_output(
                &format!("exec {from} cat /sys/class/net/eth0/mtu"),
                &mtu.to_string(),
            )?;
            cluster.ok(&format!("exec {from} ping -c 1 -s {} {to}", mtu - 28))?;
            let outside = cluster.run(&format!("exec {from} ping -c 1 -W 2 {}", lab.gateway()))?;
            ensure!((outside.code != 0) == is_internal, "{options}: {outside:?}");
        }
        cluster.assert_output("network ls -f label=tier=one --format {{.Name}}", "ov")?;
        cluster.assert_output(
            "network inspect -f '{{.Labels}} {{.Internal}}' ov",
            &format!("map[tier:one] {is_internal}"),
        )?;
        cluster.ok("rm -f c0 c1 c2")?;
        cluster.ok("network rm ov")?;
    }
    assert_no_leftovers(lab)
}

/// Each host has a name server of its own, so that a response shows which one a container used.
pub(crate) fn of_names(lab: &Lab) -> Result<()> {
    let configure = |host: &Host, script: &str| {
        let status = host.command("sh")?.args(["-c", script]).status()?;
        ensure!(status.success(), "`{script}` failed on {}", host.name());
        Ok(())
    };
    let own = |host: &Host| format!("echo nameserver {} >/etc/resolv.conf", host.address());
    let outcome = lab.each(|host| configure(host, &own(host)));
    let outcome = outcome.and_then(|()| with_own_name_servers(lab));
    lab.each(|host| configure(host, "cp /run/lab/host/resolv.conf /etc/resolv.conf"))?;
    outcome
}

fn with_own_name_servers(lab: &Lab) -> Result<()> {
    let servers: Vec<_> = lab.hosts().iter().map(name_server).collect::<Result<_>>()?;
    let cluster = Cluster::over(lab)?;
    cluster.ok("network create -d overlay ov")?;
    thread::scope(|scope| {
        let asking = scope.spawn(|| outside_names(lab, &cluster));
        while !asking.is_finished() {
            servers
                .iter()
                .zip(0..)
                .for_each(|(socket, index)| drop(answer(socket, index)));
        }
        asking.join().map_err(|_| anyhow!("api1 thread panicked"))?
    })?;
    healthy_first(lab, &cluster)
}

fn outside_names(lab: &Lab, cluster: &Cluster) -> Result<()> {
    for (index, next) in [(0_u8, 1_u8), (1, 2), (2, 0)] {
        let usual = format!("usual{index}");
        let own = format!("own{index}");
        let server = lab.host(next.into()).address();
        run(lab, cluster, index.into(), &usual, "")?;
        run(lab, cluster, index.into(), &own, &format!("--dns {server}"))?;
        finds(cluster, &usual, "outside.example", &[outside(index)])?;
        finds(cluster, &own, "outside.example", &[outside(next)])?;
        reaches(cluster, &own, "usual0", "usual0")?;
        cluster.assert_output(
            &format!("inspect -f {{{{.HostConfig.Dns}}}} {own}"),
            &format!("[{server}]"),
        )?;
    }
    Ok(())
}

fn healthy_first(lab: &Lab, cluster: &Cluster) -> Result<()> {
    let options = "--network-alias api --health-cmd 'test -e /tmp/well' --health-interval 1s --health-retries 1";
    run(lab, cluster, 1, "api1", options)?;
    run(lab, cluster, 2, "api2", options)?;
    let a = address(cluster, "api1")?;
    let b = address(cluster, "api2")?;
    for (change, expected) in [
        ("api1 true", &[a, b][..]),
        ("api1 touch /tmp/well", &[a]),
        ("api2 touch /tmp/well", &[a, b]),
        ("api1 rm /tmp/well", &[b]),
    ] {
        cluster.ok(&format!("exec {change}"))?;
        finds(cluster, "usual0", "api", expected)?;
    }
    Ok(())
}

/// Waits until a container resolves a name to exactly these addresses.
fn finds(cluster: &Cluster, container: &str, name: &str, expected: &[Ipv4Addr]) -> Result<()> {
    wait::until_true(
        &format!("{container} to find {name} at {expected:?}"),
        PROPAGATION_TIMEOUT,
        || {
            let output = cluster.ok(&format!("exec {container} nslookup -type=a {name}."))?;
            let lines = output
                .lines()
                .filter_map(|line| line.strip_prefix("Address: "));
            let found: Vec<Ipv4Addr> = lines.filter_map(|text| text.parse().ok()).collect();
            ensure!(
                found.len() == expected.len() && expected.iter().all(|one| found.contains(one)),
                "{output}"
            );
            Ok(true)
        },
    )
}

/// Returns the address that the name server of a host gives for any name.
pub(crate) const fn outside(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, 1 + host)
}

/// Returns the socket that receives a host's DNS queries.
pub(crate) fn name_server(host: &Host) -> Result<UdpSocket> {
    let network = File::open(format!("/proc/{}/ns/net", host.first_pid()?))?;
    let open = || {
        move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
        let socket = UdpSocket::bind((host.address(), 53))?;
        socket.set_read_timeout(Some(Duration::from_millis(10)))?;
        Ok(socket)
    };
    thread::scope(|scope| scope.spawn(open).join()).map_err(|_| anyhow!("api1 thread panicked"))?
}

/// Responds to one pending query, if any.
pub(crate) fn answer(socket: &UdpSocket, host: u8) -> Result<()> {
    /// A successful DNS reply with one question and one answer.
    const HEAD: [u8; 10] = [0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0];
    /// An A record for the queried name, with a TTL of zero.
    const RECORD: [u8; 12] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4];
    let mut query = [0; 512];
    let (length, client) = socket.recv_from(&mut query)?;
    let id = &query[..2];
    let question = &query[12..length.max(12)];
    let reply = [id, &HEAD, question, &RECORD, &outside(host).octets()];
    socket.send_to(&reply.concat(), client)?;
    Ok(())
}
