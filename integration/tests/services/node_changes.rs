//! Services while an engine restarts, a node changes its address, or is removed and added again.

use std::time::Duration;

use anyhow::{Result, ensure};
use integration::lab::{Host, HostSpec, Lab, Spec};
use integration::pool::Pool;
use integration::{http, wait};

use crate::connectivity::free_port;
use crate::{SETTLE_TIMEOUT, container_of, runs, swarm, wait_for_task_error};

const CREATE: &str = "service create -d --no-resolve-image";
/// A program that exits with 0 on SIGTERM.
const GRACEFUL: &str = r#"busybox sh -c 'trap "exit 0" TERM; sleep 600 & wait'"#;

/// Returns the states of a service's tasks, sorted.
fn states(pool: &Pool, service: &str) -> Result<Vec<String>> {
    let listed = pool.ok(&format!(
        "service ps --format {{{{.CurrentState}}}} {service}"
    ))?;
    let states = listed.lines().filter_map(|line| line.split(' ').next());
    let mut states: Vec<_> = states.map(str::to_owned).collect();
    states.sort();
    Ok(states)
}

fn until_states(pool: &Pool, service: &str, expected: &[&str]) -> Result<()> {
    wait::until_true(
        &format!("{service} to be {expected:?}"),
        SETTLE_TIMEOUT,
        || {
            let states = states(pool, service)?;
            ensure!(states == expected, "its tasks are {states:?}");
            Ok(true)
        },
    )
}

pub(crate) fn engine_restart(lab: &Lab) -> Result<()> {
    let (mut pool, host) = (swarm(lab)?, lab.host(0));
    let here = format!("--constraint node.hostname=={}", host.name());
    let create = format!("{CREATE} {here} --restart-condition on-failure");
    pool.ok(&format!("{create} --name web {GRACEFUL}"))?;
    pool.ok(&format!("{create} --name agent --mode global {GRACEFUL}"))?;
    pool.ok(&format!(
        "{create} --name job --mode replicated-job {GRACEFUL}"
    ))?;
    pool.ok(&format!("{create} --name done busybox true"))?;
    let all_are = |pool: &Pool, expected: &[&str]| {
        for service in ["web", "agent", "job"] {
            until_states(pool, service, expected)?;
            // Its program has to handle the signal before the engine sends it.
            let top = format!("top {}", container_of(pool, service)?);
            wait::until_true("the signal handler", SETTLE_TIMEOUT, || {
                Ok(pool.ok(&top)?.lines().count() > 2)
            })?;
        }
        until_states(pool, "done", &["Complete"])
    };
    // The cluster restarts the exclusive container, and must match how the engine treats the other.
    let plain = format!(
        "run -d --restart on-failure -e constraint:node=={}",
        host.name()
    );
    pool.ok(&format!("{plain} --name plain {GRACEFUL}"))?;
    pool.ok(&format!(
        "{plain} --name only -l com.flotilla.exclusive=true {GRACEFUL}"
    ))?;
    all_are(&pool, &["Running"])?;

    host.stop_engine()?;
    host.start_engine()?;
    all_are(&pool, &["Running", "Shutdown"])?;
    wait_for_task_error(&pool, "web", "was restarted")?;
    let ends = "inspect -f '{{.State.Status}} {{.State.ExitCode}}' plain only";
    pool.assert_output(ends, "exited 0\nexited 0")?;

    pool.manager.stop()?;
    host.stop_engine()?;
    host.start_engine()?;
    pool.manager.start_again()?;
    all_are(&pool, &["Running", "Shutdown", "Shutdown"])
}

/// Docker 20.10 keeps serving open connections while it stops its containers.
pub(crate) fn old_engine_restart(_: &Lab) -> Result<()> {
    let lab = Lab::start(&Spec::default().and(HostSpec::old()))?;
    let pool = swarm(&lab)?;
    pool.ok(&format!(
        "{CREATE} --restart-condition on-failure --name web {GRACEFUL}"
    ))?;
    pool.ok(&format!(
        "{CREATE} --restart-condition on-failure --name done busybox true"
    ))?;
    // This one ignores SIGTERM, so the shutdown takes a while.
    pool.ok("run -d --stop-timeout 3 busybox sleep 600")?;
    until_states(&pool, "web", &["Running"])?;
    until_states(&pool, "done", &["Complete"])?;
    lab.host(0).stop_engine()?;
    lab.host(0).start_engine()?;
    until_states(&pool, "web", &["Running", "Shutdown"])?;
    until_states(&pool, "done", &["Complete"])
}

