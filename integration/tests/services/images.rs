//! Images from a private registry.

use anyhow::{Context, Result, ensure};
use integration::lab::{Host, Lab};
use integration::pool::Pool;
use integration::registry::{PASSWORD, Registry, USER};

use crate::{SETTLED, files, nodes_of, runs, says_why, swarm};

/// The start of the credentials as the CLI sends them: `{"username":"keeper",` in Base64.
const AS_SENT: &str = "eyJ1c2VybmFtZSI6ImtlZXBlciIs";

/// Pushes an image with this text in `/it`, and leaves it on no node. Returns its digest.
fn publish(pool: &Pool, name: &str, text: &str) -> Result<String> {
    pool.ok(&format!(
        "run --name draft busybox sh -c 'echo {text} >/it'"
    ))?;
    pool.ok(&format!("commit draft {name}"))?;
    pool.ok("rm draft")?;
    let said = pool.ok(&format!("push {name}"))?;
    pool.ok(&format!("rmi {name}"))?;
    let digest = said
        .split_whitespace()
        .find(|word| word.starts_with("sha256:"));
    Ok(digest.context("no digest")?.to_owned())
}

pub(crate) fn private(lab: &Lab) -> Result<()> {
    let registry = Registry::private(lab)?;
    let mut pool = swarm(lab)?;
    let name = format!("{}/some/it:1", registry.address());
    pool.ok(&format!(
        "login -u {USER} -p {PASSWORD} {}",
        registry.address()
    ))?;
    let pinned = format!("{name}@{}", publish(&pool, &name, "first")?);
    pool.ok(&format!(
        "service create -d --restart-condition none --name denied {name}"
    ))?;
    says_why(&pool, "denied", "no basic auth credentials")?;
    pool.ok("service rm denied")?;
    pool.ok(&format!(
        "service create -d --with-registry-auth --replicas 0 --name web {name} sleep 600"
    ))?;
    pool.says(
        "service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} web",
        &pinned,
    )?;

    // The tag moves on, and only the data directory still has the password.
    publish(&pool, &name, "second")?;
    pool.ok(&format!("logout {}", registry.address()))?;
    pool.manager.kill()?;
    pool.manager.start_again()?;
    pool.wait_until_ready(3)?;
    pool.ok("service scale -d web=1")?;
    runs(&pool, "web", "1/1")?;
    let data = pool.manager.data();
    ensure!(files::has(&data, &pinned)?, "the search finds nothing");
    for secret in [PASSWORD, AS_SENT] {
        ensure!(!files::has(&data, secret)?, "{secret} is on the disk");
        ensure!(
            !pool.manager.log().contains(secret),
            "{secret} is in the log"
        );
    }

    drop(registry);
    pool.ok("service scale -d web=3")?;
    runs(&pool, "web", "3/3")?;
    outlives_the_node_that_pulled(lab, &pool, &pinned)
}

fn outlives_the_node_that_pulled(lab: &Lab, pool: &Pool, pinned: &str) -> Result<()> {
    let knows_digest = |host: &&Host| host.docker(&["image", "inspect", pinned]).is_ok();
    let pulled: Vec<_> = lab.hosts().iter().filter(knows_digest).collect();
    ensure!(pulled.len() == 1, "{} nodes know the digest", pulled.len());
    let lost = pulled[0].name();
    pulled[0].cut()?;
    let there = format!("service ps -q -f desired-state=running -f node={lost} web");
    pool.comes_to_say(&there, "", SETTLED)?;
    runs(pool, "web", "3/3")?;
    for node in nodes_of(pool, "web")? {
        let host = lab.host_named(&node)?;
        for container in host.docker(&["ps", "-q"])?.lines() {
            ensure!(host.docker(&["exec", container, "cat", "/it"])? == "first");
        }
    }
    Ok(())
}
