//! Planned operations: maintenance, drains, node removal and rebalancing.

use std::collections::BTreeSet;
use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::clock::Clock;
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::flotilla::{self, Flotilla};
use integration::lab::{Host, HostSpec, Lab, Spec};
use integration::wait;
use rustix::process::{Pid, Signal, kill_process};

use super::{
    HOSTNAME_SERVER, MOVE_TIMEOUT, answers, ended, free_port, not_kept, only_on, page, running,
    runs_elsewhere, undrain_all,
};

/// The pause between two requests of a steady client.
const PAUSE: Duration = Duration::from_millis(20);

/// Runs a server that prefers this host.
fn run_on(cluster: &Cluster, host: &Host, name: &str) -> Result<String> {
    let node = host.name();
    let id = cluster.ok(&format!(
        "run -d --name {name} --restart always --stop-timeout 0 -e constraint:node==~{node} {HOSTNAME_SERVER}"
    ))?;
    ensure!(cluster.node_of(name)? == node, "{name} is elsewhere");
    Ok(id)
}

pub(super) fn maintenance(lab: &Lab) -> Result<()> {
    // Two of the three hosts are off together.
    let cluster = Cluster::of(&lab.endpoints(), &["--outage-grace=1s"])?;
    let announced = lab.host(0);
    let other = lab.host(1);
    let id = run_on(&cluster, announced, "web")?;
    run_on(&cluster, other, "witness")?;
    let announce = |time| {
        cluster
            .flotilla(&format!(
                "node maintenance {} --for {time}",
                announced.name()
            ))?
            .ok()
    };
    announce("10m")?;
    announced.power_off()?;
    cluster.wait_until_ready(2)?;
    other.power_off()?;
    // It was lost later, so the first one would have moved by now.
    wait::until_true("the witness to move", MOVE_TIMEOUT, || {
        Ok(cluster.node_of("witness")? == lab.host(2).name())
    })?;
    runs_elsewhere(&cluster, "witness", other)?;
    cluster.assert_output("inspect -f {{.Id}} web", &id)?;
    announce("1s")?;
    runs_elsewhere(&cluster, "web", announced)
}

pub(super) fn replicas(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(0);
    let port = free_port()?;
    // A new `web` runs before the old one stops. A `writer` has to stop first.
    // A stopping `web` changes its page, so that any request that still reaches it shows.
    let file = format!(
        r#"
services:
  web:
    image: busybox
    restart: always
    stop_grace_period: 2s
    working_dir: /tmp
    command: sh -c 'echo web >index.html; httpd; trap "sleep 1; echo stopping >index.html" TERM; while true; do sleep 600 & wait; done'
    ports: ["{port}:80"]
    labels: [com.flotilla.min-available=2]
  writer:
    image: busybox
    restart: always
    stop_grace_period: 1s
    command: sleep 6000
    labels: [com.flotilla.min-available=2, com.flotilla.exclusive=true]
networks:
  default:
    driver: overlay
"#
    );
    let shop = Project::new(&cluster, "shop", &file)?;
    only_on(lab, &cluster, host)?;
    shop.ok("up -d --scale web=2 --scale writer=2")?;
    undrain_all(lab, &cluster)?;
    answers(port, "web")?;
    let drain = || {
        cluster
            .flotilla(&format!("node drain {}", host.name()))?
            .ok()?;
        wait::until_true("web to leave", MOVE_TIMEOUT, || {
            Ok(running(host, "shop-web")? == 0)
        })?;
        ensure!(running(host, "shop-writer")? == 2, "a writer has left");
        shop.ok("up -d --no-recreate --scale web=2 --scale writer=3")?;
        cluster
            .flotilla(&format!("node drain --wait {}", host.name()))?
            .ok()
            .map(drop)
    };
    holds_during(drain, || {
        let page = page(port).context("a request has failed")?;
        ensure!(page == "web", "the page is {page:?}");
        // Compose would remove one of two containers with the same name.
        let names =
            cluster.ok("ps -a -f label=com.docker.compose.project=shop -f label=com.docker.compose.oneoff=False --format {{.Names}}")?;
        let distinct: BTreeSet<_> = names.lines().collect();
        ensure!(
            distinct.len() == names.lines().count(),
            "Compose sees {names}"
        );
        for service in ["shop-web", "shop-writer"] {
            // Query the drained host first, so that a move between two queries is not miscounted.
            let each = lab.hosts().iter().map(|host| running(host, service));
            let count: usize = each.sum::<Result<_>>()?;
            ensure!(count >= 2, "only {count} of {service} run");
        }
        Ok(())
    })?;
    ensure!(running(host, "shop")? == 0, "some have stayed");
    Ok(())
}

