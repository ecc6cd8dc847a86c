//! Secrets and configs are available as files before a task starts, and are never written to disk.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::wait;

use crate::services::{SETTLE_TIMEOUT, runs, swarm};

/// A value that must not appear on any disk.
const SECRET: &str = "hunter2-0815-4711";

/// Creates a secret or a config.
fn create(cluster: &Cluster, kind: &str, name: &str, data: &str, options: &str) -> Result<()> {
    let line = format!("{kind} create {options} {name} -");
    cluster.run_with(&line, data.as_bytes())?.ok()?;
    Ok(())
}

/// Runs a command in the first container of a service. Empty while there is none.
fn inside(cluster: &Cluster, service: &str, command: &str) -> Result<String> {
    let container = cluster.ok(&format!("ps -q --filter name={service}."))?;
    match container.lines().next() {
        Some(container) => {
            let output = cluster.run(&format!("exec {container} {command}"))?;
            Ok(output.stdout.trim().to_owned())
        }
        None => Ok(String::new()),
    }
}

fn wait_until_has(cluster: &Cluster, service: &str, file: &str, data: &str) -> Result<()> {
    wait::until_true(&format!("{file} to have {data}"), SETTLE_TIMEOUT, || {
        Ok(inside(cluster, service, &format!("cat {file}"))? == data)
    })
}

/// Returns true if a file below a directory has this text.
pub(crate) fn has(dir: &Path, text: &str) -> Result<bool> {
    let mut search = Command::new("grep");
    let search = search.args(["-rqaF", "--devices=skip", text]).arg(dir);
    let status = search.status().context("no grep")?;
    Ok(status.success())
}

pub(crate) fn full_lifecycle(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    create(&cluster, "secret", "key", SECRET, "--label a=b")?;
    create(&cluster, "config", "conf", "port=80", "")?;
    let line = "service create --no-resolve-image --name web --replicas 3 --read-only --user 1000 \
        --secret key --secret source=key,target=/etc/own/key,uid=1000,gid=1001,mode=0400 \
        --config conf --config source=conf,target=/etc/app.conf \
        busybox sh -c 'cat /run/secrets/key /etc/own/key /conf /etc/app.conf | wc -c && exec sleep 600'";
    cluster.ok(line)?;
    runs(&cluster, "web", "3/3")?;
    // The files existed when the process started. It must not print them, because logs are written to disk.
    let size = (2 * SECRET.len() + 2 * "port=80".len()).to_string();
    let logs = cluster.ok("service logs --raw web")?;
    ensure!(logs.lines().eq([&*size; 3]), "{logs}");
    let listed = inside(
        &cluster,
        "web",
        "ls -lnL /run/secrets/key /etc/own/key /conf",
    )?;
    let owners: Vec<_> = listed
        .lines()
        .map(|line| {
            let words: Vec<_> = line.split_whitespace().collect();
            [words[0], words[2], words[3], words[8]].join(" ")
        })
        .collect();
    let expected = [
        "-r--r--r-- 0 0 /conf",
        "-r-------- 1000 1001 /etc/own/key",
        "-r--r--r-- 0 0 /run/secrets/key",
    ];
    ensure!(owners == expected, "{listed}");
    let mounts = inside(&cluster, "web", "grep /run/secrets /proc/mounts")?;
    ensure!(
        mounts.starts_with("tmpfs /run/secrets tmpfs ro,"),
        "{mounts}"
    );
    cluster.assert_output("volume ls -q", "")?;
    for host in lab.hosts() {
        ensure!(!has(host.dir(), SECRET)?, "{} has it", host.name());
    }
    // A power loss erases the files. The host's next tasks receive them again.
    let host = lab.host(1);
    cluster.ok("service update --no-resolve-image --detach --replicas 1 --constraint-add node.hostname==host2 web")?;
    runs(&cluster, "web", "1/1")?;
    ensure!(host.name() == "host2", "the constraint is for another one");
    host.power_off()?;
    host.power_on()?;
    cluster.wait_until_ready(3)?;
    wait_until_has(&cluster, "web", "/run/secrets/key", SECRET)?;
    cluster.assert_error(
        "secret rm key",
        "secret 'key' is in use by the following service: web",
    )?;
    cluster.ok("service rm web")?;
    cluster.ok("secret rm key")?;
    cluster.ok("config rm conf")?;
    wait::until_true("the volumes to be gone", SETTLE_TIMEOUT, || {
        let left = lab
            .hosts()
            .iter()
            .map(|host| host.docker(&["volume", "ls", "-q"]));
        let left = left.collect::<Result<Vec<_>>>()?;
        let stopped = lab.hosts().iter().map(|host| host.ps(&["-aq"]));
        let stopped = stopped.collect::<Result<Vec<_>>>()?;
        Ok(left.concat().is_empty() && stopped.concat().trim().is_empty())
    })
}

