//! Services while an engine restarts, a node changes its address, or is removed and added again.

use std::time::Duration;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::lab::{Host, HostSpec, Lab, Spec};
use integration::{http, wait};

use crate::services::connectivity::free_port;
use crate::services::{SETTLE_TIMEOUT, container_of, runs, swarm, wait_for_task_error};

const CREATE: &str = "service create -d --no-resolve-image";
/// A program that exits with 0 on SIGTERM.
const GRACEFUL: &str = r#"busybox sh -c 'trap "exit 0" TERM; sleep 600 & wait'"#;

/// Returns the states of a service's tasks, sorted.
fn states(cluster: &Cluster, service: &str) -> Result<Vec<String>> {
    let listed = cluster.ok(&format!(
        "service ps --format {{{{.CurrentState}}}} {service}"
    ))?;
    let states = listed.lines().filter_map(|line| line.split(' ').next());
    let mut states: Vec<_> = states.map(str::to_owned).collect();
    states.sort();
    Ok(states)
}

fn until_states(cluster: &Cluster, service: &str, expected: &[&str]) -> Result<()> {
    wait::until_true(
        &format!("{service} to be {expected:?}"),
        SETTLE_TIMEOUT,
        || {
            let states = states(cluster, service)?;
            ensure!(states == expected, "its tasks are {states:?}");
            Ok(true)
        },
    )
}

pub(crate) fn engine_restart(lab: &Lab) -> Result<()> {
    let mut cluster = swarm(lab)?;
    let host = lab.host(0);
    let here = format!("--constraint node.hostname=={}", host.name());
    let create = format!("{CREATE} {here} --restart-condition on-failure");
    cluster.ok(&format!("{create} --name web {GRACEFUL}"))?;
    cluster.ok(&format!("{create} --name agent --mode global {GRACEFUL}"))?;
    cluster.ok(&format!(
        "{create} --name job --mode replicated-job {GRACEFUL}"
    ))?;
    cluster.ok(&format!("{create} --name done busybox true"))?;
    let all_are = |cluster: &Cluster, expected: &[&str]| {
        for service in ["web", "agent", "job"] {
            until_states(cluster, service, expected)?;
            // Its program has to handle the signal before the engine sends it.
            let top = format!("top {}", container_of(cluster, service)?);
            wait::until_true("the signal handler", SETTLE_TIMEOUT, || {
                Ok(cluster.ok(&top)?.lines().count() > 2)
            })?;
        }
        until_states(cluster, "done", &["Complete"])
    };
    // The cluster restarts the exclusive container, and must match how the engine treats the other.
    let plain = format!(
        "run -d --restart on-failure -e constraint:node=={}",
        host.name()
    );
    cluster.ok(&format!("{plain} --name plain {GRACEFUL}"))?;
    cluster.ok(&format!(
        "{plain} --name only -l com.flotilla.exclusive=true {GRACEFUL}"
    ))?;
    all_are(&cluster, &["Running"])?;

    host.stop_engine()?;
    host.start_engine()?;
    all_are(&cluster, &["Running", "Shutdown"])?;
    wait_for_task_error(&cluster, "web", "was restarted")?;
    let ends = "inspect -f '{{.State.Status}} {{.State.ExitCode}}' plain only";
    cluster.assert_output(ends, "exited 0\nexited 0")?;

    cluster.manager.stop()?;
    host.stop_engine()?;
    host.start_engine()?;
    cluster.manager.start_again()?;
    all_are(&cluster, &["Running", "Shutdown", "Shutdown"])
}

/// Docker 20.10 keeps serving open connections while it stops its containers.
pub(crate) fn old_engine_restart(_: &Lab) -> Result<()> {
    let lab = Lab::start(&Spec::default().and(HostSpec::old()))?;
    let cluster = swarm(&lab)?;
    cluster.ok(&format!(
        "{CREATE} --restart-condition on-failure --name web {GRACEFUL}"
    ))?;
    cluster.ok(&format!(
        "{CREATE} --restart-condition on-failure --name done busybox true"
    ))?;
    // This one ignores SIGTERM, so the shutdown takes a while.
    cluster.ok("run -d --stop-timeout 3 busybox sleep 600")?;
    until_states(&cluster, "web", &["Running"])?;
    until_states(&cluster, "done", &["Complete"])?;
    lab.host(0).stop_engine()?;
    lab.host(0).start_engine()?;
    until_states(&cluster, "web", &["Running", "Shutdown"])?;
    until_states(&cluster, "done", &["Complete"])
}

