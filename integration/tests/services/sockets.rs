//! Tasks on a manager's machine that bind the engine's socket: they find the manager there, as Traefik, Portainer and bots need it.

use anyhow::{Context, Result, ensure};
use integration::flotilla::Flotilla;
use integration::lab::Lab;
use integration::pool::Pool;

use crate::{SETTLED, runs};

/// The stock CLI comes from the host, with what it needs.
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
    let mut pool = Pool::behind(manager, 3)?;
    pool.ok("swarm init")?;
    for (index, host) in lab.hosts().iter().enumerate() {
        let role = format!("node inspect -f {{{{.Spec.Role}}}} {}", host.name());
        let expected = if index == 0 { "manager" } else { "worker" };
        pool.comes_to_say(&role, expected, SETTLED)?;
    }
    let folder = tempfile::tempdir().context("no folder for temporary files")?;
    let path = folder.path().join("stack.yaml");
    std::fs::write(&path, FILE)?;
    pool.ok(&format!(
        "stack deploy --detach=true --resolve-image never -c {} bots",
        path.display()
    ))?;
    runs(&pool, "bots_watcher", "1/1")?;
    runs(&pool, "bots_agent", "3/3")?;
    let nodes = "service ps --format {{.Node}} bots_watcher";
    pool.says(nodes, lab.host(0).name())?;
    let watcher = pool.ok("ps -q --filter name=bots_watcher")?;
    let sees = |pool: &Pool| {
        let line = format!("exec {watcher} docker service ls --format {{{{.Name}}}}");
        pool.comes_to_say(&line, "bots_agent\nbots_watcher", SETTLED)
    };
    sees(&pool)?;
    let all = pool.ok(&format!("exec {watcher} docker ps -q"))?;
    ensure!(all.lines().count() == 4, "{all}");
    // The container stays, and each start of the manager makes another socket.
    pool.manager.stop()?;
    pool.manager.start_again()?;
    pool.wait_until_ready(3)?;
    sees(&pool)?;
    pool.manager.kill()?;
    pool.manager.start_again()?;
    pool.wait_until_ready(3)?;
    sees(&pool)?;
    pool.says("ps -q --filter name=bots_watcher", &watcher)?;
    // An agent on each node means the engine there.
    let agents = pool.ok("ps -q --filter name=bots_agent")?;
    let agent = agents.lines().next().context("an agent")?;
    pool.refuses(
        &format!("exec {agent} docker service ls"),
        "not a swarm manager",
    )
}
