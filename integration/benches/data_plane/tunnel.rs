//! Throughput and recovery of encrypted overlays.

use std::net::UdpSocket;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result};
use integration::agents::{self, TUNNEL};
use integration::bench::{Probe, Table, interleaved, time};
use integration::cluster::Cluster;
use integration::companion::Companion;
use integration::lab::{ClientNetwork, Lab, Traffic};
use integration::{install, wait, web};
use serde_json::Value;

use crate::TIMEOUT;

/// Longer than the 15 seconds after which a tunnel starts a new handshake.
const CUT: Duration = Duration::from_secs(18);

/// A client on the first host, and a server on the second.
struct Pair {
    client: ClientNetwork,
    server: ClientNetwork,
    address: String,
}

pub(crate) fn throughput(table: &mut Table, lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let _segmentation = lab.segment()?;
    let pairs = [
        overlay(lab, cluster, "secure", "--opt encrypted")?,
        wireguard_go(lab)?,
        overlay(lab, cluster, "plain", "")?,
    ];
    let mut probes = pairs.map(|pair| -> Probe<'_> { Box::new(move || gigabits(&pair)) });
    let rates = interleaved(5, &mut probes)?;
    table.part(
        "one TCP stream, MTU-sized frames, Gbit/s",
        ["baseline", "encrypted", "ratio"],
    );
    for (what, baseline, bound) in [
        ("wireguard-go, between the hosts", rates[1], 2.0),
        ("plain overlay", rates[2], 0.3),
    ] {
        table.at_least(
            what,
            &format!("{baseline:.2}"),
            &format!("{:.2}", rates[0]),
            rates[0] / baseline,
            bound,
        );
    }
    Ok(())
}

pub(crate) fn recovery(table: &mut Table, lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let pair = overlay(lab, cluster, "secure", "--opt encrypted")?;
    let mut stream = pair
        .client
        .run(|| web::connect(&format!("{}:7", pair.address)))?;
    let host = lab.host(1);
    let tunnel = agents::only(lab.host(1), TUNNEL)?;
    table.part(
        "until packets pass again",
        ["the fault took", "connection", "seconds"],
    );
    let mut measure = |what, fault: &dyn Fn() -> Result<()>| -> Result<()> {
        let started = Instant::now();
        fault()?;
        let ended = Instant::now();
        wait::until("a UDP echo", TIMEOUT, || round_trip(&pair).map(Some))?;
        let silence = ended.elapsed().as_secs_f64();
        web::talk(&mut stream, "alive", "alive")?;
        table.at_most(
            what,
            &time((ended - started).as_secs_f64()),
            "survived",
            silence,
            1.0,
        );
        Ok(())
    };
    measure("after the tunnel restarts", &|| {
        host.docker(&["restart", "-t0", &tunnel]).map(drop)
    })?;
    measure("after a cut heals", &|| {
        let cut = lab.block(&Traffic::between(&[lab.host(0).ip()], &[host.ip()]))?;
        let started = Instant::now();
        while started.elapsed() < CUT {
            // Unanswered packets make the tunnel notice the cut.
            drop(round_trip(&pair));
            thread::sleep(Duration::from_millis(100));
        }
        cut.end()
    })
}

fn overlay(lab: &Lab, cluster: &Cluster, name: &str, options: &str) -> Result<Pair> {
    cluster.ok(&format!(
        "network create -d overlay --attachable {options} {name}"
    ))?;
    let run = |index: usize| {
        let host = lab.host(index);
        let container = format!("{name}{index}");
        cluster.ok(&format!("run -d --name {container} --network {name} -e constraint:node=={} busybox nc -ll -p 7 -e cat", host.name()))?;
        ClientNetwork::of_container(host, &container)
    };
    let pair = Pair {
        client: run(0)?,
        server: run(1)?,
        address: cluster.ok(&format!(
            "inspect -f {{{{.NetworkSettings.Networks.{name}.IPAddress}}}} {name}1"
        ))?,
    };
    wait::until("a UDP echo", TIMEOUT, || round_trip(&pair).map(Some))?;
    Ok(pair)
}

/// Connects the hosts themselves, which spares the baseline the containers' bridges. The daemons end with the hosts.
fn wireguard_go(lab: &Lab) -> Result<Pair> {
    let programs = install::wireguard()?;
    let mut keys = Vec::new();
    for host in &lab.hosts()[..2] {
        for program in ["wg", "wireguard-go"] {
            fs::copy(programs.join(program), host.dir().join(program)).context(program)?;
        }
        keys.push(host.shell("cd /run/lab/host; ./wg genkey | tee wg.key | ./wg pubkey")?);
    }
    for (own, peer) in [(0, 1), (1, 0)] {
        lab.host(own).shell(&format!(
            "cd /run/lab/host
             setsid ./wireguard-go wg0 >wg.log 2>&1
             ./wg set wg0 private-key wg.key listen-port 51820 peer {} endpoint {}:51820 allowed-ips 192.168.78.0/24
             ip address add 192.168.78.1{own}/24 dev wg0
             ip link set wg0 mtu 1440 up", keys[peer].trim(), lab.host(peer).address()))?;
    }
    Ok(Pair {
        client: ClientNetwork::of_host(lab.host(0))?,
        server: ClientNetwork::of_host(lab.host(1))?,
        address: "192.168.78.11".to_owned(),
    })
}

fn gigabits(pair: &Pair) -> Result<f64> {
    let iperf3 = install::iperf3()?;
    let log = tempfile::NamedTempFile::new()?;
    let _server = pair.server.run(|| {
        Companion::start(
            Command::new(&iperf3).args(["-s", "--forceflush"]),
            log.path(),
        )
    })?;
    wait::until_true("iperf3 to listen", TIMEOUT, || {
        Ok(fs::read_to_string(&log)?.contains("listening"))
    })?;
    let mut client = Command::new("timeout");
    client
        .arg("30")
        .arg(&iperf3)
        .args(["-J", "-t2", "-C", "cubic", "-c", &pair.address]);
    let report: Value = serde_json::from_slice(&pair.client.run(|| Ok(client.output()?))?.stdout)?;
    let bits = report["end"]["sum_received"]["bits_per_second"].as_f64();
    Ok(bits.with_context(|| format!("iperf3 failed: {}", report["error"]))? / 1e9)
}

/// Sends one datagram each way. New sockets keep a late datagram from counting for a later attempt.
fn round_trip(pair: &Pair) -> Result<()> {
    let bind = || {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.set_read_timeout(Some(Duration::from_millis(50)))?;
        Ok(socket)
    };
    let client = pair.client.run(bind)?;
    let server = pair.server.run(bind)?;
    client.send_to(b"x", (pair.address.as_str(), server.local_addr()?.port()))?;
    server.send_to(b"x", server.recv_from(&mut [0])?.1)?;
    client.recv(&mut [0])?;
    Ok(())
}
