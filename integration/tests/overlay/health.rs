//! The cluster says how its networks are: closed ports, and switches that do not work.

use std::fs::File;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::lab::{Host, Lab};
use integration::pool::Pool;
use integration::wait;

use crate::cluster::FOLLOWS;

/// Time limit until a change is seen. `docker info` is told what the last round has found.
const SEEN: Duration = Duration::from_secs(40);

/// Waits until the check of the network says this.
fn until_said(pool: &Pool, expected: &str) -> Result<()> {
    let mut last = String::new();
    let said = wait::until_true(&format!("`{expected}`"), SEEN, || {
        last = pool.flotilla("network check ov")?.stdout;
        Ok(last.contains(expected))
    });
    println!("{last}");
    said
}

/// Has a host drop what comes to the networks' port from another one, or take it again.
fn close(host: &Host, from: &Host, is_closed: bool) -> Result<()> {
    let change = if is_closed { "-I" } else { "-D" };
    let mut command = host.command("iptables")?;
    command.args([change, "INPUT", "-p", "udp", "--dport", "4793"]);
    let changed = command
        .args(["-s", from.address(), "-j", "DROP"])
        .output()?;
    let said = String::from_utf8_lossy(&changed.stderr);
    ensure!(changed.status.success(), "{said}");
    Ok(())
}

fn network_on_all(lab: &Lab) -> Result<Pool> {
    let pool = Pool::over(lab)?;
    pool.ok("network create -d overlay ov")?;
    for (index, host) in lab.hosts().iter().enumerate() {
        let node = host.name();
        pool.ok(&format!(
            "run -d --name c{index} --network ov -e constraint:node=={node} busybox sleep 600"
        ))?;
    }
    until_said(&pool, "Nothing is wrong")?;
    Ok(pool)
}

fn leave(pool: &Pool) -> Result<()> {
    pool.ok("rm -f c0 c1 c2")?;
    pool.ok("network rm ov")?;
    Ok(())
}

pub(crate) fn closed_ports(lab: &Lab) -> Result<()> {
    let pool = network_on_all(lab)?;
    let (first, second) = (lab.host(0), lab.host(1));
    close(second, first, true)?;
    let one_way = "no way from host1 to host2: UDP port 4793 is closed";
    until_said(&pool, one_way)?;
    let warning = format!("WARNING: network ov: {one_way}");
    wait::until_true("a warning", SEEN, || {
        let said = pool.run("info")?;
        Ok(format!("{}{}", said.stdout, said.stderr).contains(&warning))
    })?;
    close(first, second, true)?;
    until_said(
        &pool,
        "no way between host1 and host2: UDP port 4793 is closed",
    )?;
    close(first, second, false)?;
    close(second, first, false)?;
    until_said(&pool, "Nothing is wrong")?;
    leave(&pool)
}

pub(crate) fn a_switch(lab: &Lab) -> Result<()> {
    let pool = network_on_all(lab)?;
    let third = lab.host(2);
    let switch = third.docker(&["ps", "-q", "-f", "label=com.flotilla.switch"])?;
    third.docker(&["pause", switch.trim()])?;
    until_said(&pool, "the switch on host3 does not answer")?;
    // As the sentence advises.
    third.docker(&["rm", "-f", switch.trim()])?;
    until_said(&pool, "Nothing is wrong")?;
    leave(&pool)
}

/// The device of a killed switch stays for as long as somebody holds its network namespace.
pub(crate) fn a_blocked_number(lab: &Lab) -> Result<()> {
    let pool = network_on_all(lab)?;
    let third = lab.host(2);
    let switch = third.docker(&["ps", "-q", "-f", "label=com.flotilla.switch"])?;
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
    let renumbered = || pool.manager.log().matches("gets another number").count();
    wait::until_true("another number", 2 * SEEN, || Ok(renumbered() > 0))?;
    for (from, to) in [("c0", "c2"), ("c2", "c1"), ("c1", "c0")] {
        wait::until_true(&format!("{from} to reach {to}"), FOLLOWS, || {
            Ok(pool.run(&format!("exec {from} ping -c 1 -W 1 {to}"))?.code == 0)
        })?;
    }
    until_said(&pool, "Nothing is wrong")?;
    ensure!(renumbered() == 1, "one number was not enough");
    leave(&pool)
}