pub(crate) fn added_again(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let host = lab.host(1);
    let name = host.name();
    cluster.ok("network create -d overlay back")?;
    let writer = r#"busybox sh -c 'trap "sleep 1; echo stop >>/data/log; exit" TERM; echo start >>/data/log; sleep 600 & wait'"#;
    cluster.ok(&format!(
        "{CREATE} --name db --network back --constraint node.hostname=={name} --mount source=db,target=/data {writer}"
    ))?;
    let has_logged = |expected: &str| {
        wait::until_true(
            &format!("the log to be {expected:?}"),
            SETTLE_TIMEOUT,
            || {
                let read = format!("exec {} cat /data/log", container_of(&cluster, "db")?);
                cluster.assert_output(&read, expected).map(|()| true)
            },
        )
    };
    has_logged("start")?;
    cluster.flotilla(&format!("node rm --force {name}"))?.ok()?;
    wait_for_task_error(&cluster, "db", "is lost")?;
    cluster
        .flotilla(&format!("node add {}", host.tcp()))?
        .ok()?;
    has_logged("start\nstop\nstart")?;
    runs(&cluster, "db", "1/1")
}

/// Replaces a host's IP address until it is dropped.
struct Renumbered<'a> {
    host: &'a Host,
    address: String,
}

impl<'a> Renumbered<'a> {
    fn new(host: &'a Host) -> Result<Self> {
        let [a, b, c, d] = host.ip().octets();
        let address = format!("{a}.{b}.{c}.{}", d + 100);
        let renumbered = Self { host, address };
        renumbered.replace(host.address(), &renumbered.address)?;
        Ok(renumbered)
    }

    fn replace(&self, old: &str, new: &str) -> Result<()> {
        let script =
            format!("ip address del {old}/24 dev eth0 && ip address add {new}/24 dev eth0");
        let status = self.host.command("sh")?.args(["-c", &script]).status()?;
        ensure!(status.success(), "`{script}` failed");
        Ok(())
    }
}

impl Drop for Renumbered<'_> {
    fn drop(&mut self) {
        // A host that stays unreachable fails the lab's recovery.
        let _ = self.replace(&self.address, self.host.address());
    }
}

pub(crate) fn new_endpoint(lab: &Lab) -> Result<()> {
    let mut cluster = swarm(lab)?;
    let host = lab.host(1);
    let name = host.name();
    cluster.ok("network create -d overlay --attachable back")?;
    let port = free_port()?;
    let server = "busybox sh -c 'echo hello >/data/index.html; exec httpd -f -p 80 -h /data'";
    cluster.ok(&format!(
        "{CREATE} --stop-signal KILL --name web --network back -p {port}:80 --constraint node.hostname=={name} \
         --mount source=web,target=/data {server}"
    ))?;
    cluster.ok(&format!(
        "run -d --stop-signal KILL --name client --network back -e constraint:node=={} busybox sleep 600",
        lab.host(0).name()
    ))?;
    runs(&cluster, "web", "1/1")?;
    let task = container_of(&cluster, "web")?;
    let identity = |cluster: &Cluster| {
        let node = cluster.ok(&format!("node inspect -f {{{{.ID}}}} {name}"))?;
        let started = cluster.ok(&format!("inspect -f {{{{.State.StartedAt}}}} {task}"))?;
        Ok::<_, anyhow::Error>((node, started))
    };
    let before = identity(&cluster)?;

    let update = format!("node update {name} --endpoint");
    let error_text = cluster
        .flotilla(&format!("{update} {}", lab.host(2).tcp()))?
        .error_text()?;
    ensure!(error_text.contains("it is another engine"), "{error_text}");
    let moved = Renumbered::new(host)?;
    let endpoint = host.tcp().replace(host.address(), &moved.address);
    let error_text = cluster
        .flotilla(&format!("node add {endpoint}"))?
        .error_text()?;
    ensure!(
        error_text.contains(&format!("{update} {endpoint}")),
        "{error_text}"
    );
    cluster.flotilla(&format!("{update} {endpoint}"))?.ok()?;

    let has_followed = |cluster: &Cluster| {
        cluster.assert_output(
            &format!("node inspect -f {{{{.Status.Addr}}}} {name}"),
            &moved.address,
        )?;
        cluster.wait_for_output(
            "exec client timeout 2 wget -qO- web",
            "hello",
            SETTLE_TIMEOUT,
        )?;
        wait::until_true("the published port to answer", SETTLE_TIMEOUT, || {
            let reply = http::get(
                &format!("tcp://127.0.0.1:{port}"),
                "/",
                Duration::from_secs(5),
            )?;
            Ok(reply.text().trim() == "hello")
        })?;
        ensure!(
            identity(cluster)? == before,
            "the node or its task was replaced"
        );
        until_states(cluster, "web", &["Running"])
    };
    has_followed(&cluster)?;
    // Its `--engine` flags still name the former endpoint.
    cluster.manager.stop()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    let nodes = cluster.flotilla("node ls")?.ok()?;
    ensure!(
        nodes.lines().count() == 4 && !nodes.contains("joining"),
        "{nodes}"
    );
    has_followed(&cluster)
}
