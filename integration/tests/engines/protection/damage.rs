//! Damaged copies, missing disks, and commands that might delete the last good data.

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::lab::Lab;
use integration::protection::{TIMEOUT, wait_for_copy};
use integration::s3::S3;
use integration::wait;

use crate::protection::{
    DESCRIBE, FILL, KEEPERS_VOLUME, contains, in_volume, is_refused, mount_disk, use_directory,
};

pub(crate) fn standby(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let manager = cluster.manager.unix();
    cluster.ok("volume create --label com.flotilla.replica=1s host1/data")?;
    let expected = in_volume(cluster, "data", &format!("{FILL}; {DESCRIBE}"))?;
    let in_copy = |node: &str, script: &str| {
        let host = lab.host_named(node)?;
        host.shell(&format!("cd {KEEPERS_VOLUME}/copies/data/tree && {script}"))
    };
    let damage = "echo damage | dd of=a/numbers bs=1 seek=70000 conv=notrunc && rm soft";

    let first = wait_for_copy(&manager, "data")?
        .standby
        .context("no standby")?;
    in_copy(&first, damage)?;
    cluster
        .flotilla(&format!("volume move data {first}"))?
        .ok()?;
    ensure!(in_volume(cluster, "data", DESCRIBE)? == expected);

    cluster
        .flotilla("volume protect data --backup-verify 2s")?
        .ok()?;
    let second = wait_for_copy(&manager, "data")?
        .standby
        .context("no standby")?;
    in_copy(&second, damage)?;
    let check = "test -L soft && seq 100000 | cmp - a/numbers";
    wait::until("the repair", TIMEOUT, || in_copy(&second, check).map(Some))?;
    wait_for_copy(&manager, "data").map(drop)
}

/// The packs of the latest backup disappear, and return after the next one.
pub(crate) fn missing_packs(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let directory = format!("/srv/missing-{}", std::process::id());
    let shell = |script: &str| lab.host(1).shell(&format!("cd {directory} && {script}"));
    // The snapshots of the cluster's state lose their packs too.
    let password = cluster.manager.data().with_file_name("password");
    std::fs::write(&password, super::PASSWORD)?;
    let repository = format!(
        "volume repository host2:{directory} --create --password-file {}",
        password.display()
    );
    cluster.flotilla(&repository)?.ok()?;
    cluster.ok("volume create host1/data")?;
    let back_up = |change: &str| {
        in_volume(cluster, "data", change)?;
        cluster.flotilla("volume backup data")
    };
    back_up("seq 1000 >file")?.ok()?;
    shell("find data -type f >earlier")?;
    back_up("seq 2000 >file")?.ok()?;
    shell(
        "find data -type f | grep -vFf earlier >latest && tar cf away.tar -T latest && xargs rm <latest",
    )?;
    contains(&back_up("seq 3000 >file")?.error_text()?, "restic forget")?;
    shell("tar xf away.tar")?;
    contains(&back_up("true")?.error_text()?, "which is back")?;
    back_up("true")?.ok()?;
    let expected = in_volume(cluster, "data", DESCRIBE)?;
    cluster.flotilla("volume restore data --to copy")?.ok()?;
    ensure!(in_volume(cluster, "copy", DESCRIBE)? == expected);
    Ok(())
}

/// The kernel reports a failed write only to the first process that syncs the file.
pub(crate) fn writeback_error(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let host = lab.host(0);
    use_directory(
        cluster,
        &format!("host2:/srv/writeback-{}", std::process::id()),
    )?;
    cluster.ok("volume create host1/data")?;
    let disk = mount_disk(host, cluster, "data", "12m")?;
    // Otherwise the failed writes split the file's extents, whose index then needs a block that cannot be written either.
    host.shell(&format!("mount -o remount,nodioread_nolock {disk}"))?;
    in_volume(cluster, "data", "head -c 30000000 /dev/urandom >table")?;
    cluster.flotilla("volume backup data")?.ok()?;
    host.shell("mount -o remount,size=300m /srv/disk")?;
    let synced = host.shell("sync /var/lib/docker/volumes/data/_data/table");
    ensure!(synced.is_err(), "the writer's fsync has succeeded");
    host.power_off()
}

pub(crate) fn prunes(_: &Lab, cluster: &mut Cluster) -> Result<()> {
    let file =
        "services: {app: {image: busybox, command: [touch, /v/file], volumes: ['./data:/v']}}";
    let project = Project::new(cluster, "shop", file)?;
    project.ok("up")?;
    project.ok("down")?;
    let data = cluster.ok("volume ls -q")?;
    // The engine of host3 knows no difference between named and anonymous volumes.
    cluster.ok("volume create host3/named")?;
    cluster.ok("run --name user -e constraint:node==host3 -v /anonymous busybox true")?;
    cluster.ok("rm user")?;
    contains(&cluster.ok("volume prune -f")?, "Deleted Volumes")?;
    cluster.assert_output("volume ls -qf dangling=true", "named")?;
    cluster.ok("volume rm named")?;

    for name in ["protected", "plain"] {
        cluster.ok(&format!("volume create host1/{name}"))?;
        in_volume(cluster, name, "seq 1000 >file")?;
    }
    cluster
        .flotilla("volume protect protected --replica 1h")?
        .ok()?;
    cluster.assert_output("volume ls -qf dangling=true", "plain")?;
    cluster.assert_output(
        "volume ls -qf dangling=false",
        &format!("{data}\nprotected"),
    )?;
    let pruned = cluster.ok("volume prune -af")?;
    ensure!(
        pruned == "Deleted Volumes:\nplain\n\nTotal reclaimed space: 3.893kB",
        "{pruned}"
    );
    cluster.assert_output("volume ls -q", &format!("{data}\nprotected"))
}

pub(crate) fn repository(lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let mut server = S3::start(lab)?;
    let manager = cluster.manager.unix();
    lab.each(|host| server.add_host_name(host))?;
    cluster.ok("volume create host1/data")?;
    let expected = in_volume(cluster, "data", &format!("{FILL}; {DESCRIBE}"))?;
    let mut first = server.repository_command(&manager)?;
    contains(
        &cluster.docker().finish(&mut first, b"")?.error_text()?,
        "--create",
    )?;
    server.connect(&manager)?;
    cluster.flotilla("volume backup data")?.ok()?;

    let original = server.location.clone();
    let config = server.restic("cat config")?;
    let mut set = |location: String, options: &[&str]| {
        server.location = location;
        cluster
            .docker()
            .finish(server.repository_command(&manager)?.args(options), b"")
    };
    let misspelled = original.replace("/backups/", "/bakups/");
    contains(
        &set(misspelled.clone(), &[])?.error_text()?,
        "bucket bakups does not exist",
    )?;
    contains(&set(format!("{original}2"), &[])?.error_text()?, "--create")?;
    contains(&set(misspelled, &["--create"])?.ok()?, "Created")?;
    let reopened = set(S3::virtual_hosted_location(), &[])?.ok()?;
    ensure!(!reopened.contains("Created"), "{reopened}");
    server.location = original;
    ensure!(server.restic("cat config")? == config);

    for pack in server.restic("list packs --no-lock")?.lines() {
        server.delete(&format!("data/{pack:.2}/{pack}"))?;
    }
    is_refused(cluster, "volume backup data", "restic forget")?;
    cluster.flotilla("volume restore data --to copy")?.ok()?;
    ensure!(in_volume(cluster, "copy", DESCRIBE)? == expected);
    server
        .restic("restore latest --path /volumes/data --target out --verify")
        .map(drop)
}
