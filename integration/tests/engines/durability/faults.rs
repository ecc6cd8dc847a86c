//! The faults. Each function also ends its fault, and leaves the checks to [`Scene::play`].
//!
//! Only a failover shows whether a standby copy is good, so many faults end with one.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::lab::{Host, NetworkFault, Traffic};
use integration::wait;
use rustix::fs::{FallocateFlags, fallocate};

use super::backups::Backup;
use super::cluster::HOSTS;
use super::databases::{self, ARCHIVE_OFFSET, Database};
use super::gateway::Mode;
use super::scene::{MAX_LOSS, Scene};
use super::workload::TIMEOUT;

/// The duration of a fault that should cause no failover. It is longer than a lease.
const OUTAGE: Duration = Duration::from_secs(12);
/// How long a host stays away if the cluster may either fail over or wait for it.
const LONG_OUTAGE: Duration = Duration::from_secs(25);
const DAMAGE: [u8; 512] = [0xdb; 512];

/// A name, and the function that causes the fault.
pub(super) type Fault = (&'static str, fn(&mut Scene<'_>, Target) -> Result<()>);

/// The indexes of a database and of its hosts.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) database: usize,
    pub(super) primary: usize,
    pub(super) standby: usize,
}

/// The kinds of faults, each with its variants.
pub(super) const KINDS: [&[Fault]; 10] = [
    &[("power cut of the primary", lose_primary)],
    &[
        ("power cut of the standby", |scene, it| {
            reboot(scene, &[it.standby])
        }),
        ("power cut of the standby, then of the primary", lose_both),
    ],
    &[
        ("short power cut of the primary", |scene, it| {
            reboot(scene, &[it.primary])
        }),
        ("power cut of all hosts", |scene, _| reboot(scene, &HOSTS)),
    ],
    &[
        ("power cut of the leader", |scene, it| {
            reboot_managers(scene, it, &[scene.cluster.leader()?])
        }),
        ("power cut of all managers", |scene, it| {
            reboot_managers(scene, it, &HOSTS)
        }),
    ],
    &[
        ("partition of the primary", isolate_primary),
        ("partition of the standby", |scene, it| {
            endure(partition(scene, it.standby, &HOSTS)?)
        }),
        ("partition between primary and standby", |scene, it| {
            endure(partition(scene, it.primary, &[it.standby])?)
        }),
    ],
    &[
        ("hung keeper on the primary", |scene, it| {
            hang_keeper(scene, it.primary)
        }),
        ("hung keeper on the standby", |scene, it| {
            hang_keeper(scene, it.standby)
        }),
        ("hung keeper on an isolated primary", |scene, it| {
            isolate_keeper(scene, it, "STOP")
        }),
    ],
    &[
        ("killed keeper on the primary", |scene, it| {
            kill_keeper(scene, it.primary)
        }),
        ("killed keeper on the standby", |scene, it| {
            kill_keeper(scene, it.standby)
        }),
        ("killed keeper on an isolated primary", |scene, it| {
            isolate_keeper(scene, it, "KILL")
        }),
    ],
    &[
        ("full disk on the primary", |scene, it| {
            fill_disk(scene, it.primary)
        }),
        ("full disk on the standby", |scene, it| {
            fill_disk(scene, it.standby)
        }),
        (
            "full disk on the standby, then a power cut of the primary",
            lose_primary_of_stale_copy,
        ),
    ],
    &[
        ("damaged standby, then a move", move_to_damaged_copy),
        (
            "damaged standby, then a scrub and a failover",
            fail_over_to_repaired_copy,
        ),
        ("damaged stage of backups", damage_backup_stage),
        (
            "damaged standby and its stage, then a scrub and a failover",
            damage_replica_stage,
        ),
    ],
    &[
        ("S3 fails every third request", |scene, it| {
            fail_s3(scene, it, Mode::Flaky)
        }),
        ("S3 goes down during an upload", |scene, it| {
            fail_s3(scene, it, Mode::Dying)
        }),
    ],
];

