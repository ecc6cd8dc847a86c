//! Imports the services of an engine in swarm mode into a cluster that includes this engine.

use std::process::Command;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use integration::client::Docker;
use integration::cluster::{Cluster, words};
use integration::deploys::with_clients;
use integration::lab::Lab;
use integration::{wait, web};

use crate::services::{SETTLE_TIMEOUT, runs, swarm};

/// The binary content of all secrets and configs.
const DATA: &[u8] = b"\x00\xff\r\n";

const OBJECTS: [&str; 4] = [
    "network create -d overlay --attachable back",
    "secret create --label a=b key -",
    "secret create unread -",
    "config create conf -",
];

const SERVICES: [&str; 4] = [
    "--name web --replicas 2 --secret key --config conf busybox sh -c 'cat /run/secrets/key /conf | xxd -p; sleep 600'",
    "--name agent --mode global --network host busybox sleep 600",
    "--name job --mode replicated-job --replicas 2 --max-concurrent 1 busybox true",
    "--name idle --replicas 0 --secret unread --network back --mount source=data,target=/data busybox sleep 600",
];

pub(crate) fn switches_over(lab: &Lab) -> Result<()> {
    let old = lab.host(2).client();
    run(old, "swarm init --advertise-addr 127.0.0.1")?;
    let done = fill(old).and_then(|()| migrate(&swarm(lab)?, old));
    run(old, "swarm leave --force")?;
    done
}

/// A stack of a swarm of two hosts goes to the cluster and back. Its database has outdated data on the other host.
pub(crate) fn cuts_over_and_reverts(lab: &Lab) -> Result<()> {
    let first = lab.host(0);
    let second = lab.host(1);
    run(
        first.client(),
        &format!("swarm init --advertise-addr {}", first.address()),
    )?;
    let joined = run(first.client(), "swarm join-token -q worker").and_then(|token| {
        run(
            second.client(),
            &format!("swarm join --token {token} {}", first.address()),
        )
    });
    let done = joined.and_then(|_| switch_a_stack(lab));
    let left = [second, first].map(|host| run(host.client(), "swarm leave --force"));
    done.and(left.into_iter().try_for_each(|it| it.map(drop)))
}

fn switch_a_stack(lab: &Lab) -> Result<()> {
    let old = lab.host(0).client();
    let data = lab.host(1);
    let create = "service create -q --no-resolve-image --stop-signal KILL --label com.docker.stack.namespace=shop";
    let server = "busybox sh -c 'echo start >>/data/index.html; exec httpd -f -h /data'";
    run(
        old,
        "run --rm -v data:/data busybox sh -c 'echo outdated >/data/index.html'",
    )?;
    run(old, "node update --label-add disk=ssd host2")?;
    run(old, "node update --availability pause host1")?;
    run(
        old,
        &format!(
            "{create} --name db --mount source=data,target=/data -p mode=host,published=8090,target=80 {server}"
        ),
    )?;
    run(old, "node update --availability active host1")?;
    run(
        old,
        &format!(
            "{create} --name agent --mode global --constraint node.labels.disk==ssd busybox sleep 600"
        ),
    )?;
    let cluster = swarm(lab)?;
    let import =
        |options: &str| cluster.flotilla(&format!("import-swarm {} {options}", old.endpoint()));
    let has_started = |times: usize| {
        let page = web::curl(&format!("http://{}:8090", data.address()))?;
        ensure!(page == "start\n".repeat(times), "{page}");
        Ok(())
    };

    let checked = import("--check")?.ok()?;
    for words in [
        "host2 (disk): would be copied",
        "volume data: would be bound to host2",
        "service db: would be created",
    ] {
        ensure!(checked.contains(words), "{words}: {checked}");
    }
    cluster.assert_output("service ls -q", "")?;
    ensure!(
        cluster
            .flotilla("node ls -q -f label=disk")?
            .ok()?
            .is_empty()
    );
    import("--cutover nosuch")?.error_text()?;

    let switch = |options: &str, starts: usize| {
        let gap = longest_gap(&format!("http://{}:8090", data.address()), || {
            import(options)?.ok()?;
            has_started(starts)
        })?;
        println!("{options}: at most {gap:.1?} without a response");
        anyhow::Ok(())
    };
    switch("--cutover shop", 2)?;
    // The repeated command changes nothing.
    import("--cutover shop")?.ok()?;
    has_started(2)?;
    runs(&cluster, "agent", "1/1")?;
    ensure!(run(old, "service ps -q -f desired-state=running db agent")?.is_empty());
    switch("--revert shop", 3)?;
    cluster.assert_output("service ps -q -f desired-state=running db agent", "")?;

    // A stack that cannot start in the cluster returns by itself.
    cluster.ok("service update -d --reserve-memory 900g db")?;
    let failed = import("--cutover shop --timeout 25s")?.error_text()?;
    ensure!(
        failed.contains("shop was not switched") && failed.contains("no node fits"),
        "{failed}"
    );
    has_started(4)
}

