//! Backups and restores.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use flotilla_model::admin_api::Snapshot;
use integration::cluster::Cluster;
use integration::flotilla::{self, Flotilla};
use integration::lab::Lab;
use integration::protection::{TIMEOUT, keeper_pid, wait_for};
use integration::s3::{PASSWORD, S3};
use integration::{agents, wait};

use crate::protection::{
    DESCRIBE, FILL, contains, has_attribute, in_volume, is_refused, set_attribute, use_directory,
};

pub(crate) fn s3(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let mut server = S3::start(lab)?;
    let manager = cluster.manager.unix();
    server.use_https();
    // The cluster has not created this volume.
    lab.host(0).docker(&["volume", "create", "data"])?;
    cluster.wait_for_output("volume ls -q", "data", TIMEOUT)?;
    let first = in_volume(cluster, "data", &format!("{FILL}; {DESCRIBE}"))?;
    set_attribute(lab.host(0), "data")?;
    is_refused(cluster, "volume backup data", "repository")?;
    lab.each(agents::wait_until_removed)?;
    contains(&format!("{:?}", server.connect(&manager)), "certificate")?;
    lab.each(|host| server.install_ca(host))?;
    server.connect(&manager)?;
    for (variable, expected) in [
        ("AWS_SECRET_ACCESS_KEY", "credentials"),
        ("AWS_SESSION_TOKEN", "temporary"),
        ("RESTIC_PASSWORD", "password"),
    ] {
        let mut command = server.repository_command(&manager)?;
        let output = cluster
            .docker()
            .finish(command.env(variable, "wrong"), b"")?;
        contains(&output.error_text()?, expected)?;
    }

    cluster.flotilla("volume backup data")?.ok()?;
    let second = in_volume(cluster, "data", &format!("echo new >new; {DESCRIBE}"))?;
    cluster.flotilla("volume backup data")?.ok()?;
    let all = snapshots(cluster)?;
    ensure!(all.len() == 2 && all[1].added_bytes < 10_000, "{all:?}");

    let page = cluster.call("GET", "/flotilla/dashboard/volume?name=data", b"")?;
    contains(
        &page.text(),
        &format!("flotilla volume restore data {:.8}", all[0].id),
    )?;

    let line = format!("volume restore data {:.8} --to old --node host3", all[0].id);
    cluster.flotilla(&line)?.ok()?;
    ensure!(in_volume(cluster, "old", DESCRIBE)? == first);
    has_attribute(lab.host(2), "old")?;
    let kibibytes: u64 = in_volume(cluster, "old", "du -k sparse | cut -f 1")?.parse()?;
    ensure!(kibibytes < 10_000, "a sparse file takes {kibibytes} KiB");
    contains(
        &cluster.flotilla("volume restore data")?.ok()?,
        "/data-restored-",
    )?;
    is_refused(cluster, "volume restore data --to old", "--overwrite")?;
    cluster.ok("run -d --name user -v old:/v:ro busybox sleep 1000")?;
    is_refused(cluster, "volume restore data --to old --overwrite", "stop")?;
    cluster.ok("rm -f user")?;
    cluster
        .flotilla("volume restore data --to old --overwrite")?
        .ok()?;
    ensure!(in_volume(cluster, "old", DESCRIBE)? == second);

    server.restic("check --read-data")?;
    server.restic("restore latest --path /volumes/data --target out")?;
    let mut describe = Command::new("sh");
    describe.args(["-c", DESCRIBE]).env("LC_ALL", "C");
    describe.current_dir(server.dir().join("out/volumes/data"));
    let restored = cluster.docker().finish(&mut describe, b"")?.ok()?;
    ensure!(
        restored == second,
        "restic restored\n{restored}\ninstead of\n{second}"
    );

    cluster
        .flotilla("volume protect data --backup 1m --backup-keep last=1")?
        .ok()?;
    cluster.flotilla("volume backup data")?.ok()?;
    wait_for(&manager, "data", "a trial restore", |it| {
        it.last_verified.is_some()
    })?;
    let kept = snapshots(cluster)?;
    ensure!(kept.len() == 1 && kept[0].time > all[1].time, "{kept:?}");
    restores_the_cluster(cluster, &server)?;

    // The volume is lost, and its empty successor is backed up at once.
    cluster.ok("volume rm data")?;
    cluster.ok(
        "volume create --label com.flotilla.backup=1h --label com.flotilla.backup.keep=last=1 data",
    )?;
    in_volume(cluster, "data", "true")?;
    wait_for(&manager, "data", "a backup", |it| {
        it.last_verified.is_some()
    })?;
    let id = format!("{:.8}", snapshots(cluster)?[0].id);
    is_refused(cluster, "volume restore data --overwrite", &id)?;
    cluster
        .flotilla(&format!("volume restore data {id} --overwrite"))?
        .ok()?;
    ensure!(in_volume(cluster, "data", DESCRIBE)? == second);

    cluster.flotilla("volume protect data --backup off")?.ok()?;
    lab.each(|host| {
        agents::wait_until_removed(host)?;
        let volumes = || host.docker(&["volume", "ls", "-q", "-f", "name=flotilla"]);
        wait::until_true("the keeper's volume to go", TIMEOUT, || {
            Ok(volumes()?.is_empty())
        })
    })
}

