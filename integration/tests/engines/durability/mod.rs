//! A black-box test of protected volumes: databases acknowledge numbered rows while faults come at random.
//!
//! It uses no code of the product, only the docker CLI, the `flotilla` program and restic. `FAULTS` sets the number of
//! faults, `SEED` their order, and `FAULT` a part of the names to draw from. `KEEP=1` keeps the disks and logs.

mod backups;
pub(crate) mod cluster;
pub(crate) mod databases;
mod faults;
mod gateway;
mod plan;
mod scene;
pub(crate) mod workload;

use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{env, fs};

use anyhow::{Context, Result, anyhow, ensure};
use integration::harness::{Suite, case, number};
use integration::lab::{HostSpec, Lab, Spec};

use self::cluster::Cluster;
use self::databases::{Database, SQLITE};
use self::plan::Step;
use self::scene::Scene;
use self::workload::Workload;

/// The disks also take the superseded volumes of a hundred faults.
const DISK_MIB: u64 = 4096;

pub(crate) fn suite() -> Suite {
    let cases = vec![
        case("acknowledged_rows_survive_random_faults", random_faults),
        case("a_database_that_does_not_sync_is_caught", planted_loss),
    ];
    // This host only runs restored backups. The cases start the hosts that they harm.
    Suite::new("durability", Spec::hosts(1), cases)
}

fn random_faults(outside: &Lab) -> Result<()> {
    let seed = number("SEED", rand::random::<u32>().into())?;
    let filter = env::var("FAULT").unwrap_or_default();
    let steps = plan::draw(seed, number("FAULTS", 10)?.try_into()?, &filter)?;
    println!("durability: SEED={seed}");
    let lab = start_lab(3, outside)?;
    let mut scene = Scene::new(start_cluster(&lab)?, outside.host(0))?;
    play(&mut scene, &steps)
        .map_err(|error| anyhow!("SEED={seed}: {error:#}\n{}", scene.cluster.diagnostics()))
}

fn play(scene: &mut Scene<'_>, steps: &[Step]) -> Result<()> {
    scene.start()?;
    for (step, number) in steps.iter().zip(1..) {
        let title = format!("fault {number}, {step}");
        let started = Instant::now();
        let summary = scene.play(step).context(title.clone())?;
        println!("durability: {title}: {:.0?}; {summary}", started.elapsed());
    }
    scene.finish()
}

/// Starts the cluster, and shows on the way that the power cuts of hosts and of managers drop unsynced writes.
fn start_cluster(lab: &Lab) -> Result<Cluster<'_>> {
    // The end of any container syncs its host's disk, so this comes before the cluster's disk checks.
    let host = lab.host(0);
    host.shell("sync --file-system /var/lib/docker")?;
    check_power_cut(&host.data()?, || {
        host.power_off()?;
        host.power_on()?;
        host.data()
    })?;
    let mut cluster = Cluster::start(lab)?;
    check_power_cut(&cluster.manager_data(2)?, || {
        cluster.cut_power_of_managers(&[2])?;
        cluster.restore_power()?;
        cluster.manager_data(2)
    })?;
    cluster.wait_until_ready()?;
    Ok(cluster)
}

/// Fails unless `reboot` keeps a synced file and drops an unsynced one. It returns the disk's new path.
fn check_power_cut(disk: &Path, reboot: impl FnOnce() -> Result<PathBuf>) -> Result<()> {
    fs::write(disk.join("synced"), "data")?;
    fs::File::open(disk.join("synced"))?.sync_all()?;
    fs::write(disk.join("unsynced"), "data")?;
    let disk = reboot()?;
    let read = |name| fs::read_to_string(disk.join(name)).unwrap_or_default();
    ensure!(read("synced") == "data", "{disk:?} has lost a synced file");
    ensure!(
        read("unsynced").is_empty(),
        "{disk:?} has kept an unsynced file"
    );
    Ok(())
}

/// Shows that the test can fail, on a plain engine.
fn planted_loss(outside: &Lab) -> Result<()> {
    static CARELESS: Database = Database {
        settings: "pragma synchronous = off;",
        ..SQLITE
    };
    let lab = start_lab(1, outside)?;
    let host = lab.host(0);
    let workload = Workload::start(&lab, &CARELESS)?;
    workload.run(host.client())?;
    workload.audit()?;
    host.shell("sync --file-system /var/lib/docker")?;
    workload.audit()?;
    host.power_off()?;
    host.power_on()?;
    let error = workload.audit().err().context("the loss went unnoticed")?;
    // A timeout would show nothing.
    ensure!(workload.check().is_err(), "{error:#}");
    println!("durability: caught as planned: {error:#}");
    Ok(())
}

fn start_lab(hosts: usize, outside: &Lab) -> Result<Lab> {
    let lab = Lab::start(&Spec {
        hosts: vec![HostSpec::default().disk_mib(DISK_MIB); hosts],
        keep: number("KEEP", 0)? == 1,
    })?;
    databases::install_images(outside.host(0), &lab)?;
    Ok(lab)
}
