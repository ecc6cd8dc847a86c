//! The stock CLI through the context of `flotilla connect`.

use std::fs;

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::connect::Connect;
use integration::flotilla;
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::managers::{self, Managers};
use tempfile::TempDir;

use crate::cli::{contains, noise};

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("flotilla_connect_forwards_streams_and_builds", streams),
        case("flotilla_connect_updates_only_its_own_context", contexts),
        case(
            "flotilla_connect_fails_over_to_discovered_managers",
            failover,
        ),
    ]
}

fn streams(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints()[..1], &[])?;
    let connect = Connect::start(cluster.docker(), &[])?;
    let input = noise(3_000_000);
    contains(
        &connect
            .run_with("run --rm -i busybox wc -c", &input)?
            .ok()?,
        "3000000",
    )?;
    connect.ok("run -d --name it busybox sh -c 'echo begun; sleep 600'")?;
    let logs = cluster.on_terminal(&format!("-H {} logs -f it", connect.socket()))?;
    logs.expect("begun", crate::cli::WAIT_TIMEOUT)?;
    let exec = connect.run_with("exec -i it sh -c 'wc -c; exit 4'", &input)?;
    ensure!(exec.code == 4 && exec.stdout == "3000000\n", "{exec:?}");
    connect.ok("rm -f it")?;
    logs.finish(crate::cli::WAIT_TIMEOUT)?.ok()?;

    let dir = TempDir::new()?;
    fs::write(dir.path().join("data"), input)?;
    fs::write(dir.path().join("Dockerfile"), "FROM scratch\nCOPY data /\n")?;
    let dir = dir.path().display();
    connect.ok(&format!("build -t connected:1 {dir}"))?;
    connect.ok("create connected:1 true")?;
    // This driver speaks HTTP/2 without an upgrade.
    connect.ok(&format!(
        "buildx create --name direct --driver remote {}",
        connect.socket()
    ))?;
    connect
        .ok(&format!("buildx build --builder direct {dir}"))
        .map(drop)
}

fn contexts(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints()[..1], &[])?;
    let docker = cluster.docker();
    let manager = cluster.manager.unix();
    let refuses = |arguments: &[&str], expected| {
        let mut command = flotilla::command()?;
        docker.point(command.arg("connect").args(arguments))?;
        contains(&docker.finish(&mut command, b"")?.error_text()?, expected)
    };
    cluster.ok(&format!("context create pool --docker host={manager}"))?;
    refuses(&["--name", "pool"], "was not created by")?;
    refuses(&["--listen", &manager], "own socket")?;
    refuses(&[&lab.host(0).tcp()], "not a Flotilla manager")?;
    let first = Connect::start(docker, &["--context", "pool"])?;
    refuses(&[], "already running")?;
    drop(first);
    cluster.ok("context update flotilla --description edited")?;
    let second = Connect::start(docker, &["--context", "flotilla"])?;
    contains(&second.ok("version")?, "Flotilla")
}

fn failover(lab: &Lab) -> Result<()> {
    let mut managers = Managers::start(lab, 3)?;
    let address = |index| managers::address(lab.host(index));
    let dir = TempDir::new()?;
    let files = dir.path().join("alice");
    managers
        .flotilla(
            0,
            &format!("client-cert alice --role admin --out {}", files.display()),
        )?
        .ok()?;
    let first = format!("tcp://{}?tls={}", address(0), files.display());
    let connect = Connect::start(managers.docker(0), &[&first])?;
    contains(
        &connect
            .run_with("run -i --name before busybox wc -c", b"abc")?
            .ok()?,
        "3",
    )?;

    managers.kill(0)?;
    connect.ok("create --name killed busybox")?;
    managers.revive(0)?;
    managers.until_settled()?;

    let log = connect.log()?;
    let current = (0..3).find(|&index| log.trim_end().ends_with(&address(index)));
    let current = current.context(log)?;
    managers.hang(current)?;
    connect.ok("create --name silent busybox")?;
    ensure!(connect.ok("ps -aq")?.lines().count() == 3);
    managers.revive(current)
}
