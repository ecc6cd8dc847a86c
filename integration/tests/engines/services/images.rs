//! Images from a registry: pinned ones that need credentials, and tags that move.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::lab::{Host, Lab};
use integration::registry::{PASSWORD, Registry, USER};
use integration::wait;

use crate::services::{
    SETTLE_TIMEOUT, container_of, create, files, nodes_of, runs, swarm, update, wait_for_task_error,
};

/// The start of the credentials as the CLI sends them: `{"username":"keeper",` in Base64.
const AS_SENT: &str = "eyJ1c2VybmFtZSI6ImtlZXBlciIs";

/// Pushes an image with this text in `/it`, and leaves it on no node. Returns its digest.
fn publish(cluster: &Cluster, name: &str, text: &str) -> Result<String> {
    cluster.ok(&format!(
        "run --name draft busybox sh -c 'echo {text} >/it'"
    ))?;
    cluster.ok(&format!("commit draft {name}"))?;
    cluster.ok("rm draft")?;
    let output = cluster.ok(&format!("push {name}"))?;
    cluster.ok(&format!("rmi {name}"))?;
    let digest = output
        .split_whitespace()
        .find(|word| word.starts_with("sha256:"));
    Ok(digest.context("no digest")?.to_owned())
}

pub(crate) fn private(lab: &Lab) -> Result<()> {
    let registry = Registry::private(lab)?;
    let mut cluster = swarm(lab)?;
    let name = format!("{}/some/it:1", registry.address());
    cluster.ok(&format!(
        "login -u {USER} -p {PASSWORD} {}",
        registry.address()
    ))?;
    let pinned = format!("{name}@{}", publish(&cluster, &name, "first")?);
    cluster.ok(&format!(
        "service create -d --restart-condition none --name denied {name}"
    ))?;
    wait_for_task_error(&cluster, "denied", "no basic auth credentials")?;
    cluster.ok("service rm denied")?;
    cluster.ok(&format!(
        "service create -d --with-registry-auth --replicas 0 --name web {name} sleep 600"
    ))?;
    cluster.assert_output(
        "service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} web",
        &pinned,
    )?;

    // The tag moves on, and only the data directory still has the password.
    publish(&cluster, &name, "second")?;
    cluster.ok(&format!("logout {}", registry.address()))?;
    cluster.manager.kill()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    cluster.ok("service scale -d web=1")?;
    runs(&cluster, "web", "1/1")?;
    let data = cluster.manager.data();
    ensure!(
        files::has(&data, "encrypted by a newer version")?,
        "the search finds nothing"
    );
    for secret in [PASSWORD, AS_SENT] {
        ensure!(!files::has(&data, secret)?, "{secret} is on the disk");
        ensure!(
            !cluster.manager.log().contains(secret),
            "{secret} is in the log"
        );
    }

    drop(registry);
    cluster.ok("service scale -d web=3")?;
    runs(&cluster, "web", "3/3")?;
    outlives_the_node_that_pulled(lab, &cluster, &pinned)
}

fn outlives_the_node_that_pulled(lab: &Lab, cluster: &Cluster, pinned: &str) -> Result<()> {
    let knows_digest = |host: &&Host| host.docker(&["image", "inspect", pinned]).is_ok();
    let pulled: Vec<_> = lab.hosts().iter().filter(knows_digest).collect();
    ensure!(pulled.len() == 1, "{} nodes know the digest", pulled.len());
    let lost = pulled[0].name();
    pulled[0].cut()?;
    let there = format!("service ps -q -f desired-state=running -f node={lost} web");
    cluster.wait_for_output(&there, "", SETTLE_TIMEOUT)?;
    runs(cluster, "web", "3/3")?;
    for node in nodes_of(cluster, "web")? {
        let host = lab.host_named(&node)?;
        for container in host.ps(&["-q"])?.lines() {
            ensure!(host.docker(&["exec", container, "cat", "/it"])? == "first");
        }
    }
    Ok(())
}

/// Pushes an image with this text in `/it` from a host that is not in the cluster.
fn publish_from(host: &Host, name: &str, text: &str) -> Result<()> {
    let write = format!("echo {text} >/it");
    host.docker(&["run", "--name", text, "busybox", "sh", "-c", &write])?;
    host.docker(&["commit", text, name])?;
    host.docker(&["push", name]).map(drop)
}

/// Waits until the tasks of the service `web` are not those in `before`, and have these texts in `/it`.
fn replaced(cluster: &Cluster, before: &str, texts: &[&str]) -> Result<()> {
    wait::until_true(&format!("new tasks with {texts:?}"), SETTLE_TIMEOUT, || {
        let running = cluster.ok("ps -q -f name=web.")?;
        let new = running.lines().filter(|id| !before.contains(id));
        let found = new.map(|id| cluster.ok(&format!("exec {id} cat /it")));
        let found = found.collect::<Result<Vec<_>>>()?;
        ensure!(found == texts, "they have {found:?}");
        Ok(true)
    })
}

pub(crate) fn unpinned(lab: &Lab) -> Result<()> {
    let registry = Registry::start(lab)?;
    let cluster = Cluster::of(&lab.endpoints()[..2], &[])?;
    cluster.ok("swarm init")?;
    let name = format!("{}/some/it:1", registry.address());
    let tasks = || cluster.ok("ps -q -f name=web.");
    let force = |texts: &[&str]| {
        let before = tasks()?;
        update(&cluster, "--force web")?;
        replaced(&cluster, &before, texts)
    };
    // The registry has never had the tag.
    cluster.ok("run --name draft busybox sh -c 'echo local >/it'")?;
    cluster.ok(&format!("commit draft {name}"))?;
    let options = "--replicas 2 --update-parallelism 0";
    create(&cluster, &format!("--name web {options} {name} sleep 600"))?;
    replaced(&cluster, "", &["local"; 2])?;

    publish_from(lab.host(2), &name, "first")?;
    force(&["first"; 2])?;
    publish_from(lab.host(2), &name, "second")?;
    let before = tasks()?;
    cluster.ok("service scale -d web=3")?;
    replaced(&cluster, &before, &["second"])?;

    // The registry accepts connections and never responds.
    let address = registry.address().to_owned();
    drop(registry);
    let mut silent = None;
    wait::until_true("the registry's port to be free", SETTLE_TIMEOUT, || {
        silent = Some(TcpListener::bind(&address)?);
        Ok(true)
    })?;
    let before = tasks()?;
    let victim = container_of(&cluster, "web")?;
    cluster.ok(&format!("kill {victim}"))?;
    let killed = Instant::now();
    replaced(&cluster, &before, &["second"])?;
    let took = killed.elapsed();
    ensure!(took < Duration::from_secs(10), "a restart took {took:?}");
    force(&["second"; 3])?;
    drop(silent);
    Ok(())
}
