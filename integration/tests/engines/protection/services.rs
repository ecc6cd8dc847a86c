//! The protected volumes of services.

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::lab::Lab;
use integration::protection::{TIMEOUT, postgres_image, status, wait_for, wait_for_copy};
use integration::s3::S3;

use super::contains;
use super::examples::{deploy, in_task};

/// The manual's PostgreSQL stack moves to its standby, and then off a drained node.
pub(crate) fn moves(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let server = S3::start(lab)?;
    let manager = cluster.manager.unix();
    lab.each(postgres_image)?;
    cluster.ok("swarm init")?;
    server.connect(&manager)?;
    deploy(cluster.docker(), &server, "### PostgreSQL", "shop")?;
    let sql = |query| in_task(cluster.docker(), "shop_db", &["psql", "-Atc", query]);
    sql("create table orders as select 1 id")?;
    let standby = wait_for_copy(&manager, "shop_data")?
        .standby
        .context("no standby")?;
    let running = "service ps -f desired-state=running --format {{.Node}} shop_db";

    sql("insert into orders values (2)")?;
    cluster
        .flotilla(&format!("volume move shop_data {standby}"))?
        .ok()?;
    cluster.wait_for_output(running, &standby, TIMEOUT)?;
    ensure!(sql("select sum(id) from orders")? == "3");

    sql("insert into orders values (4)")?;
    cluster
        .flotilla(&format!("node drain {standby} --with-volumes --wait"))?
        .ok()?;
    let node = status(&manager, "shop_data")?.node.context("no node")?;
    ensure!(node != standby, "the drain has left the volume behind");
    cluster.wait_for_output(running, &node, TIMEOUT)?;
    ensure!(sql("select sum(id) from orders")? == "7");
    cluster.assert_output("service ps --format {{.Error}} shop_db", "")
}

pub(crate) fn labels(_: &Lab, cluster: &mut Cluster) -> Result<()> {
    let manager = cluster.manager.unix();
    let deploy = |labels: &str| {
        let file = format!(
            "{{services: {{app: {{image: busybox, command: [sleep, '1000'], stop_signal: KILL, volumes: ['data:/v']}}}}, \
             volumes: {{data: {{labels: {{{labels}}}}}}}}}"
        );
        let line = "stack deploy --detach=false --resolve-image=never -c - shop";
        let output = cluster.run_with(line, file.as_bytes())?;
        let warnings = output.stderr.clone();
        output.ok().map(|_| warnings)
    };
    cluster.ok("swarm init")?;
    deploy("")?;
    contains(
        &deploy("com.flotilla.failover: auto")?,
        "needs the option replica",
    )?;
    deploy("com.flotilla.failover: auto, com.flotilla.replica: 1s")?;
    wait_for_copy(&manager, "shop_data")?;
    cluster.ok("volume create --label com.flotilla.replica=2s shop_data")?;
    wait_for(&manager, "shop_data", "the new label", |it| {
        it.options["replica"] == "2s" && it.options["failover"] == "auto"
    })?;
    labels_in_compose(cluster)
}

/// With `--yes`, Compose would delete the volume if it found it outdated.
fn labels_in_compose(cluster: &Cluster) -> Result<()> {
    let manager = cluster.manager.unix();
    let file = |labels: &str| {
        format!(
            "{{services: {{db: {{image: busybox, command: [sleep, '1000'], stop_signal: KILL, volumes: ['data:/v']}}}}, \
             volumes: {{data: {{labels: {{{labels}}}}}}}}}"
        )
    };
    let project = Project::new(cluster, "relabel", &file(""))?;
    project.ok("up -d")?;
    project.ok("exec -T db touch /v/row")?;
    for (interval, is_down) in [("1s", false), ("2s", false), ("3s", true)] {
        if is_down {
            project.ok("down")?;
        }
        project.write(
            "compose.yaml",
            &file(&format!("com.flotilla.replica: {interval}")),
        )?;
        project.ok("up -d --yes")?;
        project.ok("exec -T db ls /v/row")?;
        ensure!(status(&manager, "relabel_data")?.options["replica"] == interval);
    }
    project.is_up_to_date()?;

    let node = project.node()?;
    project.ok("down -v")?;
    ensure!(cluster.run("volume inspect relabel_data")?.code != 0);
    cluster.ok("volume prune -af")?;
    cluster.ok(&format!("volume create {node}/relabel_data"))?;
    project.ok("up -d --yes")?;
    project.ok("exec -T db ls /v/row")?;

    // A fresh start on the same node renames the removed volume.
    let pinned = format!("environment: ['constraint:node=={node}'], image:");
    let pinned = file("com.flotilla.replica: 1s").replace("image:", &pinned);
    project.write("compose.yaml", &pinned)?;
    project.ok("down -v")?;
    project.ok("up -d")?;
    ensure!(project.ok("exec -T db ls /v")?.is_empty());
    let volumes = cluster.ok("volume ls -q")?;
    let prefix = format!("{node}/relabel_data.removed-");
    let Some(old) = volumes.lines().find(|it| it.starts_with(&prefix)) else {
        anyhow::bail!("the removed volume is gone: {volumes}");
    };
    cluster.ok(&format!("run --rm -v {old}:/old busybox ls /old/row"))?;

    // Flotilla does not know the value of a variable, so Compose recreates this volume, which is not protected yet.
    let project = Project::new(cluster, "unread", &file(""))?;
    project.ok("up -d")?;
    project.ok("exec -T db touch /v/row")?;
    let labels = "com.flotilla.replica: '${EVERY:-1s}'";
    project.write("compose.yaml", &file(labels))?;
    project.ok("up -d --yes")?;
    let volumes = cluster.ok("volume ls -q")?;
    let Some(old) = volumes.lines().find(|it| it.contains("/unread_data")) else {
        anyhow::bail!("the recreated volume is gone: {volumes}");
    };
    cluster.ok(&format!("run --rm -v {old}:/old busybox ls /old/row"))?;
    Ok(())
}
