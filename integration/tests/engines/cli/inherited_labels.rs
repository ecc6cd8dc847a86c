//! Labels inherited from an image or forged by a client do not change how the cluster classifies a container.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::lab::Lab;

use crate::cli::{WAIT_TIMEOUT, contains, now};

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("internal_labels_of_an_image_hide_nothing", of_an_image),
        case("a_committed_task_is_a_plain_container", of_a_task),
    ]
}

fn of_an_image(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let id = "0a".repeat(16);
    let host = lab.host(0);
    host.docker(&["create", "--name=base", "busybox"])?;
    for (name, value) in [
        ("helper", &*id),
        ("switch", &*id.repeat(2)),
        ("nothing", "1"),
    ] {
        let label = format!("LABEL com.flotilla.{name}={value}");
        let image = format!("{name}:1");
        host.docker(&["commit", "-c", &label, "base", &image])?;
        cluster.wait_for_output(
            &format!("images --format {{{{.Tag}}}} {name}"),
            "1",
            WAIT_TIMEOUT,
        )?;
        let since = now();
        cluster.ok(&format!("run -di --name={name} {image} cat"))?;
        let state = format!("ps -a --filter name={name} --format {{{{.State}}}}");
        cluster.assert_output(&state, "running")?;
        // The manager learns of this from the container's events alone.
        let node = cluster.node_of(name)?;
        let engine = (0..cluster.size())
            .map(|index| lab.host(index))
            .find(|it| it.name() == node);
        engine.unwrap_or(host).docker(&["kill", name])?;
        cluster.wait_for_output(&state, "exited", WAIT_TIMEOUT)?;
        let events = format!(
            "events --since {since} --until {} -f container={name}",
            now()
        );
        contains(&cluster.ok(&events)?, "container create")?;
        cluster.ok(&format!("rm {name}"))?;
    }
    // The removal of the last switch takes the switch image with it, and no other.
    cluster.ok("network create -d overlay --attachable wide")?;
    cluster.ok(&format!(
        "run --rm --network wide -e constraint:node=={} busybox true",
        host.name()
    ))?;
    cluster.ok("network rm wide")?;
    integration::wait::until_true("only the user's image", WAIT_TIMEOUT, || {
        Ok(host.images(&["-f", "label=com.flotilla.switch"])? == ["switch:1"])
    })
}

fn of_a_task(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("swarm init")?;
    cluster.ok(
        "service create -d --name web --no-resolve-image --stop-signal KILL busybox sleep 600",
    )?;
    let service = cluster.ok("service inspect -f {{.ID}} web")?;
    let label = format!("com.docker.swarm.service.id={}", service.trim());
    let tasks = format!("ps --filter label={label} --format {{{{.State}}}}");
    cluster.wait_for_output(&tasks, "running", WAIT_TIMEOUT)?;
    let task = cluster.ok(&format!("ps -q --filter label={label}"))?;
    cluster.ok(&format!(
        "commit -c 'LABEL com.flotilla.restart=always com.flotilla.strategy=binpack' {} copy:1",
        task.trim()
    ))?;
    let inherited = cluster.run("run -di --name=inherited copy:1 cat")?;
    contains(&inherited.stderr, "com.flotilla.strategy was not applied")?;
    let forged = cluster.run(&format!("run -di --name=forged -l {label} busybox cat"))?;
    contains(&forged.stderr, "reserved for the cluster")?;
    inherited.ok()?;
    forged.ok()?;
    cluster.assert_output(&tasks, "running")?;
    let node = cluster.node_of("inherited")?;
    let format = r#"{{index .Config.Labels "com.flotilla.restart"}}"#;
    for host in (0..cluster.size())
        .map(|index| lab.host(index))
        .filter(|it| it.name() == node)
    {
        let policy = host.docker(&["inspect", "-f", format, "inherited"])?;
        ensure!(
            policy.trim().is_empty(),
            "inherited the restart policy {policy}"
        );
    }
    Ok(())
}