/// Requests a page repeatedly during `work`, and returns the longest time between two responses.
fn longest_gap(url: &str, work: impl FnOnce() -> Result<()>) -> Result<Duration> {
    let (sender, responses) = mpsc::channel();
    let request = || {
        let page = web::curl(url)?;
        sender.send(Instant::now())?;
        Ok(page)
    };
    request()?;
    with_clients([&request], work)?;
    request()?;
    let times: Vec<_> = responses.try_iter().collect();
    let gaps = times.windows(2).map(|it| it[1].duration_since(it[0]));
    Ok(gaps.max().unwrap_or_default())
}

fn run(docker: &Docker, line: &str) -> Result<String> {
    let words = words(line);
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    docker.run_with(&words, DATA)?.ok()
}

fn fill(old: &Docker) -> Result<()> {
    for line in OBJECTS {
        run(old, line)?;
    }
    for rest in SERVICES {
        run(
            old,
            &format!("service create -d --no-resolve-image --stop-signal KILL {rest}"),
        )?;
    }
    wait_until_running(old, 3)
}

fn wait_until_running(old: &Docker, tasks: usize) -> Result<()> {
    wait::until_true(
        &format!("the swarm to run {tasks} tasks"),
        SETTLE_TIMEOUT,
        || {
            let listed = run(
                old,
                "service ps --no-trunc --format {{.CurrentState}}{{.Error}} web agent",
            )?;
            ensure!(listed.matches("Running").count() == tasks, "{listed}");
            Ok(true)
        },
    )
}

fn migrate(cluster: &Cluster, old: &Docker) -> Result<()> {
    let report = import(cluster, old)?;
    cluster.assert_output("service ps -q web agent job idle", "")?;
    cluster.assert_output("secret inspect -f {{.Spec.Labels.a}} key", "b")?;
    cluster.assert_output("network inspect -f {{.Attachable}} back-imported", "true")?;
    let lines = report
        .lines()
        .skip_while(|line| !line.starts_with("To switch"));
    for line in lines.skip(1) {
        in_shell(cluster, &line.replace("# runs the job:", ""))?;
    }
    wait_until_running(old, 0)?;
    runs(cluster, "agent", "3/3")?;
    runs(cluster, "job", "0/1 (2/2 completed)")?;
    let read = ["00ff0d0a00ff0d0a"; 2].join("\n");
    cluster.wait_for_output("service logs --raw web", &read, SETTLE_TIMEOUT)?;
    cluster.ok("service scale -d idle=1")?;
    runs(cluster, "idle", "1/1")
}

/// Imports twice, and creates a secret manually in between.
fn import(cluster: &Cluster, old: &Docker) -> Result<String> {
    let line = format!("import-swarm {}", old.endpoint());
    let first = cluster.flotilla(&line)?;
    let output = format!("{}{}", first.stdout, first.stderr);
    for words in [
        "network back-imported: created",
        "secret unread: NOT imported: no running task has it",
        "service idle: NOT imported: it needs unread",
        "idle: no task shows which host has the data of volume data",
        "2 not imported",
    ] {
        ensure!(
            first.code != 0 && output.contains(words),
            "{words}: {output}"
        );
    }
    run(cluster.docker(), "secret create unread -")?;
    cluster.flotilla(&line)?.ok()
}

fn in_shell(cluster: &Cluster, line: &str) -> Result<String> {
    let docker = cluster.docker();
    let mut shell = Command::new("sh");
    docker.point(&mut shell)?;
    shell
        .arg("-c")
        .arg(format!("docker() {{ \"$0\" \"$@\"; }}; {line}"));
    shell.arg(docker.command()?.get_program());
    docker.finish(&mut shell, b"")?.ok()
}