fn lose_primary(scene: &mut Scene<'_>, target: Target) -> Result<()> {
    scene.cluster.cut_power(&[target.primary])?;
    require_failover(scene, target.primary)?;
    scene.cluster.restore_power()
}

/// The primary is lost as soon as the standby reports its copy again, which is often before the next update.
fn lose_both(scene: &mut Scene<'_>, target: Target) -> Result<()> {
    reboot(scene, &[target.standby])?;
    let client = scene.cluster.client_avoiding(&[target.primary]);
    scene.cluster.wait_until_ready()?;
    scene.wait_for("the copies", &client, |_, it| it.copy_age_seconds.is_some())?;
    scene.cluster.cut_power(&[target.primary])?;
    allow_failover(scene, target);
    scene.cluster.restore_power()
}

fn reboot(scene: &mut Scene<'_>, hosts: &[usize]) -> Result<()> {
    scene.cluster.cut_power(hosts)?;
    scene.cluster.restore_power()
}

/// A change that the managers have just acknowledged must survive too.
fn reboot_managers(scene: &mut Scene<'_>, target: Target, managers: &[usize]) -> Result<()> {
    let client = scene.cluster.client();
    let name = target.database().name;
    let keep = format!("last={}", 10_000 + scene.backups.checked.len());
    client.flotilla(&format!("volume protect {name} --backup-keep {keep}"))?;
    scene.cluster.cut_power_of_managers(managers)?;
    scene.cluster.restore_power()?;
    scene.cluster.wait_until_ready()?;
    let options = client.volume(name)?.options;
    ensure!(
        options["backup.keep"] == keep,
        "{keep} was acknowledged, but the options are {options}"
    );
    Ok(())
}

fn isolate_primary(scene: &mut Scene<'_>, target: Target) -> Result<()> {
    let partition = partition(scene, target.primary, &HOSTS)?;
    require_failover(scene, target.primary)?;
    partition.end()
}

/// Separates a host from others. The test still reaches all, as clients on both sides would.
fn partition(scene: &Scene<'_>, host: usize, others: &[usize]) -> Result<NetworkFault> {
    let lab = scene.cluster.lab;
    let others = Vec::from_iter(others.iter().map(|it| lab.host(*it).ip()));
    lab.block(&Traffic::between(&[lab.host(host).ip()], &others))
}

fn endure(partition: NetworkFault) -> Result<()> {
    thread::sleep(OUTAGE);
    partition.end()
}

fn hang_keeper(scene: &Scene<'_>, host: usize) -> Result<()> {
    let host = scene.cluster.lab.host(host);
    let pid = signal_keeper(host, "STOP")?;
    thread::sleep(OUTAGE);
    resume(host, &pid)
}

fn kill_keeper(scene: &Scene<'_>, host: usize) -> Result<()> {
    for seconds in [1, 2, 0] {
        signal_keeper(scene.cluster.lab.host(host), "KILL")?;
        thread::sleep(Duration::from_secs(seconds));
    }
    Ok(())
}

/// The keeper fails just when it should fence the writers.
fn isolate_keeper(scene: &Scene<'_>, target: Target, signal: &str) -> Result<()> {
    let host = scene.cluster.lab.host(target.primary);
    let partition = partition(scene, target.primary, &HOSTS)?;
    thread::sleep(OUTAGE / 3);
    let pid = signal_keeper(host, signal)?;
    require_failover(scene, target.primary)?;
    resume(host, &pid)?;
    partition.end()
}

