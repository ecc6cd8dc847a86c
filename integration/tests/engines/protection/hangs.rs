//! Keepers, hooks and writes that hang.

use std::thread;

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::protection::{TIMEOUT, keeper_pid, wait_for, wait_for_copy};
use integration::wait;

use crate::protection::{KEEPERS_VOLUME, in_volume, mount_disk, use_directory};

pub(crate) fn keeper(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let host = lab.host(0);
    let manager = cluster.manager.unix();
    cluster.ok("volume create --label com.flotilla.replica=1s --label com.flotilla.consistency=pause,budget=3s host1/data")?;
    let script = "head -c 50000000 /dev/urandom >large; while sleep 0.01; do echo x >>large; done";
    cluster.ok(&format!(
        "run -d --stop-signal KILL --name busy -v data:/v -w /v busybox sh -c '{script}'"
    ))?;
    wait_for(&manager, "data", "a pause", |it| {
        it.pause_seconds > Some(0.0)
    })?;
    // The keeper may end its pause just before the signal arrives.
    let hung = wait::until("a keeper that hangs in a pause", TIMEOUT, || {
        let pid = keeper_pid(host)?;
        let is_paused = format!("grep -q Copy {KEEPERS_VOLUME}/frozen.json");
        let hang = format!(
            "until {is_paused}; do :; done; kill -STOP {pid}; {is_paused} || ! kill -CONT {pid}"
        );
        host.shell(&format!("timeout 20 sh -c '{hang}'"))?;
        Ok(Some(pid))
    })?;
    let size = || host.shell("stat -c %s /var/lib/docker/volumes/data/_data/large");
    let before = size()?;
    wait::until_true("the next write", TIMEOUT, || Ok(size()? != before))?;
    wait::until_true("the next keeper", TIMEOUT, || Ok(keeper_pid(host)? != hung))?;
    wait_for_copy(&manager, "data").map(drop)
}

pub(crate) fn hook(_: &Lab, cluster: &mut Cluster) -> Result<()> {
    use_directory(cluster, &format!("host2:/srv/hook-{}", std::process::id()))?;
    for name in ["stuck", "other"] {
        cluster.ok(&format!("volume create host1/{name}"))?;
    }
    in_volume(cluster, "other", "touch file")?;
    cluster.ok("run -d --stop-signal KILL --name db -v stuck:/v busybox sleep 1000")?;
    cluster
        .flotilla("volume protect stuck --backup 1h --backup-hook 'sleep 9999; true'")?
        .ok()?;
    let has_hook = |cluster: &Cluster| Ok(cluster.ok("exec db ps")?.contains("sleep 9999"));
    wait::until_true("the hook", TIMEOUT, || has_hook(cluster))?;
    cluster.flotilla("volume backup other")?.ok()?;
    // A new leader cancels the job.
    cluster
        .flotilla("volume protect stuck --backup off")?
        .ok()?;
    cluster.manager.kill()?;
    cluster.manager.start_again()?;
    wait::until_true("the end of the hook", TIMEOUT, || Ok(!has_hook(cluster)?))
}

/// A backup begins while a throttled disk delays a write whose change time has long been set.
pub(crate) fn direct_write(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let host = lab.host(0);
    use_directory(
        cluster,
        &format!("host2:/srv/direct-{}", std::process::id()),
    )?;
    // The schedule keeps the stage, but is never due.
    cluster.ok("volume create --label 'com.flotilla.backup=0 0 29 2 *' --label com.flotilla.backup.verify=off host1/data")?;
    let disk = mount_disk(host, cluster, "data", "300m")?;
    let expected = in_volume(
        cluster,
        "data",
        "head -c 1048576 /dev/urandom | tee table >old; tr a-z b-za <old >new; md5sum <new",
    )?;
    host.shell("sync /var/lib/docker/volumes/data/_data/*")?;
    cluster.flotilla("volume backup data")?.ok()?;
    let write = format!(
        "run --rm --device-write-bps {disk}:100kb -v data:/v -w /v busybox dd if=new of=table bs=1M conv=notrunc oflag=direct"
    );
    let changed = || host.shell("stat -c %z /var/lib/docker/volumes/data/_data/table");
    let before = changed()?;
    let cluster = &*cluster;
    thread::scope(|scope| {
        let writer = scope.spawn(|| cluster.ok(&write));
        wait::until_true("the start of the write", TIMEOUT, || {
            Ok(changed()? != before)
        })?;
        // The end of the writer may fail this backup.
        cluster.flotilla("volume backup data")?;
        writer.join().ok().context("a thread panicked")?
    })?;
    cluster.flotilla("volume backup data")?.ok()?;
    cluster.flotilla("volume restore data --to copy")?.ok()?;
    ensure!(in_volume(cluster, "copy", "md5sum <table")? == expected);
    host.power_off()
}

/// The writer takes five seconds to stop for a copy, and a user stops it meanwhile.
pub(crate) fn users_stop(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let host = lab.host(0);
    let manager = cluster.manager.unix();
    let script = "trap \"touch /v/stopping\" TERM; while sleep 0.01; do echo x >>/v/file; done";
    cluster.ok("volume create host1/data")?;
    cluster.ok(&format!(
        "run -d --name writer --stop-timeout 5 -v data:/v busybox sh -c '{script}'"
    ))?;
    cluster
        .flotilla("volume protect data --replica 2s --consistency stop")?
        .ok()?;
    wait::until("the keeper's stop", TIMEOUT, || {
        host.shell("rm /var/lib/docker/volumes/data/_data/stopping")
            .map(Some)
    })?;
    cluster.ok("stop writer")?;
    let state = || {
        host.docker(&[
            "inspect",
            "-f",
            "{{.State.Status}} {{.State.StartedAt}}",
            "writer",
        ])
    };
    let stopped = state()?;
    wait_for_copy(&manager, "data")?;
    ensure!(
        stopped.starts_with("exited") && state()? == stopped,
        "{stopped}"
    );
    Ok(())
}
