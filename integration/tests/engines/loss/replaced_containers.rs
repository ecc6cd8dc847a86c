//! The lifecycle of a replaced container on its former host.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::lab::Lab;
use integration::wait;

use super::{
    HOSTNAME_SERVER, MOVE_TIMEOUT, SETTLE_TIMEOUT, answers, free_port, host_of, running,
    runs_elsewhere,
};

const PROJECT: &str = r"
services:
  web:
    image: busybox
    restart: always
    stop_grace_period: 0s
    command: sh -c 'echo started on $$HOSTNAME | tee /note; exec sleep 6000'
";

pub(super) fn kept(lab: &Lab) -> Result<()> {
    let kept = "shop-web-1.superseded";
    let web = "shop-web-1";
    let cluster = Cluster::over(lab)?;
    let shop = Project::new(&cluster, "shop", PROJECT)?;
    shop.ok("up -d")?;
    let host = host_of(lab, &cluster, web)?;
    let note = cluster.ok(&format!("exec {web} cat /note"))?;
    let old = cluster.ok(&format!("inspect -f {{{{.Id}}}} {web}"))?;
    host.cut()?;
    runs_elsewhere(&cluster, web, host)?;
    host.heal()?;
    let all = "ps -a --filter label=com.flotilla.superseded --format '{{.Names}} {{.State}}'";
    cluster.wait_for_output(all, &format!("{kept} exited"), MOVE_TIMEOUT)?;
    cluster.wait_until_ready(3)?;
    shop.is_up_to_date()?;

    // A program that holds the old ID reaches the replacement. The kept container is listed under another ID.
    let alias = cluster.ok("ps -aq --filter label=com.flotilla.superseded")?;
    for (id, name) in [(&old, web), (&alias, kept)] {
        cluster.assert_output(
            &format!("inspect -f {{{{.Name}}}} {id}"),
            &format!("/{name}"),
        )?;
        cluster.assert_output(
            &format!("ps -a --filter id={id} --format {{{{.Names}}}}"),
            name,
        )?;
    }
    let inspected = cluster.ok(&format!("inspect -f {{{{.Id}}}} {kept}"))?;
    ensure!(
        inspected.starts_with(&alias),
        "{inspected} is listed as {alias}"
    );

    // An engine starts containers with the policy `always` before it responds, even stopped ones.
    host.stop_engine()?;
    host.start_engine()?;
    ensure!(running(host, web)? == 0, "it has started by itself");
    cluster.wait_until_ready(3)?;

    // A drain keeps the next one, under another name.
    let second = host_of(lab, &cluster, web)?.name();
    cluster
        .flotilla(&format!("node drain --wait {second}"))?
        .ok()?;
    cluster.wait_for_output(
        all,
        &format!("{kept}-2 exited\n{kept} exited"),
        SETTLE_TIMEOUT,
    )?;
    shop.ok("down")?;
    cluster.assert_output("network ls -q --filter name=shop", "")?;

    cluster.assert_output(&format!("logs {kept}"), &note)?;
    let directory = tempfile::tempdir()?;
    let copy = directory.path().join("note");
    cluster.ok(&format!("cp {kept}:/note {}", copy.display()))?;
    ensure!(std::fs::read_to_string(&copy)?.trim() == note);

    cluster.ok("container prune -f")?;
    cluster.assert_output(all, &format!("{kept}-2 exited\n{kept} exited"))?;

    // A container that a user has started does not expire. Nor does one with files of its own.
    cluster.ok(&format!("start {kept}-2"))?;
    cluster.flotilla("settings keep-replaced=1s")?.ok()?;
    wait::until_true("the alert", MOVE_TIMEOUT, || {
        let status = cluster.flotilla("status")?.stdout;
        Ok(status.contains(&format!("container {kept} on {} has files", host.name())))
    })?;
    cluster.assert_output(all, &format!("{kept}-2 running\n{kept} exited"))?;
    cluster.ok(&format!("rm -f {kept}-2 {kept}"))?;

    // Temporary files and mount points do not keep a container.
    cluster.ok(
        "run -d --name scratch --restart always --stop-signal KILL --tmpfs /scratch busybox \
         sh -c 'touch /tmp/file; exec sleep 6000'",
    )?;
    let third = host_of(lab, &cluster, "scratch")?.name();
    cluster
        .flotilla(&format!("node drain --wait {third}"))?
        .ok()?;
    cluster.wait_for_output("ps -a --format {{.Names}}", "scratch", SETTLE_TIMEOUT)?;
    cluster.ok("rm -f scratch")?;
    cluster.assert_output("ps -aq", "")
}

pub(super) fn cancelled(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let port = free_port()?;
    cluster.ok("network create front")?;
    let id = cluster.ok(&format!(
        "run -d --name web --hostname web --restart always --network front -p {port}:80 {HOSTNAME_SERVER}"
    ))?;
    let host = host_of(lab, &cluster, "web")?;
    let facts =
        format!("inspect -f '{{{{.Id}}}} {{{{.State.StartedAt}}}} {{{{.State.Running}}}}' {id}");
    let before = cluster.ok(&facts)?;
    // The other engines refuse to create the replacement as long as its name is taken there.
    let others = || lab.hosts().iter().filter(|one| one.name() != host.name());
    for other in others() {
        other.docker(&["create", "--name", "web", "busybox", "true"])?;
    }
    host.cut()?;
    let state = format!("ps -a --filter id={id} --format {{{{.State}}}}");
    cluster.wait_for_output(&state, "restarting", MOVE_TIMEOUT)?;
    host.heal()?;
    cluster.wait_until_ready(3)?;
    for other in others() {
        other.docker(&["rm", "web"])?;
    }
    cluster.wait_for_output("ps -aq --no-trunc", &id, SETTLE_TIMEOUT)?;
    cluster.assert_output(&facts, &before)?;
    answers(port, "web")?;
    cluster.assert_output("run --rm --network front busybox wget -qO- web", "web")
}