fn restores_the_cluster(cluster: &Cluster, server: &S3) -> Result<()> {
    wait::until_true("a backup of the state", TIMEOUT, || {
        Ok(cluster
            .flotilla("volume repository")?
            .ok()?
            .contains("state was last backed up"))
    })?;
    server.restic("restore latest --path /cluster --target out --no-lock")?;
    let manager = Flotilla::prepared(&[], &[])?;
    let mut restore = flotilla::command()?;
    restore
        .arg("restore")
        .arg(server.dir().join("out/cluster/state"));
    restore.arg("--data").arg(manager.data());
    let mut with = |password| {
        let restore = restore.env("RESTIC_PASSWORD", password);
        cluster.docker().finish(restore, b"")
    };
    contains(&with("")?.error_text()?, "needs the password")?;
    contains(&with("wrong")?.error_text()?, "password is wrong")?;
    let state = std::fs::read(server.dir().join("out/cluster/state"))?;
    let key = std::fs::read(cluster.manager.data().join("seal-key"))?;
    ensure!(!state.windows(key.len()).any(|it| it == key));
    contains(&with(PASSWORD)?.ok()?, "confirm-restore")
}

pub(crate) fn bad_targets(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let source = lab.host(0);
    let target = lab.host(1);
    target.shell("mkdir -p /srv/small && mount -t tmpfs -o size=24m tmpfs /srv/small")?;
    cluster.ok("volume create host1/data")?;
    let good = in_volume(cluster, "data", &format!("{FILL}; {DESCRIBE}"))?;
    // The repository's node must not get the password, so another one creates the repository.
    cluster
        .flotilla("team create shop --constraint node.hostname==host2")?
        .ok()?;
    use_directory(cluster, "host2:/srv/small/repository")?;
    cluster.flotilla("team rm shop")?.ok()?;
    cluster.flotilla("volume backup data")?.ok()?;
    let restores_the_good_one = |cluster: &Cluster| {
        ensure!(snapshots(cluster)?.len() == 1);
        cluster.flotilla("volume restore data --to copy")?.ok()?;
        ensure!(in_volume(cluster, "copy", DESCRIBE)? == good);
        cluster.ok("volume rm copy").map(drop)
    };

    in_volume(cluster, "data", "head -c 40000000 /dev/urandom >large")?;
    is_refused(cluster, "volume backup data", "disk is too full")?;
    restores_the_good_one(cluster)?;

    target.shell("mount -o remount,size=400m /srv/small")?;
    for host in [source, target] {
        in_volume(cluster, "data", "head -c 40000000 /dev/urandom >large")?;
        std::thread::scope(|scope| {
            let backup = scope.spawn(|| cluster.flotilla("volume backup data"));
            wait::until("a keeper to kill", TIMEOUT, || {
                let pid = keeper_pid(host)?;
                host.shell(&format!("sleep 0.3; kill -KILL {pid}"))
                    .map(Some)
            })?;
            // The backup may end before the kill, be repeated, or fail.
            backup.join().ok().context("a thread panicked")?
        })?;
    }
    let latest = in_volume(cluster, "data", DESCRIBE)?;
    cluster.flotilla("volume backup data")?.ok()?;
    cluster.flotilla("volume restore data --to latest")?.ok()?;
    ensure!(in_volume(cluster, "latest", DESCRIBE)? == latest);

    target.shell("find /srv/small/repository/data -type f -size +1M -exec dd if=/dev/zero of={} bs=64k seek=1 count=1 conv=notrunc ';'")?;
    is_refused(
        cluster,
        "volume restore data --to latest --overwrite",
        "damaged",
    )?;
    ensure!(in_volume(cluster, "latest", DESCRIBE)? == latest);

    target.power_off()?;
    cluster.wait_until_ready(2)?;
    is_refused(cluster, "volume backup data", "host2")
}

