//! `flotilla network check` names what keeps encrypted traffic from passing.

use anyhow::{Result, ensure};
use integration::agents::{self, ALL, TUNNEL};
use integration::cluster::Cluster;
use integration::lab::{ClientNetwork, Lab, Traffic};
use integration::wait;

use crate::data_plane::TIMEOUT;
use crate::data_plane::traffic::udp_socket;
use crate::data_plane::workloads::{member, reaches};

pub(crate) fn problems(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let host = lab.host(1);
    let occupant = ClientNetwork::of_host(host)?.run(|| udp_socket(4794))?;
    cluster.ok("network create -d overlay --attachable ov")?;
    member(cluster, lab.host(0), "ov", "here")?;
    member(cluster, host, "ov", "there")?;
    check_reports(
        cluster,
        "on host2 has failed: UDP port 4794 is already in use",
    )?;
    drop(occupant);
    reaches(cluster, "here", "there", "there")?;

    let blocked = lab.block_udp(&Traffic::one_way(&[lab.host(0).ip()], &[host.ip()]), 4794)?;
    check_reports(cluster, "handshakes from host1 do not arrive at host2")?;
    check_reports(cluster, "`flotilla settings encryption=off`")?;
    blocked.end()?;

    // The switch gets a device file without a driver, and has to create its device again.
    let tunnel = agents::only(host, TUNNEL)?;
    let switch = agents::names(host, ALL)?
        .into_iter()
        .find(|it| *it != tunnel);
    let pid = host.docker(&[
        "inspect",
        "-f",
        "{{.State.Pid}}",
        &switch.unwrap_or_default(),
    ])?;
    let file = format!("/proc/{pid}/root/dev/net/tun");
    host.shell(&format!(
        "rm {file}; mknod {file} c 0 0; nsenter -n -t {pid} ip link delete overlay0"
    ))?;
    check_reports(cluster, "run `modprobe tun` on the host")?;
    host.shell(&format!("rm {file}"))?;
    reaches(cluster, "here", "there", "there")
}

fn check_reports(cluster: &Cluster, expected: &str) -> Result<()> {
    wait::until_true(
        &format!("`network check` to report: {expected}"),
        TIMEOUT,
        || {
            let check = cluster.flotilla("network check")?;
            let text = check.stdout + &check.stderr;
            ensure!(check.code != 0 && text.contains(expected), "{text}");
            Ok(true)
        },
    )
}
