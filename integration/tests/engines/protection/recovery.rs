//! Recovery after the loss of nodes and managers.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::flotilla::Flotilla;
use integration::lab::Lab;
use integration::protection::{TIMEOUT, postgres_image, status, wait_for, wait_for_copy};
use integration::s3::S3;
use integration::wait;

use super::examples::{MANUAL, deploy, in_task};
use super::{KEEPERS_VOLUME, contains, in_volume, is_refused, use_directory};

const PROJECT: &str = "services: {app: {image: busybox, command: [sleep, '1000'], stop_signal: KILL, restart: always, \
                       volumes: ['./data:/v']}}";
/// A service's options and command. It counts its starts in its volume.
const COUNTER: &str = "--detach --no-resolve-image --stop-signal KILL --restart-delay 1s --mount src=data,dst=/v busybox \
                       sh -c 'echo start >>/v/starts; sleep 1000'";

/// A service and a project wait for the data of a removed node, which another checkout restores.
pub(crate) fn removed_node(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    use_directory(cluster, "host3:/srv/backups")?;
    cluster.ok("swarm init")?;
    for node in ["host2", "host3"] {
        cluster.ok(&format!("node update --availability pause {node}"))?;
    }
    cluster.ok(&format!("service create --name db {COUNTER}"))?;
    let project = Project::new(cluster, "shop", PROJECT)?;
    project.ok("up -d")?;
    project.ok("exec app sh -c 'echo order >/v/file'")?;
    in_task(cluster.docker(), "db", &["cat", "/v/starts"])?;
    for volume in ["data", "shop:./data"] {
        cluster.flotilla(&format!("volume backup {volume}"))?.ok()?;
    }
    cluster.ok("node update --availability active host2")?;
    lab.host(0).power_off()?;
    cluster.flotilla("node rm --force host1")?.ok()?;

    wait_for_task_error(cluster, "`flotilla volume restore data`")?;
    ensure!(cluster.ok("volume ls -qf dangling=true")?.is_empty());
    ensure!(!cluster.ok("volume prune -af")?.contains("data"));
    let checkout = Project::new(cluster, "shop", PROJECT)?;
    contains(
        &checkout.run("up -d")?.error_text()?,
        "flotilla volume restore",
    )?;
    contains(&cluster.flotilla("volume snapshots")?.ok()?, "shop:./data")?;
    for volume in [Path::new("data"), &checkout.dir().join("data")] {
        cluster
            .flotilla(&format!("volume restore {}", volume.display()))?
            .ok()?;
    }
    checkout.ok("up -d")?;
    ensure!(checkout.ok("exec app cat /v/file")? == "order");
    wait_for_starts(cluster, 2)
}

/// A volume that has disappeared from its engine is not replaced, until a user asks for that.
pub(crate) fn wiped_volume(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    use_directory(cluster, "host3:/srv/backups")?;
    cluster.ok("swarm init")?;
    cluster.ok("volume create host1/data")?;
    cluster.ok(&format!("service create --name db {COUNTER}"))?;
    wait_for_starts(cluster, 1)?;
    cluster.flotilla("volume backup data")?.ok()?;
    // The host is installed again while the manager is away.
    cluster.manager.kill()?;
    let host = lab.host(0);
    for user in host.docker(&["ps", "-aqf", "volume=data"])?.lines() {
        host.docker(&["rm", "-f", user])?;
    }
    host.docker(&["volume", "rm", "data"])?;
    cluster.manager.start_again()?;
    wait_for(&cluster.manager.unix(), "data", "the loss", |it| {
        it.problems.concat().contains("is lost")
    })?;
    cluster.ok("volume create data")?;
    wait_for_task_error(cluster, "`docker volume rm data`")?;
    cluster.ok("volume rm data")?;
    wait_for_starts(cluster, 1)
}

