//! Traffic between containers in encrypted overlay networks.

use std::net::UdpSocket;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use integration::agents::{self, TUNNEL};
use integration::cluster::Cluster;
use integration::lab::{Host, Lab, Traffic};
use integration::wait;

use crate::data_plane::TIMEOUT;
use crate::data_plane::traffic::{
    MARKER, assert_encrypted, echo, echo_connection, large_echo, udp_echo, udp_socket, under_load,
};
use crate::data_plane::workloads::{ECHO, Member, member, reaches, service};

const CREATE: &str = "network create -d overlay --attachable --opt encrypted";

pub(crate) fn features(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let capture = lab.capture()?;
    let (here, there) = pair(lab, cluster)?;
    cluster.assert_output("exec here cat /sys/class/net/eth0/mtu", "1440")?;
    large_echo(&here.network.run(|| echo_connection(&there.address, 7))?)?;
    here.network
        .run(|| udp_echo(&there.address, 7, &there.network))?;
    service(
        cluster,
        "api",
        &format!("--network ov --constraint node.hostname==host3 {ECHO}"),
    )?;
    reaches(cluster, "here", "api", "api")?;
    reaches(cluster, "here", "tasks.api", "api")?;
    cluster.ok("service rm api")?;

    cluster.ok(&format!("{CREATE} --internal closed"))?;
    member(cluster, lab.host(0), "closed", "inner1")?;
    let inner = member(cluster, lab.host(1), "closed", "inner2")?;
    reaches(cluster, "inner1", "inner2", "inner2")?;
    let outside = lab.gateway();
    cluster.ok(&format!("exec here ping -c1 {outside}"))?;
    for (from, to) in [
        ("inner1", &outside),
        ("inner1", &there.address),
        ("here", &inner.address),
    ] {
        cluster.ends_with(&format!("exec {from} ping -c1 -W1 {to}"), 1)?;
    }
    cluster.ok("rm -f inner1 inner2 there")?;

    cluster.ok(&format!("run -d --name db --hostname db --restart always --stop-signal KILL --network ov --ip 172.28.0.10 \
         -e constraint:node!=host1 {ECHO}"))?;
    reaches(cluster, "here", "172.28.0.10", "db")?;
    let node = cluster.node_of("db")?;
    cluster
        .flotilla(&format!("node drain --wait {node}"))?
        .ok()?;
    ensure!(cluster.node_of("db")? != node, "db is still on {node}");
    reaches(cluster, "here", "172.28.0.10", "db")?;
    reaches(cluster, "db", "here", "here")?;
    assert_encrypted(capture)?;
    cluster.ok("rm -f here db")?;
    cluster.ok("network rm ov closed")?;
    lab.each(agents::wait_until_removed)
}

pub(crate) fn keys(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let first = lab.host(0);
    let second = lab.host(1);
    let capture = lab.capture()?;
    let (here, there) = pair(lab, cluster)?;
    let third = member(cluster, lab.host(2), "ov", "third")?;
    assert_source_is_checked(&there, &here, &third.address)?;
    let mut stream = here.network.run(|| echo_connection(&there.address, 7))?;
    for [command, flag] in [["restart", "-t0"], ["rm", "-f"]] {
        second.docker(&[command, flag, &agents::only(second, TUNNEL)?])?;
        echo(&mut stream).with_context(|| format!("after `docker {command}` of the tunnel"))?;
    }
    under_load(
        || echo(&mut stream),
        || {
            cluster.flotilla("settings key-rotation=5s")?.ok()?;
            lab.each(|host| (0..2).try_for_each(|_| rotates(host)))
        },
    )?;

    let is_peer = |expected: bool| {
        wait::until_true(
            &format!("host3 being a peer to be {expected}"),
            TIMEOUT,
            || {
                let peers = &agents::tunnel_status(first)?["peers"];
                Ok(peers.get("host2").is_some() && peers.get("host3").is_some() == expected)
            },
        )
    };
    reaches(cluster, "third", "here", "here")?;
    is_peer(true)?;
    cluster.flotilla("node rm -f host3")?.ok()?;
    is_peer(false)?;
    wait::until_true("host3 to have no tunnel", TIMEOUT, || {
        Ok(agents::names(lab.host(2), TUNNEL)?.is_empty())
    })?;
    let ping = lab
        .host(2)
        .client()
        .run(&["exec", "third", "ping", "-c1", "-W1", &here.address])?;
    ensure!(ping.code != 0, "a removed node still reaches the network");
    echo(&mut stream)?;
    assert_encrypted(capture)
}

