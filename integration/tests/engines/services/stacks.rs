//! Stacks: several services deployed from one compose file.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::wait;

use crate::services::{SETTLE_TIMEOUT, container_of, runs, swarm, wait_for_task_error};

const FILE: &str = "services:
  web:
    image: busybox
    command: sh -c 'until wget -qO /tmp/index.html db; do sleep 0.2; done; exec httpd -f -p 80 -h /tmp'
    deploy:
      replicas: 2
  db:
    image: busybox
    command: sh -c 'echo data >/tmp/index.html; exec httpd -f -p 80 -h /tmp'
    environment:
      TIER: one
";

/// Services with dependencies. The test controls when `db` is healthy and when `migrate` completes.
const ORDERED: &str = "services:
  web:
    image: busybox
    command: sleep 600
    deploy:
      restart_policy: {delay: 1s}
      labels:
        com.flotilla.depends-on: db,migrate:completed
";
const NEEDED: &str = "  migrate:
    image: busybox
    command: sh -c 'until test -e /go; do sleep 0.2; done'
    deploy:
      mode: replicated-job
      labels:
        com.flotilla.depends-on: db:healthy
  db:
    image: busybox
    command: sleep 600
    stop_signal: KILL
    healthcheck: {test: test -e /go, interval: 1s, retries: 600}
";

/// Deploys this file as the stack `shop`.
fn deploy(cluster: &Cluster, file: &str) -> Result<String> {
    let dir = tempfile::tempdir().context("no directory for temporary files")?;
    let path = dir.path().join("stack.yaml");
    std::fs::write(&path, file)?;
    let path = path.display();
    cluster.ok(&format!(
        "stack deploy --prune --detach=true --resolve-image never -c {path} shop"
    ))
}

/// Returns the containers of the stack, sorted.
fn containers(cluster: &Cluster) -> Result<Vec<String>> {
    let all = cluster.ok("ps -q --filter label=com.docker.stack.namespace=shop")?;
    let mut all: Vec<_> = all.lines().map(str::to_owned).collect();
    all.sort();
    Ok(all)
}

pub(crate) fn full_lifecycle(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    deploy(&cluster, FILE)?;
    runs(&cluster, "shop_web", "2/2")?;
    runs(&cluster, "shop_db", "1/1")?;
    cluster.assert_output("stack ls --format '{{.Name}} {{.Services}}'", "shop 2")?;
    let services = cluster.ok("stack services --format {{.Name}} shop")?;
    ensure!(services.contains("shop_db"), "{services}");
    let tasks = cluster.ok("stack ps --format {{.Name}} shop")?;
    ensure!(tasks.lines().count() == 3, "{tasks}");
    let web = containers(&cluster)?;
    wait::until_true("web to have read from db", SETTLE_TIMEOUT, || {
        let first = cluster.ok("ps -q --filter name=shop_web.1")?;
        let output = cluster.run(&format!("exec {first} wget -qO- localhost"))?;
        Ok(output.stdout.trim() == "data")
    })?;
    // Unchanged services are not restarted.
    deploy(&cluster, FILE)?;
    std::thread::sleep(Duration::from_secs(3));
    ensure!(
        containers(&cluster)? == web,
        "an unchanged stack was replaced"
    );
    deploy(&cluster, &FILE.replace("TIER: one", "TIER: two"))?;
    wait::until_true("only db to be replaced", SETTLE_TIMEOUT, || {
        let now = containers(&cluster)?;
        let same = now.iter().filter(|id| web.contains(id)).count();
        Ok(now.len() == 3 && same == 2)
    })?;
    // Remove the stack and redeploy it immediately.
    cluster.ok("stack rm --detach=true shop")?;
    deploy(&cluster, FILE)?;
    runs(&cluster, "shop_web", "2/2")?;
    cluster.ok("stack rm shop")?;
    cluster.wait_for_output("network ls -q --filter name=shop", "", SETTLE_TIMEOUT)?;
    cluster.wait_for_output("ps -aq", "", SETTLE_TIMEOUT)
}

pub(crate) fn in_order(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let label = "com.flotilla.depends-on";
    for (option, why) in [
        (format!("--label {label}=db:well"), "must be a list"),
        (format!("--label {label}=db,"), "must be a list"),
        (format!("--label {label}=it"), "the service itself"),
        (format!("--container-label {label}=db"), "deploy.labels"),
    ] {
        cluster.assert_error(
            &format!("service create -d --no-resolve-image --name it {option} busybox"),
            why,
        )?;
    }
    deploy(&cluster, ORDERED)?;
    wait_for_task_error(
        &cluster,
        "shop_web",
        "waits for service shop_db to be created",
    )?;
    deploy(&cluster, &format!("{ORDERED}{NEEDED}"))?;
    for (needed, waiting, state) in [
        ("shop_db", "shop_migrate", "be healthy"),
        ("shop_migrate", "shop_web", "complete"),
    ] {
        let container = wait::until(needed, SETTLE_TIMEOUT, || {
            container_of(&cluster, needed).map(Some)
        })?;
        wait_for_task_error(&cluster, waiting, &format!("{needed} to {state}"))?;
        cluster.assert_output(&format!("ps -aq -f name={waiting}"), "")?;
        cluster.ok(&format!("exec -d {container} touch /go"))?;
    }
    runs(&cluster, "shop_web", "1/1")?;
    let web = container_of(&cluster, "shop_web")?;
    deploy(&cluster, ORDERED)?;
    cluster.assert_output("stack services --format {{.Name}} shop", "shop_web")?;
    cluster.wait_for_output("ps -aq", &web, SETTLE_TIMEOUT)?;
    // A restart does not wait for dependencies.
    cluster.ok(&format!("kill {web}"))?;
    wait::until_true("another task", SETTLE_TIMEOUT, || {
        Ok(container_of(&cluster, "shop_web")? != web)
    })
}