/// The managers' backup is older than a failover.
pub(crate) fn old_backup(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let manager = cluster.manager.unix();
    let backup = directory.path().join("backup");
    cluster.ok("swarm init")?;
    for volume in ["data", "plain"] {
        cluster.ok(&format!(
            "volume create --label com.flotilla.replica=1s host1/{volume}"
        ))?;
    }
    cluster.ok(&format!("service create --name db {COUNTER}"))?;
    cluster.ok(
        "run -d --name app --restart always --stop-signal KILL -v plain:/v busybox sleep 1000",
    )?;
    wait_for_starts(cluster, 1)?;
    wait_for_copy(&manager, "data")?;
    wait_for_copy(&manager, "plain")?;
    build_release(cluster, "first")?;
    cluster
        .flotilla(&format!("backup {}", backup.display()))?
        .ok()?;
    build_release(cluster, "second")?;

    lab.host(0).power_off()?;
    wait_for(&manager, "data", "the advice", |it| {
        it.problems.concat().contains("volume promote")
    })?;
    cluster.flotilla("node confirm-lost host1")?.ok()?;
    for volume in ["data", "plain"] {
        cluster
            .flotilla(&format!("volume promote {volume}"))?
            .ok()?;
    }
    wait_for_starts(cluster, 2)?;
    in_task(cluster.docker(), "app", &["touch", "/v/new"])?;
    let nodes = [
        status(&manager, "data")?.node,
        status(&manager, "plain")?.node,
    ];
    // The former node returns without learning of the failover.
    cluster.manager.kill()?;
    lab.host(0).power_on()?;
    restore_state(cluster, &backup, 3)?;

    for (volume, node) in ["data", "plain"].into_iter().zip(nodes) {
        wait_for(&cluster.manager.unix(), volume, "the newer data", |it| {
            it.node == node
        })?;
        wait_for_copy(&cluster.manager.unix(), volume)?;
    }
    cluster.assert_output("run --rm release", "second")?;
    // The service's task is newer than the backup, and stays until a user chooses a spec.
    let resume = "service update --force db";
    wait::until("the paused service", TIMEOUT, || {
        contains(&cluster.flotilla("status --all")?.stdout, resume).map(Some)
    })?;
    wait_for_starts(cluster, 2)?;
    cluster.ok(&format!("{resume} --detach --no-resolve-image"))?;
    wait_for_starts(cluster, 3)?;
    cluster.wait_for_output("exec app ls /v", "new", TIMEOUT)?;
    ensure!(in_volume(cluster, "plain", "ls")? == "new");
    let starts = lab
        .host(0)
        .shell("cat /var/lib/docker/volumes/data/_data/starts")?;
    ensure!(
        starts.trim() == "start",
        "the outdated data was used: {starts}"
    );
    is_refused(cluster, "volume move host1/data host2", "is superseded")?;
    // The manual's advice removes only the outdated data.
    cluster.ok("volume rm host1/data")?;
    ensure!(lab.host(0).docker(&["volume", "inspect", "data"]).is_err());
    wait_for_starts(cluster, 3)
}

/// The backup has the tag, but not the ID that its image got later in the other kind of image store, which host2 has.
pub(crate) fn later_image_id(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup");
    cluster.ok("volume create --label com.flotilla.replica=1s host2/data")?;
    let host = lab.host(0);
    host.docker(&["run", "--name=base", "busybox", "touch", "/app"])?;
    host.docker(&["commit", "base", "base"])?;
    cluster.ok("tag base app")?;
    cluster
        .flotilla(&format!("backup {}", backup.display()))?
        .ok()?;
    cluster.ok("run -d --restart always --stop-signal KILL -v data:/v app sleep 1000")?;
    wait_for_copy(&cluster.manager.unix(), "data")?;
    cluster.manager.kill()?;
    restore_state(cluster, &backup, 3)?;
    // The restored managers adopt the container first.
    wait::until_true("the container's placement", TIMEOUT, || {
        Ok(cluster.ok("ps -q --filter volume=data")?.lines().count() == 1)
    })?;
    wait_for_copy(&cluster.manager.unix(), "data")?;
    cluster.flotilla("volume move data host1")?.ok().map(drop)
}