pub(crate) fn consistency(_: &Lab, cluster: &mut Cluster) -> Result<()> {
    cluster.ok("volume create host1/data")?;
    use_directory(
        cluster,
        &format!("host2:/srv/backups-{}", std::process::id()),
    )?;
    let script = "trap exit TERM; head -c 100000000 /dev/urandom >large; while :; do echo x >>large; sleep 0.01; done";
    cluster.ok(&format!(
        "run -d --name busy -v data:/v -w /v busybox sh -c '{script}'"
    ))?;
    cluster.wait_for_output("exec busy tail -c 2 large", "x", TIMEOUT)?;
    let started = || cluster.ok("inspect -f {{.State.StartedAt}} busy");
    let before = started()?;

    cluster
        .flotilla("volume protect data --consistency pause,budget=1ms")?
        .ok()?;
    is_refused(cluster, "volume backup data", "--backup-hook")?;
    cluster
        .flotilla("volume protect data --backup-hook 'echo oops; exit 3'")?
        .ok()?;
    is_refused(cluster, "volume backup data", "oops")?;
    ensure!(snapshots(cluster)?.is_empty());
    cluster
        .flotilla("volume protect data --backup-hook 'echo dumped >/v/dump'")?
        .ok()?;
    cluster.flotilla("volume backup data")?.ok()?;
    cluster.flotilla("volume restore data --to copy")?.ok()?;
    ensure!(in_volume(cluster, "copy", "cat dump")? == "dumped");
    ensure!(started()? == before, "the writer was restarted");

    cluster
        .flotilla("volume protect data --backup-hook off --consistency stop")?
        .ok()?;
    cluster.flotilla("volume backup data")?.ok()?;
    cluster.wait_for_output("inspect -f {{.State.Status}} busy", "running", TIMEOUT)?;
    ensure!(started()? != before, "the writer was not stopped");
    Ok(())
}

/// A schedule fires, its failure is shown for all volumes of the container, and a stop spares a task.
pub(crate) fn schedule(_: &Lab, cluster: &mut Cluster) -> Result<()> {
    let manager = cluster.manager.unix();
    use_directory(
        cluster,
        &format!("host2:/srv/schedule-{}", std::process::id()),
    )?;
    cluster.ok("swarm init")?;
    cluster.ok(
        "service create -d --name busy --no-resolve-image --restart-condition none --constraint node.hostname==host1 \
         --mount src=data,dst=/v --mount src=logs,dst=/l busybox sh -c 'while sleep 0.01; do echo x >>/v/file; done'",
    )?;
    let task = wait::until("the task", TIMEOUT, || {
        Ok(Some(cluster.ok("ps -q -f name=busy")?).filter(|it| !it.is_empty()))
    })?;
    let protect = |volume, options| {
        cluster
            .flotilla(&format!(
                "volume protect {volume} --backup '* * * * *' {options}"
            ))?
            .ok()
    };
    protect("data", "--backup-hook 'exit 3'")?;
    protect("logs", "--consistency stop")?;
    wait_for(&manager, "logs", "the failure", |it| {
        it.problems.concat().contains("exited with 3")
    })?;
    protect("data", "--backup-hook off")?;
    for volume in ["data", "logs"] {
        wait_for(&manager, volume, "a backup", |it| {
            it.last_backup.is_some() && it.problems.is_empty()
        })?;
    }
    cluster.assert_output("ps -q -f name=busy", &task)
}

fn snapshots(cluster: &Cluster) -> Result<Vec<Snapshot>> {
    let listed = cluster
        .flotilla("volume snapshots data --format json")?
        .ok()?;
    Ok(serde_json::from_str(&listed)?)
}
