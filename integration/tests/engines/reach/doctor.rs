//! `flotilla doctor` on healthy and faulty hosts.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use integration::client::Output;
use integration::lab::{Change, Lab};
use integration::{flotilla, wait};
use tempfile::NamedTempFile;

use crate::reach::{PLAIN, SSH, TLS, WAIT_TIMEOUT, contains, ends, engines};

/// The checks of a host that every cluster needs.
const CHECKS: [&str; 7] = [
    "engine",
    "kernel",
    "clock",
    "overlay port",
    "volume copy port",
    "manager port",
    "overlay",
];

pub(crate) fn healthy_hosts(lab: &Lab) -> Result<()> {
    let settings = NamedTempFile::new()?;
    let passes = |setting: &str, checks: &[&str]| {
        fs::write(&settings, format!("engine = {:?}\n{setting}", engines(lab)))?;
        let output = run(lab, doctor(lab)?.arg("--config").arg(settings.path()))?.ok()?;
        for check in CHECKS.iter().chain(checks) {
            let count = output.matches(&format!("ok   {check}:")).count();
            ensure!(count == 3, "{check}: {output}");
        }
        let lines = 3 * (1 + CHECKS.len() + checks.len());
        ensure!(output.lines().count() == lines, "{output}");
        Ok(())
    };
    passes(
        "encryption = 'off'",
        &["published ports", "task ports", "health port", "MTU"],
    )?;

    // A security group with the manual's table of ports, and a link with a small MTU.
    let mut changes = vec![set_small_mtu(lab)?];
    for host in lab.hosts() {
        for rule in [
            "INPUT -i eth0 -p udp ! --dport 4794 -j DROP",
            "INPUT -i eth0 -p tcp --syn -m multiport ! --dports 22,2375,2376,4794,4796 -j DROP",
            "FORWARD -i eth0 -j DROP",
        ] {
            changes.push(host.insert_rule(rule)?);
        }
    }
    passes("", &["relay", "relay port"])?;
    ends(lab)
}

pub(crate) fn faulty_hosts(lab: &Lab) -> Result<()> {
    faults_with_encryption(lab)?;
    faults_without_encryption(lab)
}

fn faults_with_encryption(lab: &Lab) -> Result<()> {
    let plain = lab.host(PLAIN);
    let tls = lab.host(TLS);
    let _faults = [
        plain.insert_rule("INPUT -p udp --dport 4794 -j DROP")?,
        tls.insert_rule("INPUT -p tcp --dport 4794 -j DROP")?,
    ];
    let output = run(lab, doctor(lab)?.args(&engines(lab)[..SSH]))?;
    ensure!(output.code == 1, "exit code {}", output.code);
    contains(&output.stderr, "3 checks failed")?;
    for expected in [
        &format!(
            "FAIL overlay port: UDP 4794 is blocked from {}",
            tls.address()
        ),
        &format!(
            "FAIL relay port: TCP 4794 is blocked from {}",
            plain.address()
        ),
        "FAIL relay: this machine cannot connect to TCP 4794",
    ] {
        contains(&output.stdout, expected)?;
    }
    let opt_outs = output.stdout.matches("--encryption off").count();
    ensure!(opt_outs == 3, "{opt_outs} failures name the way to opt out");

    // A single host needs no tunnel.
    run(lab, doctor(lab)?.arg(plain.tcp()))?.ok().map(drop)
}

fn faults_without_encryption(lab: &Lab) -> Result<()> {
    let plain = lab.host(PLAIN);
    let tls = lab.host(TLS);
    let ssh = lab.host(SSH);
    let _faults = [
        plain.insert_rule("INPUT -p udp --dport 4793 -j DROP")?,
        ssh.insert_rule("INPUT -p tcp --dport 2376 -j DROP")?,
        ssh.insert_rule("FORWARD -p tcp -j DROP")?,
        set_small_mtu(lab)?,
        // Nothing needs these ports now.
        tls.insert_rule("INPUT -p udp --dport 4794 -j DROP")?,
        tls.insert_rule("INPUT -p tcp --dport 4794 -j DROP")?,
    ];
    let no_sshd = format!("ssh://root@{}", plain.address());
    let output = run(
        lab,
        doctor(lab)?
            .arg("--encryption=off")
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
        doctor(lab)?
            .args(["--encryption=off", "--mtu=1350"])
            .args(&engines(lab)[..SSH]),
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

fn set_small_mtu(lab: &Lab) -> Result<Change> {
    lab.host(TLS)
        .change("ip link set eth0 mtu 1400", "ip link set eth0 mtu 1500")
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
