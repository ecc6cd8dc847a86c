//! Tasks on a manager's machine that bind the engine's socket reach the manager instead, as Traefik, Portainer and bots
//! require.

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::flotilla::Flotilla;
use integration::lab::Lab;
use integration::wait;

use crate::services::{SETTLE_TIMEOUT, container_of, create, runs};

/// The stock CLI and its dependencies are mounted from the host.
const FILE: &str = "services:
  watcher: &watcher
    image: busybox
    command: sleep 6000
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - /run/lab/engine/usr/bin/docker:/usr/bin/docker:ro
      - /lib:/lib:ro
      - /lib64:/lib64:ro
    deploy:
      placement:
        constraints: [node.role == manager]
  agent:
    <<: *watcher
    deploy:
      mode: global
";

pub(crate) fn lead_to_the_manager(lab: &Lab) -> Result<()> {
    let manager = Flotilla::start_as_program_of(lab.host(0), &lab.endpoints())?;
    let mut cluster = Cluster::behind(manager, 3)?;
    cluster.ok("swarm init")?;
    for (index, host) in lab.hosts().iter().enumerate() {
        let role = format!("node inspect -f {{{{.Spec.Role}}}} {}", host.name());
        let expected = if index == 0 { "manager" } else { "worker" };
        cluster.wait_for_output(&role, expected, SETTLE_TIMEOUT)?;
    }
    let dir = tempfile::tempdir().context("no directory for temporary files")?;
    let path = dir.path().join("stack.yaml");
    std::fs::write(&path, FILE)?;
    cluster.ok(&format!(
        "stack deploy --detach=true --resolve-image never -c {} bots",
        path.display()
    ))?;
    runs(&cluster, "bots_watcher", "1/1")?;
    runs(&cluster, "bots_agent", "3/3")?;
    let nodes = "service ps --format {{.Node}} bots_watcher";
    cluster.assert_output(nodes, lab.host(0).name())?;
    let watcher = cluster.ok("ps -q --filter name=bots_watcher")?;
    let sees = |cluster: &Cluster| {
        let line = format!("exec {watcher} docker service ls --format {{{{.Name}}}}");
        cluster.wait_for_output(&line, "bots_agent\nbots_watcher", SETTLE_TIMEOUT)
    };
    sees(&cluster)?;
    let all = cluster.ok(&format!("exec {watcher} docker ps -q"))?;
    ensure!(all.lines().count() == 4, "{all}");
    // The container keeps running, while each manager start creates a new socket.
    cluster.manager.stop()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    sees(&cluster)?;
    cluster.manager.kill()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    sees(&cluster)?;
    cluster.assert_output("ps -q --filter name=bots_watcher", &watcher)?;
    serves_other_tasks(&mut cluster, lab)
}

/// Returns the container of a service on a node.
fn task_on(cluster: &Cluster, service: &str, node: &str) -> Result<String> {
    cluster.ok(&format!(
        "ps -q --filter name={service} --filter node={node}"
    ))
}

/// Without the role constraint, swarm calls refer to the cluster on a manager's host, and all others to the task's node.
fn serves_other_tasks(cluster: &mut Cluster, lab: &Lab) -> Result<()> {
    let manager = lab.host(0).name();
    let worker = lab.host(1).name();
    let on_worker = task_on(cluster, "bots_agent", worker)?;
    let line = format!("exec {on_worker} docker service ls");
    cluster.assert_error(&line, "not a swarm manager")?;
    let agent = task_on(cluster, "bots_agent", manager)?;
    let inside = |line: &str| format!("exec {agent} docker {line}");
    let names = inside("service ls --format {{.Name}}");
    cluster.assert_output(&names, "bots_agent\nbots_watcher")?;
    let local = lab.host(0).ps(&["-q"])?;
    cluster.assert_output(&inside("ps -q"), &local)?;
    cluster.assert_output(&inside(&format!("exec {agent} echo hello")), "hello")?;
    let info = inside("info -f '{{.Name}} {{.Swarm.ControlAvailable}} {{.Swarm.Nodes}}'");
    cluster.assert_output(&info, &format!("{manager} true 3"))?;
    // Traefik matches a service's networks by these IDs.
    let id = cluster.ok("network ls -q -f name=bots_default")?;
    cluster.assert_output(&inside("network ls -q -f scope=swarm"), &id)?;
    cluster.assert_output(&inside("network ls -q -f name=bots_default"), &id)?;

    // The manager's host has the most containers, and still gets a task that is not pinned.
    let mounts = FILE.lines().filter_map(|line| {
        let (source, target) = line
            .trim()
            .strip_prefix("- ")?
            .strip_suffix(":ro")?
            .split_once(':')?;
        Some(format!(
            "--mount type=bind,readonly,source={source},target={target} "
        ))
    });
    let mounts: String = mounts.collect();
    create(
        cluster,
        &format!("--name edge --read-only {mounts} busybox sleep 600"),
    )?;
    runs(cluster, "edge", "1/1")?;
    cluster.assert_output("service ps --format {{.Node}} edge", manager)?;
    // The CLI rounds a relative time down to a whole second, so `0s` would leave out the latest events.
    let events = cluster.ok(&inside(
        "events --since 10m --until=-1s --format '{{.Type}} {{.Action}}'",
    ))?;
    for event in ["service create", "container start"] {
        ensure!(events.lines().any(|line| line == event), "{events}");
    }
    let pinned = format!("--replicas 0 --constraint node.hostname=={worker}");
    let warned = cluster.run(&format!(
        "service create -d --no-resolve-image {pinned} {mounts} busybox"
    ))?;
    ensure!(warned.stderr.contains("will run on a worker"), "{warned:?}");

    // While the manager is stopped an agent keeps its engine. A read-only task has no link to follow, and is replaced.
    cluster.manager.stop()?;
    let seen = lab
        .host(0)
        .docker(&["exec", &agent, "docker", "ps", "-q"])?;
    ensure!(seen.contains(&agent), "{seen}");
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    wait::until_true(
        "the read-only task to see the swarm",
        SETTLE_TIMEOUT,
        || {
            let edge = container_of(cluster, "edge")?;
            Ok(cluster
                .ok(&format!("exec {edge} docker node ls -q"))?
                .lines()
                .count()
                == 3)
        },
    )?;
    cluster.assert_output(&info, &format!("{manager} true 3"))
}
