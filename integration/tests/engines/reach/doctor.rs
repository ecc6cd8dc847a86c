//! `flotilla doctor` on healthy and faulty hosts.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use integration::client::Output;
use integration::lab::{Host, Lab};
use integration::{flotilla, wait};
use tempfile::NamedTempFile;

use crate::reach::{PLAIN, SSH, TLS, WAIT_TIMEOUT, contains, ends, engines};

pub(crate) fn healthy_hosts(lab: &Lab) -> Result<()> {
    let settings = NamedTempFile::new()?;
    fs::write(&settings, format!("engine = {:?}", engines(lab)))?;
    let output = run(lab, doctor(lab)?.arg("--config").arg(settings.path()))?.ok()?;
    for check in [
        "engine",
        "clock",
        "published ports",
        "overlay port",
        "MTU",
        "manager port",
    ] {
        ensure!(
            output.matches(&format!("ok   {check}:")).count() == 3,
            "{output}"
        );
    }
    ends(lab)
}

pub(crate) fn faulty_hosts(lab: &Lab) -> Result<()> {
    let (plain, tls, ssh) = (lab.host(PLAIN), lab.host(TLS), lab.host(SSH));
    let _faults = [
        Fault::firewall(plain, "INPUT -p udp --dport 4793")?,
        Fault::firewall(ssh, "INPUT -p tcp --dport 2376")?,
        Fault::firewall(ssh, "FORWARD -p tcp")?,
        Fault::new(
            tls,
            "ip link set eth0 mtu 1400",
            "ip link set eth0 mtu 1500",
        )?,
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
    let _fix = Fault::new(plain, fix, &fix.replace("-I", "-D"))?;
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
    let _fault = Fault::firewall(host, "INPUT -p tcp --dport 2376")?;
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

fn doctor(lab: &Lab) -> Result<Command> {
    let path = format!("{}:{}", lab.ssh()?.path().display(), std::env::var("PATH")?);
    let mut command = Command::new(flotilla::binary()?);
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
        for list in ["ps", "images"] {
            all.extend(host.docker(&[list, "-aq"])?.lines().map(str::to_owned));
        }
    }
    all.sort();
    Ok(all)
}

/// A change to a host's network that is undone on drop.
struct Fault(Command);

impl Fault {
    fn new(host: &Host, apply: &str, undo: &str) -> Result<Self> {
        let status = host.command("sh")?.args(["-c", apply]).status()?;
        ensure!(status.success(), "`{apply}` failed");
        let mut command = host.command("sh")?;
        command.args(["-c", undo]);
        Ok(Self(command))
    }

    fn firewall(host: &Host, rule: &str) -> Result<Self> {
        let line = |action| format!("iptables {action} {rule} -j DROP");
        Self::new(host, &line("-I"), &line("-D"))
    }
}

impl Drop for Fault {
    fn drop(&mut self) {
        drop(self.0.status());
    }
}