pub(crate) fn bad_paths(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let path = Traffic::between(&[lab.host(0).ip()], &[lab.host(1).ip()]);
    let _segmentation = lab.segment()?;
    let capture = lab.capture()?;
    let narrow = lab.limit_mtu(&path, 1360)?;
    let (here, there) = pair(lab, cluster)?;
    large_echo(&here.network.run(|| echo_connection(&there.address, 7))?)?;
    narrow.end()?;

    let blocked = lab.block_udp(&path, 4794)?;
    let sender = here.network.run(|| udp_socket(0))?;
    let receiver = there.network.run(|| udp_socket(7))?;
    let send = || {
        Ok(sender
            .send_to(MARKER.as_bytes(), (there.address.as_str(), 7))
            .map(drop)?)
    };
    under_load(send, || {
        wait::until_true("`network check` to name the port", TIMEOUT, || {
            let check = cluster.flotilla("network check")?;
            Ok(check.code != 0 && (check.stdout + &check.stderr).contains("UDP port 4794"))
        })
    })?;
    ensure!(
        receiver.recv(&mut [0; 64]).is_err(),
        "traffic bypassed the tunnel"
    );
    blocked.end()?;
    reaches(cluster, "here", "there", "there")?;
    wait::until("`network check` to pass", TIMEOUT, || {
        cluster.flotilla("network check")?.ok().map(Some)
    })?;
    assert_encrypted(capture)
}

/// Creates the network `ov` with the containers `here` and `there` on the first two hosts.
fn pair(lab: &Lab, cluster: &Cluster) -> Result<(Member, Member)> {
    cluster.ok(&format!("{CREATE} --subnet 172.28.0.0/16 ov"))?;
    let here = member(cluster, lab.host(0), "ov", "here")?;
    let there = member(cluster, lab.host(1), "ov", "there")?;
    reaches(cluster, "here", "there", "there")?;
    Ok((here, there))
}

/// Fails if a datagram arrives with the source address `foreign`, which belongs to another node.
fn assert_source_is_checked(from: &Member, to: &Member, foreign: &str) -> Result<()> {
    let server = to.network.run(|| udp_socket(9))?;
    let target = (to.address.as_str(), 9);
    from.network.run(|| {
        let added = Command::new("ip")
            .args(["address", "add", foreign, "dev", "lo"])
            .status()?;
        ensure!(added.success(), "cannot add the address {foreign}");
        let sockets = [UdpSocket::bind((foreign, 0))?, udp_socket(0)?];
        let source = wait::until("a datagram", TIMEOUT, || {
            for socket in &sockets {
                socket.send_to(b"x", target)?;
            }
            Ok(Some(server.recv_from(&mut [0])?.1.ip().to_string()))
        })?;
        ensure!(source == from.address, "a datagram arrived from {source}");
        Ok(())
    })
}

fn rotates(host: &Host) -> Result<()> {
    let mut first = None;
    wait::until_true(&format!("a new key on {}", host.name()), TIMEOUT, || {
        let key = &agents::tunnel_status(host)?["keys"]["current"];
        ensure!(!key.is_null(), "the report has no key");
        Ok(first.get_or_insert_with(|| key.clone()) != key)
    })
}
