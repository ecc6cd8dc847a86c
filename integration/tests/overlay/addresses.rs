//! Containers on overlay networks keep their addresses and names when they are rescheduled.

use std::time::Duration;

use anyhow::{Result, ensure};
use integration::compose::Project;
use integration::flotilla::Flotilla;
use integration::lab::Lab;
use integration::pool::Pool;
use integration::wait;

use crate::cluster::{HOSTNAME_SERVER, assert_no_leftovers, reaches, run};

/// Maximum time until the containers of a host run elsewhere.
const MOVE_TIMEOUT: Duration = Duration::from_secs(40);

const ADDRESS: &str = "{{.NetworkSettings.Networks.ov.IPAddress}}";

/// Waits until a container runs on another node than this one.
fn leaves(pool: &Pool, container: &str, node: &str) -> Result<()> {
    wait::until_true(
        &format!("{container} to leave {node}"),
        MOVE_TIMEOUT,
        || {
            let line =
                format!("inspect -f '{{{{.State.Running}}}} {{{{.Node.Name}}}}' {container}");
            let output = pool.run(&line)?;
            Ok(output.stdout.starts_with("true ") && !output.stdout.contains(node))
        },
    )
}

pub(crate) fn chosen(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    pool.ok("network create -d overlay --subnet 172.28.0.0/16 ov")?;
    run(lab, &pool, 0, "here", "")?;
    let elsewhere = format!("-e constraint:node!={}", lab.host(0).name());
    let db = format!(
        "--name db --hostname db --restart always --network ov --network-alias sql {elsewhere}"
    );
    pool.assert_error(
        &format!("run -d --ip 172.28.200.1 {db} {HOSTNAME_SERVER}"),
        "choose one outside of its range 172.28.128.0/17",
    )?;
    pool.ok(&format!("run -d --ip 172.28.0.10 {db} {HOSTNAME_SERVER}"))?;
    reaches(&pool, "here", "sql", "db")?;
    pool.assert_error(
        &format!("run -d --name other --ip 172.28.0.10 --network ov {HOSTNAME_SERVER}"),
        "is in use by container db",
    )?;
    pool.ok("rm -f other")?;
    let is_kept = || {
        pool.assert_output(&format!("inspect -f {ADDRESS} db"), "172.28.0.10")?;
        reaches(&pool, "here", "172.28.0.10", "db")?;
        reaches(&pool, "here", "sql", "db")
    };
    is_kept()?;
    let first = pool.node_of("db")?;
    pool.flotilla(&format!("node drain {first}"))?.ok()?;
    leaves(&pool, "db", &first)?;
    is_kept()?;
    pool.flotilla(&format!("node undrain {first}"))?.ok()?;
    let second = pool.node_of("db")?;
    let lost = lab.host_named(&second)?;
    lost.power_off()?;
    leaves(&pool, "db", &second)?;
    is_kept()?;
    lost.power_on()?;
    pool.wait_until_ready(3)?;
    is_kept()?;
    pool.ok("rm -f here db")?;
    pool.ok("network rm ov")?;
    assert_no_leftovers(lab)
}

pub(crate) fn joined_later(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    pool.ok("network create -d overlay ov")?;
    run(lab, &pool, 0, "here", "")?;
    let there = lab.host(2).name();
    pool.ok(&format!(
        "run -d --name web --hostname web --restart always -e constraint:node=={there} {HOSTNAME_SERVER}"
    ))?;
    pool.ok("network connect --alias www ov web")?;
    reaches(&pool, "here", "www", "web")?;
    pool.assert_output(
        "inspect -f '{{index .NetworkSettings.Networks.ov.Aliases 0}}' web",
        "www",
    )?;
    pool.ok("network disconnect ov web")?;
    let is_unknown = || Ok(pool.run("exec here nslookup www.")?.code != 0);
    wait::until_true("the name to go", MOVE_TIMEOUT, is_unknown)?;
    pool.ok("rm -f here web")?;
    pool.ok("network rm ov")?;
    assert_no_leftovers(lab)
}

pub(crate) fn by_default(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    pool.flotilla("settings default-network-driver=overlay")?
        .ok()?;
    let web = "    image: busybox\n    command: sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'\n";
    let project = Project::new(
        &pool,
        "shop",
        &format!(
            "services:\n  web:\n{web}  db:\n{web}    hostname: db\n    networks:\n      default:\n        ipv4_address: 172.28.0.10\n\
             networks:\n  default:\n    ipam:\n      config:\n        - subnet: 172.28.0.0/16\n"
        ),
    )?;
    project.ok("up -d --scale web=6")?;
    let containers = project.containers()?;
    let nodes = containers.iter().map(|(_, node)| node);
    let nodes: std::collections::BTreeSet<_> = nodes.collect();
    ensure!(nodes.len() == 3, "the containers are on {nodes:?}");
    for number in 1..=6 {
        reaches(&pool, &format!("shop-web-{number}"), "172.28.0.10", "db")?;
    }
    let driver = "network ls --format '{{.Driver}} {{.Scope}}' --filter name=";
    pool.assert_output(&format!("{driver}shop_default"), "overlay swarm")?;
    let again = project.run("up -d --scale web=6")?;
    ensure!(
        again.code == 0 && !again.stderr.contains("reat"),
        "{again:?}"
    );
    ensure!(project.containers()? == containers, "they were recreated");
    pool.ok("network create local")?;
    pool.assert_output(&format!("{driver}local"), "bridge local")?;
    project.ok("down -t 0")?;
    pool.ok("network rm local")?;
    assert_no_leftovers(lab)
}

pub(crate) fn restored(lab: &Lab) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (backup, data) = (dir.path().join("backup"), dir.path().join("data"));
    let first = Pool::over(lab)?;
    first.ok("network create -d overlay ov")?;
    run(lab, &first, 0, "here", "--network-alias one")?;
    run(lab, &first, 1, "there", "")?;
    first
        .flotilla(&format!("backup {}", backup.display()))?
        .ok()?;
    // This container is not in the backup.
    run(lab, &first, 2, "late", "--network-alias new")?;
    let addresses = |pool: &Pool| pool.ok(&format!("inspect -f {ADDRESS} here there late"));
    let before = addresses(&first)?;
    let restore = format!("restore {} --data {}", backup.display(), data.display());
    first.flotilla(&restore)?.ok()?;
    drop(first);
    let pool = Pool::behind(Flotilla::start_on(&data, &[])?, 3)?;
    for (from, name, to) in [
        ("here", "late", "late"),
        ("here", "new", "late"),
        ("there", "one", "here"),
        ("late", "there", "there"),
    ] {
        reaches(&pool, from, name, to)?;
    }
    ensure!(addresses(&pool)? == before, "they have other addresses");
    pool.ok("rm -f here there late")?;
    pool.ok("network rm ov")?;
    assert_no_leftovers(lab)
}