/// The volume may have been moved to another node after the managers' backup. Then that node is removed and replaced.
pub(crate) fn choice(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup");
    cluster.ok("volume create --label com.flotilla.backup=1h host1/data")?;
    cluster
        .flotilla(&format!("backup {}", backup.display()))?
        .ok()?;
    let fill = |number: usize| {
        let host = lab.host(number);
        host.docker(&[
            "run",
            "--rm",
            "-v",
            "data:/v",
            "busybox",
            "touch",
            &format!("/v/{}", host.name()),
        ])
    };
    let choose = |cluster: &Cluster, node: &str, advice: &str| {
        wait_for(&cluster.manager.unix(), "data", "the advice", |it| {
            it.problems.concat().contains(advice)
        })?;
        cluster.ok("volume prune -af")?;
        cluster.ok(&format!("volume create {node}/data"))?;
        ensure!(in_volume(cluster, "data", "ls")? == node);
        Ok(())
    };
    cluster.manager.kill()?;
    fill(1)?;
    restore_state(cluster, &backup, 3)?;
    choose(cluster, "host2", "`docker volume create NODE/data`")?;
    cluster.ok("volume rm host1/data")?;

    cluster.flotilla("node rm --force host2")?.ok()?;
    let refused = cluster.docker().run(&["volume", "create", "host3/data"])?;
    contains(&refused.error_text()?, "is lost")?;
    fill(2)?;
    let advice = "`docker volume create host3/data`";
    wait_for(&cluster.manager.unix(), "data", "the advice", |it| {
        it.problems.concat().contains(advice)
    })?;
    contains(
        &cluster
            .docker()
            .run(&["volume", "rm", "data"])?
            .error_text()?,
        advice,
    )?;
    choose(cluster, "host3", advice)
}

/// The restored managers know the project's container only from its engine.
pub(crate) fn adopted_project(_: &Lab, cluster: &mut Cluster) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup");
    let project = Project::new(cluster, "shop", PROJECT)?;
    project.ok("up -d")?;
    cluster
        .flotilla("volume protect shop:./data --replica 1s")?
        .ok()?;
    let volume = cluster.ok("volume ls -qf name=flotilla-data")?;
    let before = wait_for_copy(&cluster.manager.unix(), &volume)?;
    cluster
        .flotilla(&format!("backup {}", backup.display()))?
        .ok()?;
    project.ok("up -d --force-recreate")?;
    project.ok("exec app sh -c 'echo order >/v/file'")?;
    cluster.manager.kill()?;
    restore_state(cluster, &backup, 3)?;
    let standby = before.standby.context("no standby")?;
    let line = format!("volume move {volume} {standby}");
    wait::until("the adoption", TIMEOUT, || {
        cluster
            .flotilla(&format!("{line} --dry-run"))?
            .ok()
            .map(Some)
    })?;
    wait_for_copy(&cluster.manager.unix(), &volume)?;
    cluster.flotilla(&line)?.ok()?;
    cluster.wait_for_output("exec shop-app-1 cat /v/file", "order", TIMEOUT)
}

/// A healthy node is removed, in the belief that the standby takes over.
pub(crate) fn removed_primary(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let manager = cluster.manager.unix();
    cluster.ok("volume create --label com.flotilla.replica=1s host1/data")?;
    in_volume(cluster, "data", "touch file")?;
    cluster.ok(
        "run -d --name writer --restart always --stop-signal KILL -v data:/v busybox sleep 1000",
    )?;
    // The cluster restarts this one. Its protection ends first, as in `flotilla uninstall`.
    cluster.ok("volume create --label com.flotilla.replica=1s --label com.flotilla.failover=auto host1/own")?;
    cluster.ok(
        "run -d --name stays --restart always --stop-signal KILL -v own:/v busybox sleep 1000",
    )?;
    cluster
        .flotilla("volume protect own --replica off --failover wait")?
        .ok()?;
    let standby = wait_for_copy(&manager, "data")?
        .standby
        .context("no standby")?;
    cluster.flotilla("node rm --force host1")?.ok()?;
    let state = |name: &str| {
        let format = "{{.State.Status}} {{.HostConfig.RestartPolicy.Name}}";
        lab.host(0).docker(&["inspect", "-f", format, name])
    };
    contains(&state("stays")?, "running always")?;
    contains(&state("writer")?, "exited unless-stopped")?;
    wait_for(&manager, "data", "the advice", |it| {
        it.problems
            .concat()
            .contains("`flotilla volume promote data`")
    })?;
    // A new keeper has to report the copy, before anything deletes it.
    let host = lab.host_named(&standby)?;
    let keepers = || host.docker(&["ps", "-qf", "name=keeper"]);
    let former = keepers()?;
    host.docker(&["rm", "-f", former.trim()])?;
    wait::until_true("a new keeper", TIMEOUT, || {
        Ok(!keepers()?.trim().is_empty())
    })?;
    let promotion = "volume promote data --dry-run";
    wait::until("its report", TIMEOUT, || {
        cluster.flotilla(promotion)?.ok().map(Some)
    })?;
    let refused = cluster.flotilla(&format!("node rm {standby}"))?;
    contains(&refused.error_text()?, "the only copy of volume data")?;
    is_refused(cluster, "volume restore data", "would be deleted")?;
    let refused = cluster.docker().run(&["volume", "rm", "data"])?;
    contains(&refused.error_text()?, "would be deleted")?;
    cluster.flotilla("volume promote data")?.ok()?;
    ensure!(in_volume(cluster, "data", "ls")? == "file");
    wait_for_copy(&manager, "data").map(drop)
}