/// Options of services that have the secret `key`, each with a command that prints `ok`.
const LAYOUTS: [(&str, &str); 6] = [
    (
        "--read-only --user 1000 --config source=script,target=/bin/start,mode=0555 --entrypoint /bin/start",
        "",
    ),
    (
        "--user 1000 --secret source=program,uid=1000,mode=0500",
        "/run/secrets/program",
    ),
    (
        "--read-only --mount type=bind,source=/etc/passwd,target=/run/secrets/bound",
        "sh -c 'test -s /run/secrets/bound && cat /run/secrets/key'",
    ),
    (
        "--mount type=tmpfs,target=/run/secrets",
        "sh -c 'touch /run/secrets/new && ! touch /run/secrets/key 2>/dev/null && cat /run/secrets/key'",
    ),
    (
        "--mount type=volume,target=/run/secrets/data --config source=script,target=/run/secrets/data/s,mode=0555",
        "/run/secrets/data/s",
    ),
    (
        "--mount type=bind,source=/etc/passwd,target=/run/secrets/key",
        "sh -c 'grep -q root /run/secrets/key && echo ok'",
    ),
];

pub(crate) fn among_mounts(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let script = "#!/bin/sh\ncat /run/secrets/key\n";
    create(&cluster, "secret", "key", "ok\n", "")?;
    create(&cluster, "secret", "program", script, "")?;
    create(&cluster, "config", "script", script, "")?;
    for (index, (options, command)) in LAYOUTS.iter().enumerate() {
        let once = "--restart-condition none --secret key";
        crate::services::create(
            &cluster,
            &format!("--name s{index} {once} {options} busybox {command}"),
        )?;
    }
    for (index, (options, _)) in LAYOUTS.iter().enumerate() {
        let state =
            format!("service ps --no-trunc --format {{{{.CurrentState}}}}{{{{.Error}}}} s{index}");
        wait::until_true(
            &format!("a task with {options} to complete"),
            SETTLE_TIMEOUT,
            || {
                let state = cluster.ok(&state)?;
                ensure!(state.starts_with("Complete"), "{state}");
                Ok(true)
            },
        )?;
        cluster.assert_output(&format!("service logs --raw s{index}"), "ok")?;
    }
    Ok(())
}

pub(crate) fn rotation(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    create(&cluster, "secret", "key1", "old", "")?;
    create(&cluster, "secret", "key2", "new", "")?;
    cluster.ok("service create --no-resolve-image --name web --secret source=key1,target=key busybox sleep 600")?;
    wait_until_has(&cluster, "web", "/run/secrets/key", "old")?;
    cluster.ok("service update --no-resolve-image --secret-rm key1 --secret-add source=key2,target=key web")?;
    wait_until_has(&cluster, "web", "/run/secrets/key", "new")?;
    cluster.ok("secret rm key1")?;
    cluster.assert_error("service rollback web", "not found")?;
    // The replacement of a killed task gets the files too.
    let before = cluster.ok("ps -q --filter name=web.")?;
    cluster.ok(&format!("kill {before}"))?;
    wait::until_true("another task", SETTLE_TIMEOUT, || {
        let now = cluster.ok("ps -q --filter name=web.")?;
        Ok(!now.is_empty() && now != before)
    })?;
    wait_until_has(&cluster, "web", "/run/secrets/key", "new")
}

const STACK: &str = "services:
  web:
    image: busybox
    command: sleep 600
    environment:
      TIER: one
    secrets:
      - key
      - source: given
        target: /etc/given
        mode: 0440
    configs:
      - source: conf
        target: /etc/app.conf
secrets:
  key:
    file: ./key
  given:
    external: true
    name: given.v1
configs:
  conf:
    name: conf.v1
    file: ./conf
    template_driver: golang
";

pub(crate) fn stack(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    create(&cluster, "secret", "given.v1", "from outside", "")?;
    let dir = tempfile::tempdir().context("no directory for temporary files")?;
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text);
    write("key", "from a file")?;
    write(
        "conf",
        "{{.Service.Name}} {{env \"TIER\"}} {{secret \"key\"}}",
    )?;
    write("stack.yaml", STACK)?;
    let file = dir.path().join("stack.yaml");
    let deploy = format!(
        "stack deploy --detach=true --resolve-image never -c {} shop",
        file.display()
    );
    cluster.ok(&deploy)?;
    wait_until_has(&cluster, "shop_web", "/run/secrets/key", "from a file")?;
    wait_until_has(&cluster, "shop_web", "/etc/given", "from outside")?;
    wait_until_has(
        &cluster,
        "shop_web",
        "/etc/app.conf",
        "shop_web one from a file",
    )?;
    // Redeploying the same data succeeds; different data needs a new name.
    cluster.ok(&deploy)?;
    write("conf", "plain")?;
    cluster.assert_error(&deploy, "only updates to Labels are allowed")?;
    write("stack.yaml", &STACK.replace("conf.v1", "conf.v2"))?;
    cluster.ok(&deploy)?;
    wait_until_has(&cluster, "shop_web", "/etc/app.conf", "plain")?;
    cluster.ok("stack rm shop")?;
    cluster.assert_output("secret ls --format {{.Name}}", "given.v1")?;
    cluster.assert_output("config ls -q", "")
}
