//! Compose projects whose services depend on sharing a host without sharing a bridge network.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::wait;

use crate::cli::{WAIT_TIMEOUT, contains};

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case(
            "one_project_with_built_in_networks_shares_a_node",
            built_in_networks,
        ),
        case("one_project_follows_the_docker_socket_in_any_order", socket),
        case(
            "one_project_stays_spread_rather_than_lose_files",
            copied_files,
        ),
    ]
}

const BUILT_IN: &str = "
x-base: &base {image: busybox, command: sleep 600, restart: always, stop_grace_period: 0s}
services:
  app: {<<: *base, command: httpd -f -h /etc, ports: ['127.0.0.1:8088:80']}
  front: {<<: *base, network_mode: host}
  offline: {<<: *base, network_mode: none}
  legacy: {<<: *base, network_mode: bridge}
";

const DISCOVERY: &str = "
x-base: &base {image: busybox, command: sleep 600, restart: always, stop_grace_period: 0s}
services:
  site: {<<: *base, command: httpd -f -h /, scale: 3, configs: [page]}
  proxy: {<<: *base, volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']}
configs:
  page: {content: welcome}
networks:
  default: {driver: overlay}
";

/// Returns [`DISCOVERY`] with a socket that only the proxy's create reveals, as if the Compose file could not be read.
fn unannounced() -> String {
    DISCOVERY.replace("['/var/run", "['${EMPTY}/var/run")
}

fn built_in_networks(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let project = Project::new(&cluster, "local", BUILT_IN)?;
    for first in ["offline legacy", "app"] {
        project.ok(&format!("create {first}"))?;
        project.ok("create offline legacy app")?;
        project.node()?;
        project.ok("down")?;
    }
    project.ok("up -d")?;
    let fetch = || {
        project
            .ok("exec -T front wget -qO- 127.0.0.1:8088/hostname")
            .map(Some)
    };
    wait::until("the page", WAIT_TIMEOUT, fetch)?;
    let first = project.node()?;
    cluster
        .flotilla(&format!("node update {first} --availability drain"))?
        .ok()?;
    wait::until_true("the project to move", WAIT_TIMEOUT, || {
        Ok(project.node()? != first)
    })?;
    wait::until("the page on the new node", WAIT_TIMEOUT, fetch)?;
    project.ok("down").map(drop)
}

fn socket(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for file in [
        unannounced().replace("volumes:", "depends_on: [site], volumes:"),
        unannounced().replace("scale:", "depends_on: [proxy], scale:"),
        unannounced(),
        DISCOVERY.replace("scale:", "volumes: [/data], scale:"),
    ] {
        let project = Project::new(&cluster, "web", &file)?;
        let up = project.run("up -d")?;
        ensure!(
            up.code == 0 && !up.stderr.contains("will not find"),
            "{up:?}"
        );
        project.node()?;
        cluster.assert_output("ps -a --format {{.State}}", &["running"; 4].join("\n"))?;
        for replica in 1..=3 {
            cluster.assert_output(&format!("exec web-site-{replica} cat /page"), "welcome")?;
        }
        wait::until("the page", WAIT_TIMEOUT, || {
            project.ok("exec -T proxy wget -qO- site/page").map(Some)
        })?;
        project.is_up_to_date()?;
        project.ok("down")?;
    }
    Ok(())
}

fn copied_files(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let project = Project::new(&cluster, "web", &unannounced())?;
    project.ok("create site")?;
    project.ok("cp --all compose.yaml site:/copied")?;
    let before = project.containers()?;
    contains(&project.run("create")?.stderr, "will not find web-site-")?;
    let after = project.containers()?;
    ensure!(
        before.iter().all(|it| after.contains(it)),
        "{before:?} became {after:?}"
    );
    project.ok("create --force-recreate")?;
    project.node()?;
    project.ok("down").map(drop)
}