/// A removed node is added again. One of its volumes has lost its disk meanwhile.
pub(crate) fn added_again(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let host = lab.host(0);
    let manager = cluster.manager.unix();
    for volume in ["intact", "empty"] {
        cluster.ok(&format!(
            "volume create --label com.flotilla.replica=1s host1/{volume}"
        ))?;
        in_volume(cluster, volume, "touch file")?;
        wait_for_copy(&manager, volume)?;
    }
    cluster.flotilla("node rm --force host1")?.ok()?;
    host.shell("cd /var/lib/docker/volumes/empty && mv _data gone && mkdir _data")?;
    cluster
        .flotilla(&format!("node add {}", host.tcp()))?
        .ok()?;
    wait_for_copy(&manager, "intact")?;
    ensure!(status(&manager, "intact")?.node.as_deref() == Some("host1"));
    wait_for(&manager, "empty", "the advice", |it| {
        it.problems
            .concat()
            .contains("`docker volume rm host1/empty`")
    })?;
    is_refused(
        cluster,
        "volume promote empty",
        "node host1 has a volume empty",
    )?;
    let refused = cluster.docker().run(&["volume", "create", "host1/empty"])?;
    contains(&refused.error_text()?, "would be deleted")?;
    cluster.ok("volume rm host1/empty")?;
    cluster.flotilla("volume promote empty")?.ok()?;
    for volume in ["intact", "empty"] {
        ensure!(in_volume(cluster, volume, "ls")? == "file");
    }
    Ok(())
}

/// Three volumes got their standbys after the managers' backup, and their node is lost with the manager. The backup has
/// a record of one of them.
pub(crate) fn unknown_volumes(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup");
    cluster.ok("volume create host1/known")?;
    cluster
        .flotilla(&format!("backup {}", backup.display()))?
        .ok()?;
    for volume in ["data", "unwanted", "known"] {
        cluster.ok(&format!(
            "volume create --label com.flotilla.replica=1s host1/{volume}"
        ))?;
        in_volume(cluster, volume, "touch file")?;
        wait_for_copy(&cluster.manager.unix(), volume)?;
    }
    cluster.manager.kill()?;
    lab.host(0).power_off()?;
    restore_state(cluster, &backup, 2)?;
    cluster.flotilla("node confirm-lost host1")?.ok()?;
    wait_for(&cluster.manager.unix(), "known", "the advice", |it| {
        it.problems
            .concat()
            .contains("from before the managers were restored")
    })?;
    cluster.flotilla("node rm --force host1")?.ok()?;
    for volume in ["data", "unwanted", "known"] {
        wait_for(&cluster.manager.unix(), volume, "the advice", |it| {
            it.problems.concat().contains("`flotilla volume promote")
        })?;
    }
    for volume in ["data", "known"] {
        cluster
            .flotilla(&format!("volume promote {volume}"))?
            .ok()?;
        ensure!(in_volume(cluster, volume, "ls")? == "file");
    }
    cluster
        .flotilla("volume protect unwanted --replica off")?
        .ok()?;
    cluster.ok("volume rm unwanted")?;
    let copy = format!("test -e {KEEPERS_VOLUME}/copies/unwanted");
    wait::until_true("the deletion of the copy", TIMEOUT, || {
        Ok((1..3).all(|it| lab.host(it).shell(&copy).is_err()))
    })?;
    cluster.assert_output("volume ls -q", "data\nknown")
}