/// Sends a signal as soon as the host has a keeper, and returns its process ID within the host.
fn signal_keeper(host: &Host, signal: &str) -> Result<String> {
    wait::until("a running keeper", TIMEOUT, || {
        let id = host.docker(&["ps", "-qf", "label=com.flotilla.switch=keeper"])?;
        let pid = host.docker(&["inspect", "-f", "{{.State.Pid}}", &id])?;
        ensure!(pid.parse::<u32>()? > 1, "the keeper is restarting");
        host.shell(&format!("kill -{signal} {pid}"))?;
        Ok(Some(pid))
    })
}

/// Resumes a keeper, unless it was replaced.
fn resume(host: &Host, pid: &str) -> Result<()> {
    host.shell(&format!("kill -CONT {pid} || true")).map(drop)
}

fn fill_disk(scene: &Scene<'_>, host: usize) -> Result<()> {
    let ballast = keep_full(scene.cluster.lab.host(host), OUTAGE)?;
    Ok(fs::remove_file(ballast)?)
}

/// The copy gets older than `max-loss`, so a failover would lose too much.
fn lose_primary_of_stale_copy(scene: &mut Scene<'_>, target: Target) -> Result<()> {
    let ballast = keep_full(
        scene.cluster.lab.host(target.standby),
        MAX_LOSS + OUTAGE / 3,
    )?;
    scene.cluster.cut_power(&[target.primary])?;
    fs::remove_file(ballast)?;
    allow_failover(scene, target);
    scene.cluster.restore_power()
}

/// Takes all free space of a host's disk, and whatever becomes free during `duration`. Returns the file that holds it.
fn keep_full(host: &Host, duration: Duration) -> Result<PathBuf> {
    let path = host.data()?.join("ballast");
    let started = Instant::now();
    let file = File::create(&path)?;
    let mut length = 0;
    while started.elapsed() < duration {
        for size in [64 << 20, 1 << 20, 4096] {
            while fallocate(&file, FallocateFlags::empty(), length, size).is_ok() {
                length += size;
            }
        }
        thread::sleep(Duration::from_millis(200));
    }
    let free = rustix::fs::fstatvfs(&file)?.f_bavail;
    ensure!(
        length > 0 && free < 4096,
        "the disk still has {free} free blocks"
    );
    Ok(path)
}

fn move_to_damaged_copy(scene: &mut Scene<'_>, target: Target) -> Result<()> {
    let standby = scene.cluster.lab.host(target.standby);
    let name = target.database().name;
    // A move refuses to replace the superseded volume of an earlier failover.
    let on_standby = format!("{}/{name}", standby.name());
    let inspect = format!("volume inspect {on_standby}");
    if scene.cluster.client().docker(&inspect).is_ok() {
        // The original of that failover keeps the volume if it has files of its own.
        let originals =
            format!("ps -aq --filter label=com.flotilla.superseded --filter volume={name}");
        for original in (scene.cluster.client()).docker(&originals)?.lines() {
            (scene.cluster.client()).docker(&format!("rm {original}"))?;
        }
        (scene.cluster.client()).docker(&format!("volume rm {on_standby}"))?;
    }
    // The source of an earlier move stays for a minute, and is then removed without a command.
    wait::until_true("the removal of the earlier copy", TIMEOUT, || {
        let volumes = standby.docker(&["volume", "ls", "-q"])?;
        Ok(volumes.lines().all(|it| it != name))
    })?;
    damage(standby, "copies", target.database())?;
    let workload = &scene.workloads[target.database];
    let max_loss = workload.state().ledger.max_loss.take();
    (scene.cluster.client()).flotilla(&format!("volume move {name} {}", standby.name()))?;
    workload.audit()?;
    workload.state().ledger.max_loss = max_loss;
    Ok(())
}

