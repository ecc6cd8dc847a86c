//! Imports the services of an engine in swarm mode into a cluster that includes this engine.

use std::process::Command;

use anyhow::{Result, ensure};
use integration::client::Docker;
use integration::cluster::{Cluster, words};
use integration::lab::Lab;
use integration::wait;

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
        "idle: the data of volume data is not copied",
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
