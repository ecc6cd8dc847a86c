//! Stacks: several services from a compose file, at once.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::lab::Lab;
use integration::pool::Pool;
use integration::wait;

use crate::{SETTLED, container_of, runs, says_why, swarm};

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

/// Services that wait for each other. The test says when `db` is healthy and when `migrate` is done.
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
fn deploy(pool: &Pool, file: &str) -> Result<String> {
    let folder = tempfile::tempdir().context("no folder for temporary files")?;
    let path = folder.path().join("stack.yaml");
    std::fs::write(&path, file)?;
    let path = path.display();
    pool.ok(&format!(
        "stack deploy --prune --detach=true --resolve-image never -c {path} shop"
    ))
}

/// The containers of the stack, sorted.
fn containers(pool: &Pool) -> Result<Vec<String>> {
    let all = pool.ok("ps -q --filter label=com.docker.stack.namespace=shop")?;
    let mut all: Vec<_> = all.lines().map(str::to_owned).collect();
    all.sort();
    Ok(all)
}

pub(crate) fn whole_life(lab: &Lab) -> Result<()> {
    let pool = swarm(lab)?;
    deploy(&pool, FILE)?;
    runs(&pool, "shop_web", "2/2")?;
    runs(&pool, "shop_db", "1/1")?;
    pool.says("stack ls --format '{{.Name}} {{.Services}}'", "shop 2")?;
    let services = pool.ok("stack services --format {{.Name}} shop")?;
    ensure!(services.contains("shop_db"), "{services}");
    let tasks = pool.ok("stack ps --format {{.Name}} shop")?;
    ensure!(tasks.lines().count() == 3, "{tasks}");
    let web = containers(&pool)?;
    wait::until_true("web to have read from db", SETTLED, || {
        let first = pool.ok("ps -q --filter name=shop_web.1")?;
        let said = pool.run(&format!("exec {first} wget -qO- localhost"))?;
        Ok(said.stdout.trim() == "data")
    })?;
    // What has not changed stays as it is.
    deploy(&pool, FILE)?;
    std::thread::sleep(Duration::from_secs(3));
    ensure!(containers(&pool)? == web, "an unchanged stack was replaced");
    deploy(&pool, &FILE.replace("TIER: one", "TIER: two"))?;
    wait::until_true("only db to be replaced", SETTLED, || {
        let now = containers(&pool)?;
        let same = now.iter().filter(|id| web.contains(id)).count();
        Ok(now.len() == 3 && same == 2)
    })?;
    // Away, and back at once.
    pool.ok("stack rm --detach=true shop")?;
    deploy(&pool, FILE)?;
    runs(&pool, "shop_web", "2/2")?;
    pool.ok("stack rm shop")?;
    pool.comes_to_say("network ls -q --filter name=shop", "", SETTLED)?;
    pool.comes_to_say("ps -aq", "", SETTLED)
}

pub(crate) fn in_order(lab: &Lab) -> Result<()> {
    let pool = swarm(lab)?;
    let label = "com.flotilla.depends-on";
    for (option, why) in [
        (format!("--label {label}=db:well"), "must be a list"),
        (format!("--label {label}=db,"), "must be a list"),
        (format!("--label {label}=it"), "the service itself"),
        (format!("--container-label {label}=db"), "deploy.labels"),
    ] {
        pool.refuses(
            &format!("service create -d --no-resolve-image --name it {option} busybox"),
            why,
        )?;
    }
    deploy(&pool, ORDERED)?;
    says_why(&pool, "shop_web", "waits for service shop_db to be created")?;
    deploy(&pool, &format!("{ORDERED}{NEEDED}"))?;
    for (needed, waiting, state) in [
        ("shop_db", "shop_migrate", "be healthy"),
        ("shop_migrate", "shop_web", "complete"),
    ] {
        let container = wait::until(needed, SETTLED, || container_of(&pool, needed).map(Some))?;
        says_why(&pool, waiting, &format!("{needed} to {state}"))?;
        pool.says(&format!("ps -aq -f name={waiting}"), "")?;
        pool.ok(&format!("exec -d {container} touch /go"))?;
    }
    runs(&pool, "shop_web", "1/1")?;
    let web = container_of(&pool, "shop_web")?;
    deploy(&pool, ORDERED)?;
    pool.says("stack services --format {{.Name}} shop", "shop_web")?;
    pool.comes_to_say("ps -aq", &web, SETTLED)?;
    // A restart waits for nobody.
    pool.ok(&format!("kill {web}"))?;
    wait::until_true("another task", SETTLED, || {
        Ok(container_of(&pool, "shop_web")? != web)
    })
}