/// Damage is found only by the next scrub, so this asks for one.
fn fail_over_to_repaired_copy(scene: &mut Scene<'_>, target: Target) -> Result<()> {
    let client = scene.cluster.client();
    let database = target.database();
    let path = damage(scene.cluster.lab.host(target.standby), "copies", database)?;
    client.flotilla(&format!(
        "volume protect {} --backup-verify 5s",
        database.name
    ))?;
    wait::until_true("the repair", TIMEOUT, || {
        let mut block = DAMAGE;
        File::open(&path)?.read_exact_at(&mut block, ARCHIVE_OFFSET)?;
        Ok(block != DAMAGE)
    })?;
    client.flotilla(&format!(
        "volume protect {} --backup-verify 7d",
        database.name
    ))?;
    scene.wait_for("an intact copy", &client, |_, it| it.problems.is_empty())?;
    lose_primary(scene, target)
}

/// The first backup afterwards may fail, but not succeed with the damage.
fn damage_backup_stage(scene: &mut Scene<'_>, target: Target) -> Result<()> {
    let database = target.database();
    // A volume has no stage before its first backup on a host.
    Backup::start(scene.cluster.client(), database.name).finish()??;
    damage(
        scene.cluster.lab.host(target.primary),
        "backup-stages",
        database,
    )?;
    scene
        .endangered
        .push(Backup::start(scene.cluster.client(), database.name));
    Ok(())
}

/// The standby is damaged too, so its repair needs the very block that the stage has lost.
fn damage_replica_stage(scene: &mut Scene<'_>, target: Target) -> Result<()> {
    damage(
        scene.cluster.lab.host(target.primary),
        "replica-stages",
        target.database(),
    )?;
    fail_over_to_repaired_copy(scene, target)
}

/// Overwrites a sector in a keeper's copy of a database, and keeps the time of modification. Returns the file.
fn damage(host: &Host, directory: &str, database: &Database) -> Result<PathBuf> {
    let name = database.name;
    let file = database.archive;
    let found = host.shell(&format!(
        "cd /var/lib/docker && ls volumes/flotilla-keeper-*/_data/{directory}/{name}/tree/{file}"
    ))?;
    let path = host.data()?.join(found.trim());
    let file = File::options()
        .write(true)
        .open(&path)
        .context("no file to damage")?;
    let modified = file.metadata()?.modified()?;
    ensure!(
        file.metadata()?.len() > ARCHIVE_OFFSET,
        "{path:?} has no archive"
    );
    file.write_all_at(&DAMAGE, ARCHIVE_OFFSET)?;
    file.set_modified(modified)?;
    file.sync_all()?;
    Ok(path)
}

fn fail_s3(scene: &mut Scene<'_>, target: Target, mode: Mode) -> Result<()> {
    let gateway = &scene.backups.gateway;
    gateway.set(mode);
    let backup = Backup::start(scene.cluster.client(), target.database().name);
    wait::until_true("a failed request", TIMEOUT, || Ok(gateway.failures() > 0))?;
    wait_at_most(OUTAGE, || backup.is_finished());
    gateway.set(Mode::Healthy);
    scene.endangered.push(backup);
    Ok(())
}

/// Waits until every database of a lost host runs elsewhere, or is reported to have a copy that is too old for that.
fn require_failover(scene: &Scene<'_>, lost: usize) -> Result<()> {
    let name = scene.cluster.lab.host(lost).name();
    scene.wait_for(
        "the failover",
        &scene.cluster.client_avoiding(&[lost]),
        |workload, volume| {
            workload.writer().is_some_and(|it| it != name)
                || volume.problems.concat().contains("older than max-loss")
        },
    )
}

fn allow_failover(scene: &Scene<'_>, target: Target) {
    let name = scene.cluster.lab.host(target.primary).name();
    wait_at_most(LONG_OUTAGE, || {
        scene.workloads[target.database]
            .writer()
            .is_some_and(|it| it != name)
    });
}

fn wait_at_most(duration: Duration, is_over: impl Fn() -> bool) {
    let started = Instant::now();
    while started.elapsed() < duration && !is_over() {
        thread::sleep(Duration::from_millis(100));
    }
}

impl Target {
    fn database(self) -> &'static Database {
        &databases::ALL[self.database]
    }
}