/// Repeats a check until the operation finishes.
fn holds_during(
    work: impl FnOnce() -> Result<()> + Send,
    check: impl Fn() -> Result<()>,
) -> Result<()> {
    scope(|scope| {
        let work = scope.spawn(work);
        while !work.is_finished() {
            check()?;
            sleep(PAUSE);
        }
        ended(work)
    })
}

pub(super) fn interrupted_and_removed(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(0);
    let node = host.name();
    cluster.ok(&format!(
        "run -d --name job -e constraint:node=={node} busybox sleep 600"
    ))?;
    interrupt(
        &cluster,
        &["node", "drain", "--wait", node],
        "waiting for job to exit",
    )?;
    cluster.assert_output("inspect -f {{.State.Running}} job", "true")?;
    cluster.ok("rm -f job")?;
    run_on(&cluster, host, "web")?;
    cluster.flotilla(&format!("node rm {node}"))?.ok()?;
    cluster.assert_output("inspect -f {{.State.Running}} web", "true")?;
    let left = not_kept(host)?;
    ensure!(left.is_empty(), "{left:?} stays");
    cluster.wait_until_ready(2)
}

/// Runs `flotilla` and sends Ctrl-C once it has printed `after`.
fn interrupt(cluster: &Cluster, arguments: &[&str], after: &str) -> Result<()> {
    let output = tempfile::NamedTempFile::new()?;
    let mut command = flotilla::command()?;
    command
        .args(arguments)
        .env("FLOTILLA_HOST", cluster.manager.unix());
    let mut child = command.stdout(output.reopen()?).spawn()?;
    let text = wait::until_true(after, MOVE_TIMEOUT, || {
        Ok(std::fs::read_to_string(output.path())?.contains(after))
    });
    kill_process(Pid::from_child(&child), Signal::INT)?;
    let status = wait::until("its end", MOVE_TIMEOUT, || Ok(child.try_wait()?));
    child.kill()?;
    ensure!(text.and(status)?.success(), "it has failed");
    Ok(())
}

pub(super) fn rebalanced(_: &Lab) -> Result<()> {
    let hosts = vec![HostSpec::default().flag("--live-restore=true"); 3];
    let lab = &Lab::start(&Spec { hosts, keep: false })?;
    let clock = Clock::new()?;
    let mut manager = Flotilla::prepared(&lab.endpoints(), &[])?;
    manager.follow(clock.clone());
    manager.start_again()?;
    let cluster = Cluster::behind(manager, 3)?;
    let full = lab.host(0);
    only_on(lab, &cluster, full)?;
    let run = "run -d --restart always --stop-timeout 0";
    let db = cluster.ok(&format!(
        "{run} --name app-db -v data:/data {HOSTNAME_SERVER}"
    ))?;
    for number in 1..=5 {
        cluster.ok(&format!("{run} --name app{number} {HOSTNAME_SERVER}"))?;
    }
    undrain_all(lab, &cluster)?;
    let assert_output = |line: &str, expected: &str, on_full: usize| {
        let output = cluster.flotilla(line)?.ok()?;
        ensure!(output.contains(expected), "{line}: {output}");
        let count = running(full, "app")?;
        ensure!(count == on_full, "{count} are left after {line}: {output}");
        Ok(())
    };
    assert_output("rebalance --dry-run", "less than 10 minutes ago", 6)?;
    // A jump alone does not end the cooldown, so the engine's records become older too, except that of `app1`.
    full.stop_engine()?;
    full.shell(
        r#"at=$(date -u -d '-11 min' +%FT%TZ)
           grep -L '"/app1"' /var/lib/docker/containers/*/config.v2.json |
               xargs sed -i "s/\"StartedAt\":\"[^\"]*/\"StartedAt\":\"$at/""#,
    )?;
    full.start_engine()?;
    cluster.wait_until_ready(3)?;
    clock.set_for_good(11 * 60, &cluster.manager)?;
    wait::until_true("the skew to be noticed", MOVE_TIMEOUT, || {
        Ok(cluster.run("info")?.stderr.contains("clock of node host1"))
    })?;
    assert_output("rebalance --dry-run", "6 -> 2", 6)?;
    assert_output(
        "rebalance --max-moves 1",
        "as many as --max-moves allows",
        5,
    )?;
    assert_output("rebalance", "Nothing to move", 2)?;
    for host in lab.hosts() {
        ensure!(running(host, "app")? == 2, "{}", host.name());
    }
    ensure!(cluster.node_of("app1")? == full.name());
    cluster.assert_output("inspect -f {{.Id}} app-db", &db)
}
