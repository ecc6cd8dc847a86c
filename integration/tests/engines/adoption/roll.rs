//! `flotilla node roll`. The tour of a release also reboots whole machines with it.

use std::fs;
use std::process::Command;
use std::thread;

use anyhow::{Result, anyhow, ensure};
use integration::client::Output;
use integration::cluster::{Cluster, words};
use integration::deploys::with_clients;
use integration::lab::{Host, Lab};
use integration::managers::Managers;
use integration::{flotilla, wait, web};

use super::{CREATE, TIMEOUT, contains, runs, swarm};

pub(super) fn with_reboots(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let server = "busybox sh -c 'echo 1 >/tmp/index.html; exec httpd -f -h /tmp'";
    let check = "--health-cmd 'wget -qO- 127.0.0.1' --health-interval 1s";
    cluster.ok(&format!("{CREATE} --name web --replicas 3 -p 80:80 --label com.flotilla.route=shop.example.org {check} {server}"))?;
    cluster.ok("run -d --name db --restart always --stop-signal KILL -v data:/data -e constraint:node==host2 busybox sleep 600")?;
    cluster.ok(&format!("{CREATE} --name store --mount source=store,target=/data --constraint node.hostname==host1 busybox sleep 600"))?;
    runs(&cluster, "store", "1/1")?;
    cluster
        .flotilla("node update host3 --availability pause")?
        .ok()?;
    runs(&cluster, "web", "3/3")?;
    let request = format!("-f -H Host:shop.example.org http://{}", lab.gateway());
    web::gets(&request, "1")?;
    // The command asks this test to reboot its host, and returns once the host is off.
    let requests = tempfile::tempdir()?;
    let command = format!(
        "sh -c 'cd {}; touch $FLOTILLA_NODE; while test -e $FLOTILLA_NODE; do sleep 0.1; done'",
        requests.path().display()
    );
    let reboot = |host: &Host| {
        let request = requests.path().join(host.name());
        wait::until_true(host.name(), TIMEOUT, || Ok(request.exists()))?;
        ensure!(fs::read_dir(&requests)?.count() == 1, "two hosts at once");
        ensure!(
            host.docker(&["ps", "-q", "-f", "name=web"])?.is_empty(),
            "it is not drained"
        );
        host.power_off()?;
        fs::remove_file(request)?;
        wait::until_true("the node to be down", TIMEOUT, || {
            Ok(cluster.flotilla("node ls")?.stdout.contains("Down"))
        })?;
        host.power_on()
    };
    let served = with_clients([|| web::curl(&request)], || {
        thread::scope(|scope| {
            let rolling = scope.spawn(|| {
                roll(
                    lab,
                    &cluster,
                    &format!("--local --expect-reboot --monitor 2s --timeout 90s -- {command}"),
                )
            });
            let rebooted = lab.hosts().iter().try_for_each(reboot);
            let output = rolling
                .join()
                .map_err(|_| anyhow!("the roll has panicked"))??
                .ok()?;
            contains(&output, "Not moving:\n  db: ")?;
            rebooted
        })
    })?;
    ensure!(
        served.requests > 0 && served.failures.is_empty(),
        "{:?}",
        served.failures
    );
    cluster.assert_output(
        "inspect -f {{.Node.Name}}{{.State.Running}} db",
        "host2true",
    )?;
    contains(
        &cluster.flotilla("status")?.stdout,
        "3 of 3 ready, 1 paused\n",
    )
}

pub(super) fn with_failures(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let marked = || {
        Ok::<_, anyhow::Error>(
            lab.hosts()
                .iter()
                .filter(|it| it.shell("test -e /run/patched").is_ok())
                .count(),
        )
    };
    // Its tasks ignore the signal, so they still run during the rolls after its removal.
    cluster.ok(&format!(
        "{CREATE} --name big --stop-signal TERM --replicas 3 --reserve-memory 400m busybox sleep 600"
    ))?;
    runs(&cluster, "big", "3/3")?;
    let refused = roll(lab, &cluster, "-- touch /run/patched")?.error_text()?;
    contains(&refused, "Add capacity, or use --no-drain")?;
    roll(lab, &cluster, "--no-drain --dry-run -- touch /run/patched")?.ok()?;
    ensure!(
        marked()? == 0
            && cluster
                .flotilla("node ls -q -f availability=active")?
                .ok()?
                .lines()
                .count()
                == 3
    );

    // The command breaks a container on the first host, whose work then does not recover.
    cluster.ok("run -d --name db --restart always --stop-signal KILL -e constraint:node==host1 busybox sleep 600")?;
    let breaks = "--no-drain --monitor 2s --timeout 8s -- 'touch /run/patched; docker stop db'";
    contains(
        &roll(lab, &cluster, breaks)?.error_text()?,
        "container db: exited",
    )?;
    ensure!(marked()? == 1);
    cluster.ok("service rm big")?;
    for (code, why) in [(3, "exit status: 3"), (255, "has not rebooted")] {
        let failed = roll(
            lab,
            &cluster,
            &format!("host2 host3 --monitor 1s -- 'touch /run/patched; exit {code}'"),
        )?
        .error_text()?;
        for words in [
            why,
            "flotilla node undrain host2",
            "these nodes: host2 host3",
        ] {
            contains(&failed, words)?;
        }
        ensure!(marked()? == 2);
    }
    for (line, why) in [
        ("host2 --timeout 3s -- sleep 5", "may still be running"),
        ("host2 -- ''", "the command is empty"),
    ] {
        contains(&roll(lab, &cluster, line)?.error_text()?, why)?;
    }
    lab.each(|host| host.shell("rm -f /run/patched").map(drop))
}

pub(super) fn without_a_manager(lab: &Lab) -> Result<()> {
    let mut managers = Managers::start(lab, 3)?;
    let line = "node roll --local --dry-run -- true";
    managers.until_settled()?;
    managers.flotilla(0, line)?.ok()?;
    managers.kill(2)?;
    wait::until_true("the roll to be refused", TIMEOUT, || {
        contains(
            &managers.flotilla(0, line)?.error_text()?,
            ":2376: unreachable",
        )
        .map(|()| true)
    })?;
    contains(
        &managers.flotilla(0, "status")?.error_text()?,
        "2 of 3 reachable, no manager may fail",
    )
}

/// Runs `flotilla node roll` with the lab's ssh client.
fn roll(lab: &Lab, cluster: &Cluster, line: &str) -> Result<Output> {
    let mut command = Command::new("/usr/bin/env");
    lab.enter();
    command
        .args(integration::lab::with_name_server())
        .arg(flotilla::binary()?);
    command.args(["node", "roll"]).args(words(line));
    command.env("FLOTILLA_HOST", cluster.manager.unix());
    command.env(
        "PATH",
        format!("{}:{}", lab.ssh()?.path().display(), std::env::var("PATH")?),
    );
    cluster
        .docker()
        .clone()
        .timeout(TIMEOUT * 4)
        .finish(&mut command, b"")
}
