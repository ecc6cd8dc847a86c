//! Containers on overlay networks keep their addresses and names when they are rescheduled.

use std::time::Duration;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::flotilla::Flotilla;
use integration::lab::Lab;
use integration::wait;

use crate::overlay::cluster::{HOSTNAME_SERVER, assert_no_leftovers, reaches, run};

/// Maximum time until the containers of a host run elsewhere.
const MOVE_TIMEOUT: Duration = Duration::from_secs(40);

const ADDRESS: &str = "{{.NetworkSettings.Networks.ov.IPAddress}}";

/// Waits until a container runs on another node than this one.
fn leaves(cluster: &Cluster, container: &str, node: &str) -> Result<()> {
    wait::until_true(
        &format!("{container} to leave {node}"),
        MOVE_TIMEOUT,
        || {
            let line =
                format!("inspect -f '{{{{.State.Running}}}} {{{{.Node.Name}}}}' {container}");
            let output = cluster.run(&line)?;
            Ok(output.stdout.starts_with("true ") && !output.stdout.contains(node))
        },
    )
}

pub(crate) fn chosen(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("network create -d overlay --subnet 172.28.0.0/16 ov")?;
    run(lab, &cluster, 0, "here", "")?;
    let elsewhere = format!("-e constraint:node!={}", lab.host(0).name());
    let db = format!(
        "--name db --hostname db --restart always --network ov --network-alias sql {elsewhere}"
    );
    cluster.assert_error(
        &format!("run -d --ip 172.28.200.1 {db} {HOSTNAME_SERVER}"),
        "choose one outside of its range 172.28.128.0/17",
    )?;
    cluster.ok(&format!("run -d --ip 172.28.0.10 {db} {HOSTNAME_SERVER}"))?;
    reaches(&cluster, "here", "sql", "db")?;
    cluster.assert_error(
        &format!("run -d --name other --ip 172.28.0.10 --network ov {HOSTNAME_SERVER}"),
        "is in use by container db",
    )?;
    cluster.ok("rm -f other")?;
    let is_kept = || {
        cluster.assert_output(&format!("inspect -f {ADDRESS} db"), "172.28.0.10")?;
        reaches(&cluster, "here", "172.28.0.10", "db")?;
        reaches(&cluster, "here", "sql", "db")
    };
    is_kept()?;
    let first = cluster.node_of("db")?;
    cluster.flotilla(&format!("node drain {first}"))?.ok()?;
    leaves(&cluster, "db", &first)?;
    is_kept()?;
    cluster.flotilla(&format!("node undrain {first}"))?.ok()?;
    let second = cluster.node_of("db")?;
    let lost = lab.host_named(&second)?;
    lost.power_off()?;
    leaves(&cluster, "db", &second)?;
    is_kept()?;
    lost.power_on()?;
    cluster.wait_until_ready(3)?;
    is_kept()?;
    cluster.ok("rm -f here db")?;
    cluster.ok("network rm ov")?;
    assert_no_leftovers(lab)
}

pub(crate) fn joined_later(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("network create -d overlay ov")?;
    run(lab, &cluster, 0, "here", "")?;
    let there = lab.host(2).name();
    cluster.ok(&format!(
        "run -d --name web --hostname web --restart always -e constraint:node=={there} {HOSTNAME_SERVER}"
    ))?;
    cluster.ok("network connect --alias www ov web")?;
    reaches(&cluster, "here", "www", "web")?;
    cluster.assert_output(
        "inspect -f '{{index .NetworkSettings.Networks.ov.Aliases 0}}' web",
        "www",
    )?;
    cluster.ok("network disconnect ov web")?;
    let is_unknown = || Ok(cluster.run("exec here nslookup www.")?.code != 0);
    wait::until_true("the name to go", MOVE_TIMEOUT, is_unknown)?;
    cluster.ok("rm -f here web")?;
    cluster.ok("network rm ov")?;
    assert_no_leftovers(lab)
}

pub(crate) fn by_default(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster
        .flotilla("settings default-network-driver=overlay")?
        .ok()?;
    let web = "    image: busybox\n    command: sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'\n";
    let project = Project::new(
        &cluster,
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
        reaches(&cluster, &format!("shop-web-{number}"), "172.28.0.10", "db")?;
    }
    let driver = "network ls --format '{{.Driver}} {{.Scope}}' --filter name=";
    cluster.assert_output(&format!("{driver}shop_default"), "overlay swarm")?;
    let again = project.run("up -d --scale web=6")?;
    ensure!(
        again.code == 0 && !again.stderr.contains("reat"),
        "{again:?}"
    );
    ensure!(project.containers()? == containers, "they were recreated");
    cluster.ok("network create local")?;
    cluster.assert_output(&format!("{driver}local"), "bridge local")?;
    project.ok("down -t 0")?;
    cluster.ok("network rm local")?;
    assert_no_leftovers(lab)
}

pub(crate) fn restored(lab: &Lab) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("backup");
    let data = dir.path().join("data");
    let first = Cluster::over(lab)?;
    first.ok("network create -d overlay ov")?;
    run(lab, &first, 0, "here", "--network-alias one")?;
    run(lab, &first, 1, "there", "")?;
    first
        .flotilla(&format!("backup {}", backup.display()))?
        .ok()?;
    // This container is not in the backup.
    run(lab, &first, 2, "late", "--network-alias new")?;
    let addresses =
        |cluster: &Cluster| cluster.ok(&format!("inspect -f {ADDRESS} here there late"));
    let before = addresses(&first)?;
    let restore = format!("restore {} --data {}", backup.display(), data.display());
    first.flotilla(&restore)?.ok()?;
    drop(first);
    let cluster = Cluster::behind(Flotilla::start_on(&data, &[])?, 3)?;
    for (from, name, to) in [
        ("here", "late", "late"),
        ("here", "new", "late"),
        ("there", "one", "here"),
        ("late", "there", "there"),
    ] {
        reaches(&cluster, from, name, to)?;
    }
    ensure!(addresses(&cluster)? == before, "they have other addresses");
    cluster.ok("rm -f here there late")?;
    cluster.ok("network rm ov")?;
    assert_no_leftovers(lab)
}
