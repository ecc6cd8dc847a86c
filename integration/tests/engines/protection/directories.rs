//! An empty directory in a volume's place continues neither its copy nor its backups.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::protection::{TIMEOUT, wait_for, wait_for_copy};
use integration::wait;

use crate::protection::{DESCRIBE, FILL, KEEPERS_VOLUME, in_volume, is_refused, use_directory};

pub(crate) fn unmounted_disk(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let host = lab.host(0);
    let manager = cluster.manager.unix();
    use_directory(
        cluster,
        &format!("host2:/srv/unmounted-{}", std::process::id()),
    )?;
    cluster.ok("volume create --label com.flotilla.replica=1s host1/data")?;
    let expected = in_volume(cluster, "data", &format!("{FILL}; {DESCRIBE}"))?;
    cluster.flotilla("volume backup data")?.ok()?;
    wait_for_copy(&manager, "data")?;
    // The keeper's own replacement of the directory changes nothing.
    cluster.flotilla("volume restore data --overwrite")?.ok()?;
    cluster.flotilla("volume backup data")?.ok()?;
    wait_for_copy(&manager, "data")?;

    host.shell("cd /var/lib/docker/volumes/data && mv _data disk && mkdir _data")?;
    wait_for(&manager, "data", "the advice", |it| {
        it.problems.concat().contains("not mounted")
    })?;
    is_refused(cluster, "volume backup data", "not mounted")?;
    cluster.flotilla("volume backup data --force")?.ok()?;
    is_refused(cluster, "volume restore data", "name a snapshot")?;
    cluster.flotilla("volume promote data")?.ok()?;
    ensure!(in_volume(cluster, "data", DESCRIBE)? == expected);
    Ok(())
}

/// The new node's keeper must know the directory from the moment that the move is done.
pub(crate) fn replaced_after_move(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let manager = cluster.manager.unix();
    cluster.ok("volume create --label com.flotilla.replica=1s host1/data")?;
    let expected = in_volume(cluster, "data", &format!("{FILL}; {DESCRIBE}"))?;
    let standby = wait_for_copy(&manager, "data")?.standby;
    let is_second = standby.as_deref() == Some("host2");
    let target = lab.host(if is_second { 2 } else { 1 });
    let moving = format!("volume move data {}", target.name());
    cluster.flotilla(&moving)?.ok()?;
    target.shell("cd /var/lib/docker/volumes/data && mv _data disk && mkdir _data")?;
    wait_for(&manager, "data", "the advice", |it| {
        it.problems.concat().contains("not mounted")
    })?;
    target.shell("cd /var/lib/docker/volumes/data && rmdir _data && mv disk _data")?;
    wait_for_copy(&manager, "data")?;
    ensure!(in_volume(cluster, "data", DESCRIBE)? == expected);
    Ok(())
}

/// Nothing but its earlier backup calls for a keeper on the volume's node.
pub(crate) fn unmounted_between_manual_backups(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    use_directory(
        cluster,
        &format!("host2:/srv/manual-{}", std::process::id()),
    )?;
    cluster.ok("volume create host1/data")?;
    in_volume(cluster, "data", FILL)?;
    cluster.flotilla("volume backup data")?.ok()?;
    wait::until_true("the repository's idle keeper to leave", TIMEOUT, || {
        Ok(lab.host(1).shell(&format!("ls {KEEPERS_VOLUME}")).is_err())
    })?;
    lab.host(0)
        .shell("cd /var/lib/docker/volumes/data && mv _data disk && mkdir _data")?;
    is_refused(cluster, "volume backup data", "not mounted")
}

/// The next manager must not finish a move with an empty directory.
pub(crate) fn replaced_during_move(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let manager = cluster.manager.unix();
    cluster.ok("volume create --label com.flotilla.replica=1s host1/data")?;
    let expected = in_volume(cluster, "data", &format!("{FILL}; {DESCRIBE}"))?;
    // It ignores SIGTERM, which keeps the move waiting.
    cluster.ok("run -d --stop-timeout 15 -v data:/v busybox sleep 1000")?;
    let is_second = wait_for_copy(&manager, "data")?.standby.as_deref() == Some("host2");
    let target = if is_second { "host3" } else { "host2" };
    cluster
        .flotilla(&format!("volume move data {target} --detach"))?
        .ok()?;
    cluster.manager.kill()?;
    lab.host(0)
        .shell("cd /var/lib/docker/volumes/data && mv _data disk && mkdir _data")?;
    cluster.manager.start_again()?;
    wait::until_true("the move to fail", TIMEOUT, || {
        Ok(cluster.manager.log().contains("volume move aborted"))
    })?;
    wait::until_true("a promotion", TIMEOUT, || {
        cluster.flotilla("volume promote data")?.ok().map(|_| true)
    })?;
    ensure!(in_volume(cluster, "data", DESCRIBE)? == expected);
    Ok(())
}

/// A move must not let a new, empty volume pass for the one that was backed up.
pub(crate) fn recreated_before_move(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let host = lab.host(0);
    use_directory(
        cluster,
        &format!("host2:/srv/recreated-{}", std::process::id()),
    )?;
    cluster.ok("volume create host2/data")?;
    cluster.flotilla("volume backup data")?.ok()?;
    cluster.flotilla("volume move data host1")?.ok()?;
    cluster.flotilla("volume backup data")?.ok()?;
    cluster.flotilla("volume restore data --to copy")?.ok()?;
    host.shell("cd /var/lib/docker/volumes && mkdir -p new/_data && mv data old && mv new data && rm -r old")?;
    cluster.flotilla("volume move data host3")?.ok()?;
    cluster.flotilla("volume backup data")?.ok()?;
    is_refused(cluster, "volume restore data", "name a snapshot")
}