/// The destination of a move loses power before its data must have reached the disk.
pub(crate) fn failed_destination(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    cluster.ok("volume create host1/data")?;
    in_volume(cluster, "data", "touch file")?;
    cluster.flotilla("volume move data host2")?.ok()?;
    lab.host(1).power_off()?;
    wait::until_true("the source to be kept", TIMEOUT, || {
        Ok(cluster
            .flotilla("node inspect host1")?
            .ok()?
            .contains("host1/data"))
    })?;
    cluster.flotilla("node rm --force host2")?.ok()?;
    cluster.ok("volume create host1/data")?;
    ensure!(in_volume(cluster, "data", "ls")? == "file");
    Ok(())
}

/// Runs the manual's commands after the loss of the manager, the volume's node and its standby.
pub(crate) fn total_loss(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let server = S3::start(lab)?;
    let manager = cluster.manager.unix();
    lab.each(postgres_image)?;
    cluster.flotilla("node rm --force host3")?.ok()?;
    cluster.ok("swarm init")?;
    server.connect(&manager)?;
    deploy(cluster.docker(), &server, "### PostgreSQL", "shop")?;
    let create = ["psql", "-Atc", "create table orders as select 42 id"];
    in_task(cluster.docker(), "shop_db", &create)?;
    wait_for_copy(&manager, "shop_data")?;
    cluster.flotilla("volume backup shop_data")?.ok()?;
    cluster.manager.kill()?;
    lab.host(0).power_off()?;
    lab.host(1).power_off()?;

    let procedure = MANUAL
        .split_once("## After a total loss")
        .context("no procedure")?
        .1;
    let lines = procedure.lines().take_while(|it| !it.starts_with("## "));
    for line in lines.filter_map(|it| it.trim().strip_prefix("# ")) {
        let line = line.replace("ssh://root@host3", &lab.host(2).tcp());
        match line.split_once(' ').context("no command")? {
            ("restic", arguments) => server.restic(&format!("{arguments} --no-lock")).map(drop)?,
            ("flotilla", arguments) if let Some(file) = arguments.strip_prefix("restore ") => {
                let file = file.split(' ').next().context("no file")?;
                restore_state(cluster, &server.dir().join(file), 0)?;
            }
            ("flotilla", arguments) => cluster.flotilla(arguments)?.ok().map(drop)?,
            // The lab has no service manager, and `server.restic` has the variables.
            ("systemctl" | "export", _) => {}
            _ => anyhow::bail!("unknown command: {line}"),
        }
    }
    let query = ["psql", "-Atc", "select id from orders"];
    ensure!(in_task(cluster.docker(), "shop_db", &query)? == "42");
    cluster.flotilla("volume backup shop_data")?.ok().map(drop)
}

/// Builds the image `release`, which prints this word.
fn build_release(cluster: &Cluster, word: &str) -> Result<()> {
    let file = format!("FROM busybox\nCMD echo {word}\n");
    let build = ["build", "-t", "release", "-"];
    let built = cluster.docker().run_with(&build, file.as_bytes())?;
    built.ok().map(drop)
}

/// Replaces the manager, which has ended, with one from a backup. Waits for this many ready nodes.
fn restore_state(cluster: &mut Cluster, backup: &Path, nodes: usize) -> Result<()> {
    let data = backup.with_file_name("restored");
    let mut restore = integration::flotilla::command()?;
    restore.arg("restore").arg(backup).arg("--data").arg(&data);
    restore.env("RESTIC_PASSWORD", integration::s3::PASSWORD);
    cluster.docker().finish(&mut restore, b"")?.ok()?;
    *cluster = Cluster::behind(Flotilla::start_on(&data, &[])?, nodes)?;
    Ok(())
}

fn wait_for_task_error(cluster: &Cluster, expected: &str) -> Result<()> {
    wait::until("the task's error", TIMEOUT, || {
        let errors =
            cluster.ok("service ps --no-trunc -f desired-state=running --format {{.Error}} db")?;
        contains(&errors, expected).map(Some)
    })
}

/// Waits until the task of [`COUNTER`] finds this many starts in its volume.
fn wait_for_starts(cluster: &Cluster, count: usize) -> Result<()> {
    wait::until("the task's start", TIMEOUT, || {
        let starts = in_task(cluster.docker(), "db", &["cat", "/v/starts"])?;
        ensure!(starts.lines().count() == count, "{starts:?}");
        Ok(Some(()))
    })
}
