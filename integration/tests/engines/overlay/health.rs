//! Overlay health reports: blocked ports and broken switches.

use std::fs::File;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::lab::{Host, Lab};
use integration::wait;

use crate::overlay::cluster::PROPAGATION_TIMEOUT;

/// Timeout for a change to be reported. `docker info` shows the result of the latest check.
const REPORT_TIMEOUT: Duration = Duration::from_secs(40);

/// Waits until the network check reports this text.
fn wait_for_report(cluster: &Cluster, expected: &str) -> Result<()> {
    let mut last = String::new();
    let output = wait::until_true(&format!("`{expected}`"), REPORT_TIMEOUT, || {
        last = cluster.flotilla("network check ov")?.stdout;
        Ok(last.contains(expected))
    });
    println!("{last}");
    output
}

/// Blocks or unblocks a host's overlay port for traffic from another host.
fn close(host: &Host, from: &Host, is_closed: bool) -> Result<()> {
    let change = if is_closed { "-I" } else { "-D" };
    let mut command = host.command("iptables")?;
    command.args([change, "INPUT", "-p", "udp", "--dport", "4793"]);
    let changed = command
        .args(["-s", from.address(), "-j", "DROP"])
        .output()?;
    let output = String::from_utf8_lossy(&changed.stderr);
    ensure!(changed.status.success(), "{output}");
    Ok(())
}

/// Creates a plain network. `data_plane` has the faults of encrypted ones.
fn network_on_all(lab: &Lab) -> Result<Cluster> {
    let cluster = Cluster::over(lab)?;
    cluster.flotilla("settings encryption=off")?.ok()?;
    cluster.ok("network create -d overlay ov")?;
    for (index, host) in lab.hosts().iter().enumerate() {
        let node = host.name();
        cluster.ok(&format!(
            "run -d --name c{index} --network ov -e constraint:node=={node} busybox sleep 600"
        ))?;
    }
    wait_for_report(&cluster, "No problems found")?;
    Ok(cluster)
}

fn leave(cluster: &Cluster) -> Result<()> {
    cluster.ok("rm -f c0 c1 c2")?;
    cluster.ok("network rm ov")?;
    Ok(())
}

/// Waits until the first host's switch sends the frames for the second host's container to that host alone.
fn wait_for_destination(lab: &Lab, cluster: &Cluster) -> Result<()> {
    let mac = cluster.ok("inspect -f {{.NetworkSettings.Networks.ov.MacAddress}} c1")?;
    let entry = format!("{mac} dev overlay0 dst {} ", lab.host(1).address());
    let first = lab.host(0);
    let switch = first.docker(&["ps", "-q", "-f", "name=flotilla-switch", "-f", "network=ov"])?;
    let pid = first.docker(&["inspect", "-f", "{{.State.Pid}}", switch.trim()])?;
    wait::until_true(&entry, PROPAGATION_TIMEOUT, || {
        let entries = first.shell(&format!("nsenter -n -t {} bridge fdb", pid.trim()))?;
        Ok(entries.contains(&entry))
    })
}

pub(crate) fn closed_ports(lab: &Lab) -> Result<()> {
    let cluster = network_on_all(lab)?;
    wait_for_destination(lab, &cluster)?;
    let first = lab.host(0);
    let second = lab.host(1);
    close(second, first, true)?;
    let one_way = "no connectivity from host1 to host2: UDP port 4793 is closed";
    wait_for_report(&cluster, one_way)?;
    let warning = format!("WARNING: network ov: {one_way}");
    wait::until_true("a warning", REPORT_TIMEOUT, || {
        let output = cluster.run("info")?;
        Ok(format!("{}{}", output.stdout, output.stderr).contains(&warning))
    })?;
    close(first, second, true)?;
    wait_for_report(
        &cluster,
        "no connectivity between host1 and host2: UDP port 4793 is closed",
    )?;
    close(first, second, false)?;
    close(second, first, false)?;
    wait_for_report(&cluster, "No problems found")?;
    leave(&cluster)
}

pub(crate) fn a_switch(lab: &Lab) -> Result<()> {
    let cluster = network_on_all(lab)?;
    let third = lab.host(2);
    let switch = third.ps(&["-q", "-f", "label=com.flotilla.switch"])?;
    third.docker(&["pause", switch.trim()])?;
    wait_for_report(&cluster, "the switch on host3 does not respond")?;
    // Follow the advice in the message.
    third.docker(&["rm", "-f", switch.trim()])?;
    wait_for_report(&cluster, "No problems found")?;
    leave(&cluster)
}

/// A killed switch's device remains while any process holds its network namespace.
pub(crate) fn a_blocked_number(lab: &Lab) -> Result<()> {
    let cluster = network_on_all(lab)?;
    let third = lab.host(2);
    let switch = third.ps(&["-q", "-f", "label=com.flotilla.switch"])?;
    let pid = third.docker(&["inspect", "-f", "{{.State.Pid}}", &switch])?;
    let _held = File::open(format!(
        "/proc/{}/root/proc/{pid}/ns/net",
        third.first_pid()?
    ))?;
    ensure!(
        third
            .command("kill")?
            .args(["-KILL", &pid])
            .status()?
            .success()
    );
    let renumbered = || cluster.manager.log().matches("gets another number").count();
    wait::until_true(
        "another number",
        2 * REPORT_TIMEOUT,
        || Ok(renumbered() > 0),
    )?;
    for (from, to) in [("c0", "c2"), ("c2", "c1"), ("c1", "c0")] {
        wait::until_true(
            &format!("{from} to reach {to}"),
            PROPAGATION_TIMEOUT,
            || {
                Ok(cluster
                    .run(&format!("exec {from} ping -c 1 -W 1 {to}"))?
                    .code
                    == 0)
            },
        )?;
    }
    wait_for_report(&cluster, "No problems found")?;
    ensure!(renumbered() == 1, "one number was not enough");
    leave(&cluster)
}
