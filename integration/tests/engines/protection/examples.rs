//! The examples in `docs/recovery/backups.md`.

use std::fs;

use anyhow::{Context, Result, ensure};
use integration::client::Docker;
use integration::cluster::Cluster;
use integration::lab::{Host, Lab};
use integration::managers::Managers;
use integration::protection::{
    TIMEOUT, cli_image, postgres_image, status, wait_for, wait_for_copy,
};
use integration::s3::S3;
use integration::wait;

use crate::protection::contains;

pub(super) const MANUAL: &str = include_str!("../../../../docs/recovery/backups.md");

pub(crate) fn postgresql(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let server = S3::start(lab)?;
    let manager = cluster.manager.unix();
    lab.each(postgres_image)?;
    cluster.ok("swarm init")?;
    server.connect(&manager)?;
    deploy(cluster.docker(), &server, "### PostgreSQL", "shop")?;
    let sql = |query| in_task(cluster.docker(), "shop_db", &["psql", "-Atc", query]);
    sql("create table orders as select generate_series(1, 1000) id")?;
    let copied = wait_for_copy(&manager, "shop_data")?;
    // The example's label schedules a backup at once. The manual one would queue behind it and its trial restore.
    wait_for(&manager, "shop_data", "the scheduled backup", |it| {
        it.last_backup.is_some() && it.last_verified.is_some()
    })?;
    cluster.flotilla("volume backup shop_data")?.ok()?;

    lab.host_named(&copied.node.context("no node")?)?
        .power_off()?;
    let standby = copied.standby.context("no standby")?;
    let running = "service ps -f desired-state=running --format {{.Node}} shop_db";
    cluster.wait_for_output(running, &standby, TIMEOUT)?;
    ensure!(sql("select sum(id) from orders")? == "500500");

    // Only restic and a plain engine are left.
    cluster.manager.kill()?;
    server.restic("restore latest --path /volumes/shop_data --target out --no-lock")?;
    let host = lab.host_named(&standby)?;
    let restored = host.dir().join("restored");
    fs::rename(server.dir().join("out/volumes/shop_data"), &restored)?;
    let mount = format!("{}:/var/lib/postgresql/data", restored.display());
    host.docker(&[
        "run",
        "-d",
        "--name",
        "restored",
        "-v",
        &mount,
        "postgres:15",
    ])?;
    let sum = in_task(
        host.client(),
        "restored",
        &["psql", "-Atc", "select sum(id) from orders"],
    )?;
    ensure!(sum == "500500");
    Ok(())
}

pub(crate) fn ci_server(lab: &Lab) -> Result<()> {
    let server = S3::start(lab)?;
    let mut managers = Managers::start_as_programs(lab, 3)?;
    lab.each(cli_image)?;
    managers.run(0, "swarm init")?.ok()?;
    server.connect(&managers.unix(0))?;
    deploy(managers.docker(0), &server, "### A CI server", "ci")?;
    let build = |managers: &Managers<'_>, at, name: &str| {
        let job = format!(
            "docker run --rm -e constraint:node==host{} busybox echo {name} >>builds",
            at + 1
        );
        in_task(
            managers.docker(at),
            "ci_server",
            &["sh", "-c", &format!("{job} && cat builds")],
        )
    };
    build(&managers, 0, "first")?;
    let copied = wait_for_copy(&managers.unix(0), "ci_home")?;
    managers.flotilla(0, "volume backup ci_home")?.ok()?;

    let is_lost = |host: &Host| Some(host.name()) == copied.node.as_deref();
    let lost = lab.hosts().iter().position(is_lost).context("no node")?;
    lab.host(lost).power_off()?;
    managers.kill(lost)?;
    let survivor = (lost + 1) % 3;
    wait::until_true("the failover", TIMEOUT, || {
        Ok(status(&managers.unix(survivor), "ci_home")?.node == copied.standby)
    })?;
    let builds = build(&managers, survivor, "second")?;
    ensure!(builds == "first\nsecond", "{builds}");

    for index in (0..3).filter(|it| *it != lost) {
        managers.kill(index)?;
    }
    contains(
        &server.restic("dump --no-lock --path /volumes/ci_home latest /volumes/ci_home/builds")?,
        "first",
    )
}

/// Deploys the stack file that follows a heading of the manual.
pub(super) fn deploy(docker: &Docker, server: &S3, heading: &str, stack: &str) -> Result<()> {
    let block = || {
        MANUAL
            .split_once(heading)?
            .1
            .split_once("```yaml")?
            .1
            .split_once("```")
    };
    let path = server.dir().join("stack.yaml");
    let (file, _) = block().context("no example")?;
    fs::write(&path, file)?;
    let mut deploy = docker.command()?;
    deploy.args([
        "stack",
        "deploy",
        "--detach",
        "--resolve-image=never",
        stack,
        "-c",
    ]);
    docker
        .finish(deploy.arg(path).env("DB_PASSWORD", "secret"), b"")?
        .ok()
        .map(drop)
}

/// Runs a command in the container with this name, as soon as it accepts it.
pub(super) fn in_task(docker: &Docker, name: &str, command: &[&str]) -> Result<String> {
    wait::until(&format!("{name} to run {command:?}"), TIMEOUT, || {
        let id = docker
            .run(&["ps", "-q", "-f", &format!("name={name}")])?
            .ok()?;
        docker
            .run(&[&["exec", &id], command].concat())?
            .ok()
            .map(Some)
    })
}
