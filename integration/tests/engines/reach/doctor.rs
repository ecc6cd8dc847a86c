//! `flotilla doctor` on healthy and faulty hosts.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use integration::client::Output;
use integration::lab::Lab;
use integration::{flotilla, wait};
use tempfile::NamedTempFile;

use crate::reach::{PLAIN, SSH, TLS, WAIT_TIMEOUT, contains, ends, engines};

pub(crate) fn healthy_hosts(lab: &Lab) -> Result<()> {
    let settings = NamedTempFile::new()?;
    fs::write(&settings, format!("engine = {:?}", engines(lab)))?;
    let output = run(lab, doctor(lab)?.arg("--config").arg(settings.path()))?.ok()?;
    for check in [
        "engine",
        "kernel",
        "clock",
        "published ports",
        "overlay port",
        "MTU",
        "encrypted overlay port",
        "encrypted ingress port",
        "health port",
        "volume copy port",
        "manager port",
        "task ports",
        "overlay",
        "encrypted overlay",
    ] {
        ensure!(
            output.matches(&format!("ok   {check}:")).count() == 3,
            "{output}"
        );
    }
    ends(lab)
}

pub(crate) fn faulty_hosts(lab: &Lab) -> Result<()> {
    let plain = lab.host(PLAIN);
    let tls = lab.host(TLS);
    let ssh = lab.host(SSH);
    let _faults = [
        plain.insert_rule("INPUT -p udp --dport 4793 -j DROP")?,
        ssh.insert_rule("INPUT -p tcp --dport 2376 -j DROP")?,
        ssh.insert_rule("FORWARD -p tcp -j DROP")?,
        tls.change("ip link set eth0 mtu 1400", "ip link set eth0 mtu 1500")?,
    ];
    let no_sshd = format!("ssh://root@{}", plain.address());
    let output = run(
        lab,
        doctor(lab)?
            .args(engines(lab))
            .args([no_sshd, plain.unix()]),
    )?;
    ensure!(output.code == 1, "exit code {}", output.code);
    contains(&output.stderr, "6 checks failed")?;
    for expected in [
        &format!(
            "FAIL overlay port: UDP 4793 is blocked from {},{}",
            tls.address(),
            ssh.address()
        ),
        "com.docker.network.driver.mtu=1350",
        "FAIL published ports",
        "WARN manager port: TCP 2376 is blocked",
        "fix: does sshd run there",
        &format!("the same ID as {}", plain.tcp()),
    ] {
        contains(&output.stdout, expected)?;
    }

    // The printed fixes work.
    let mut quoted = output.stdout.split('`');
    let fix = quoted.find(|it| it.contains("-p udp")).context("no fix")?;
    let _fix = plain.change(fix, &fix.replace("-I", "-D"))?;
    run(
        lab,
        doctor(lab)?.arg("--mtu=1350").args(&engines(lab)[..SSH]),
    )?
    .ok()?;
    Ok(())
}

pub(crate) fn interrupted(lab: &Lab) -> Result<()> {
    let host = lab.host(SSH);
    // Connections that time out keep the check running.
    let _fault = host.insert_rule("INPUT -p tcp --dport 2376 -j DROP")?;
    let before = objects(lab)?;
    let mut terminal = host
        .client()
        .start_on_terminal(doctor(lab)?.args(engines(lab)))?;
    wait::until_true("the probe's image", WAIT_TIMEOUT, || {
        Ok(!host
            .docker(&["images", "-q", "flotilla-doctor"])?
            .is_empty())
    })?;
    terminal.send("\x03")?;
    let output = terminal.finish(3 * WAIT_TIMEOUT)?;
    contains(&output.stdout, "interrupted")?;
    ensure!(output.code == 1, "exit code {}", output.code);
    ensure!(objects(lab)? == before, "objects remain on the hosts");
    ends(lab)
}

pub(crate) fn broken_connection(lab: &Lab) -> Result<()> {
    let host = lab.host(SSH);
    let before = objects(lab)?;
    let kills = host
        .client()
        .on_terminal(&["events", "--filter", "event=kill"])?;
    let terminal = host
        .client()
        .start_on_terminal(doctor(lab)?.args(engines(lab)))?;
    // Only the cleanup kills containers.
    kills.expect("flotilla-doctor", 3 * WAIT_TIMEOUT)?;
    lab.ssh()?.kill_logins()?;
    terminal.finish(3 * WAIT_TIMEOUT)?.ok()?;
    ensure!(objects(lab)? == before, "objects remain on the hosts");
    ends(lab)
}

fn doctor(lab: &Lab) -> Result<Command> {
    let path = format!("{}:{}", lab.ssh()?.path().display(), std::env::var("PATH")?);
    let mut command = flotilla::command()?;
    command.arg("doctor").env("PATH", path);
    Ok(command)
}

/// Runs the doctor, and fails if it leaves anything on a host.
fn run(lab: &Lab, command: &mut Command) -> Result<Output> {
    let before = objects(lab)?;
    let output = lab.host(PLAIN).client().finish(command, b"")?;
    println!("{}", output.stdout);
    ensure!(objects(lab)? == before, "objects remain on the hosts");
    Ok(output)
}

fn objects(lab: &Lab) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for host in lab.hosts() {
        for list in [
            ["ps", "-aq"],
            ["images", "-aq"],
            ["network", "ls"],
            ["volume", "ls"],
        ] {
            all.extend(host.docker(&list)?.lines().map(str::to_owned));
        }
    }
    all.sort();
    Ok(all)
}