pub(crate) fn added_again(lab: &Lab) -> Result<()> {
    let (pool, host) = (swarm(lab)?, lab.host(1));
    let name = host.name();
    pool.ok("network create -d overlay back")?;
    let writer = r#"busybox sh -c 'trap "sleep 1; echo stop >>/data/log; exit" TERM; echo start >>/data/log; sleep 600 & wait'"#;
    pool.ok(&format!(
        "{CREATE} --name db --network back --constraint node.hostname=={name} --mount source=db,target=/data {writer}"
    ))?;
    let has_logged = |expected: &str| {
        wait::until_true(
            &format!("the log to be {expected:?}"),
            SETTLE_TIMEOUT,
            || {
                let read = format!("exec {} cat /data/log", container_of(&pool, "db")?);
                pool.assert_output(&read, expected).map(|()| true)
            },
        )
    };
    has_logged("start")?;
    pool.flotilla(&format!("node rm --force {name}"))?.ok()?;
    wait_for_task_error(&pool, "db", "no node fits")?;
    pool.flotilla(&format!("node add {}", host.tcp()))?.ok()?;
    has_logged("start\nstop\nstart")?;
    runs(&pool, "db", "1/1")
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
    let (mut pool, host) = (swarm(lab)?, lab.host(1));
    let name = host.name();
    pool.ok("network create -d overlay --attachable back")?;
    let port = free_port()?;
    let server = "busybox sh -c 'echo hello >/data/index.html; exec httpd -f -p 80 -h /data'";
    pool.ok(&format!(
        "{CREATE} --stop-signal KILL --name web --network back -p {port}:80 --constraint node.hostname=={name} \
         --mount source=web,target=/data {server}"
    ))?;
    pool.ok(&format!(
        "run -d --stop-signal KILL --name client --network back -e constraint:node=={} busybox sleep 600",
        lab.host(0).name()
    ))?;
    runs(&pool, "web", "1/1")?;
    let task = container_of(&pool, "web")?;
    let identity = |pool: &Pool| {
        let node = pool.ok(&format!("node inspect -f {{{{.ID}}}} {name}"))?;
        let started = pool.ok(&format!("inspect -f {{{{.State.StartedAt}}}} {task}"))?;
        Ok::<_, anyhow::Error>((node, started))
    };
    let before = identity(&pool)?;

    let update = format!("node update {name} --endpoint");
    let error_text = pool
        .flotilla(&format!("{update} {}", lab.host(2).tcp()))?
        .error_text()?;
    ensure!(error_text.contains("it is another engine"), "{error_text}");
    let moved = Renumbered::new(host)?;
    let endpoint = host.tcp().replace(host.address(), &moved.address);
    let error_text = pool
        .flotilla(&format!("node add {endpoint}"))?
        .error_text()?;
    ensure!(
        error_text.contains(&format!("{update} {endpoint}")),
        "{error_text}"
    );
    pool.flotilla(&format!("{update} {endpoint}"))?.ok()?;

    let has_followed = |pool: &Pool| {
        pool.assert_output(
            &format!("node inspect -f {{{{.Status.Addr}}}} {name}"),
            &moved.address,
        )?;
        pool.wait_for_output(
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
            identity(pool)? == before,
            "the node or its task was replaced"
        );
        until_states(pool, "web", &["Running"])
    };
    has_followed(&pool)?;
    // Its `--engine` flags still name the former endpoint.
    pool.manager.stop()?;
    pool.manager.start_again()?;
    pool.wait_until_ready(3)?;
    let nodes = pool.flotilla("node ls")?.ok()?;
    ensure!(
        nodes.lines().count() == 4 && !nodes.contains("joining"),
        "{nodes}"
    );
    has_followed(&pool)
}
