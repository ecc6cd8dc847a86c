//! The rolling upgrade from the last release, while a database and a routed project have clients.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use integration::deploys::{self, Shop};
use integration::lab::{Host, Lab};
use integration::managers::{Managers, SETTLE_TIMEOUT};
use integration::protection::{TIMEOUT, postgres_image, wait_for_copy};
use integration::{releases, wait};

use super::scene::Scene;
use super::{ALL, MANAGERS};
use crate::durability::databases::POSTGRESQL;
use crate::durability::workload::Workload;

/// The name of the database's container and of its volume.
const DATABASE: &str = "postgresql";

/// Its pre-deploy command waits for a file.
const STACK: &str = "
services:
  api:
    image: busybox
    command: sleep 3600
    stop_signal: KILL
    deploy:
      labels: {com.flotilla.pre-deploy: 'until test -e /continue; do sleep 1; done'}
";

/// Three managers are upgraded one by one. The cluster works whichever version leads, no request fails, no acknowledged row
/// is lost, and no container restarts.
pub(super) fn under_load(lab: &Lab) -> Result<()> {
    let mut scene = Scene::start(lab, releases::LAST)?;
    let database = start_database(&scene)?;
    // The last release starts first only with the label.
    let overrides = "services: {web: {labels: {com.flotilla.update: start-first}}}";
    let shop = Shop::new(scene.managers.docker(0), 2, overrides)?;
    shop.deploy("1")?;
    begin_rollout(&scene)?;
    let before = scene.before()?;
    let inspect = format!("inspect -f '{{{{.Id}}}} {{{{.State.StartedAt}}}}' {DATABASE}");
    let container = scene.docker(&inspect)?;
    let sessions = database.state().ledger.sessions();

    // The relay's port is closed at first, as on hosts that have never used it.
    let firewall = |change: &str| {
        let rule = |chain| format!("iptables {change} {chain} -p tcp --dport 4794 -j DROP");
        lab.host(2)
            .shell(&format!("{} && {}", rule("INPUT"), rule("OUTPUT")))
    };
    firewall("-I")?;

    let hosts = Vec::from_iter(lab.hosts().iter().map(Host::address));
    let served = deploys::under_load(&hosts, || {
        let first = (scene.managers.leader()? + 1) % MANAGERS;
        upgrade(&mut scene.managers, first)?;
        scene.exercise("old-leader")?;
        shop.deploy("2")?;

        make_leader(&mut scene.managers, first)?;
        scene.exercise("new-leader")?;
        shop.deploy("3")?;
        assert_release_reads_snapshot(&scene.managers, first)?;

        for index in ALL.into_iter().filter(|index| *index != first) {
            upgrade(&mut scene.managers, index)?;
            scene.exercise(&format!("after-{index}"))?;
        }
        scene.assert_upgraded(&before)?;
        scene.until_status_shows("does not reach host3: open TCP port 4794")?;
        firewall("-D")?;
        scene.complete_encryption()?;
        shop.roll_back("1", "1").map(drop)
    })?;
    ensure!(
        served.failures.is_empty() && served.versions.iter().eq(["1", "2", "3"]),
        "{served:?}"
    );
    ensure!(
        scene.docker(&inspect)? == container,
        "the database has restarted"
    );
    ensure!(
        database.state().ledger.sessions() == sessions,
        "the database's client has lost its session"
    );
    database.audit()?;
    let rows = database.state().ledger.acknowledged();
    println!("upgrades: {} requests, {rows} rows", served.requests);

    finish_rollout(&scene)?;
    scene
        .managers
        .flotilla(0, &format!("volume backup {DATABASE}"))?
        .ok()?;
    fail_over(&mut scene, &database)
}

/// Starts PostgreSQL on the first host, with a standby copy and a backup.
fn start_database(scene: &Scene<'_>) -> Result<Workload> {
    scene.lab.each(postgres_image)?;
    let password = scene.managers.manager(0).data().with_file_name("password");
    fs::write(&password, "secret")?;
    scene.old_flotilla(&format!(
        "volume repository --create host3:/srv/rolling-backups --password-file {}",
        password.display()
    ))?;
    scene.docker(&format!(
        "volume create --label com.flotilla.replica=2s --label com.flotilla.failover=auto \
         --label com.flotilla.consistency=pause,budget=10s host1/{DATABASE}"
    ))?;
    let database = Workload::start(scene.lab, &POSTGRESQL)?;
    database.run(scene.managers.docker(0))?;
    database.audit()?;
    wait_for_copy(&scene.managers.unix(0), DATABASE)?;
    scene.old_flotilla(&format!("volume backup {DATABASE}"))?;
    Ok(database)
}

/// Cuts the power of the database's host. The standby must have all rows from before its last copy.
fn fail_over(scene: &mut Scene<'_>, database: &Workload) -> Result<()> {
    let started = Instant::now();
    let standby = wait_for_copy(&scene.managers.unix(0), DATABASE)?
        .standby
        .context("no standby")?;
    scene.managers.kill(0)?;
    scene.lab.host(0).power_off()?;
    database.state().ledger.max_loss = Some(started.elapsed().as_secs_f64());
    database.audit()?;
    let writer = database.writer();
    ensure!(
        writer.as_ref() == Some(&standby),
        "the database runs on {writer:?}, not on {standby}"
    );
    Ok(())
}

fn begin_rollout(scene: &Scene<'_>) -> Result<()> {
    let file = scene
        .managers
        .manager(0)
        .data()
        .with_file_name("stack.yaml");
    fs::write(&file, STACK)?;
    let line = format!(
        "stack deploy --detach --resolve-image never -c {} mail",
        file.display()
    );
    scene.old_flotilla(&line).map(drop)
}

fn finish_rollout(scene: &Scene<'_>) -> Result<()> {
    let commands = scene.docker("ps -aq -f name=mail_")?;
    ensure!(
        commands.lines().count() == 1,
        "the stack has other containers than its pre-deploy command: {commands}"
    );
    scene.docker(&format!("exec -d {commands} touch /continue"))?;
    wait::until_true("the end of the rollout", TIMEOUT, || {
        let history = scene.managers.flotilla(0, "history mail")?.ok()?;
        Ok(history.contains("api: created")
            && scene.docker("stack services mail --format {{.Replicas}}")? == "1/1")
    })
}

/// A leader sends its snapshot to a follower that is far behind. A backup contains that snapshot.
fn assert_release_reads_snapshot(managers: &Managers<'_>, leader: usize) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().display();
    managers
        .flotilla(leader, &format!("backup {path}/backup"))?
        .ok()?;
    let restore = format!("restore {path}/backup --data {path}/data");
    releases::run(releases::LAST, managers.docker(leader), &restore)?
        .ok()
        .map(drop)
}

fn upgrade(managers: &mut Managers<'_>, index: usize) -> Result<()> {
    managers.manager_mut(index).use_program(None);
    managers.stop(index)?;
    managers.revive(index)?;
    managers.until_settled()
}

fn make_leader(managers: &mut Managers<'_>, index: usize) -> Result<()> {
    wait::until_true("the upgraded manager to lead", 3 * SETTLE_TIMEOUT, || {
        let leader = managers.leader()?;
        if leader != index {
            // After a graceful stop, the two old managers could pass the leadership to each other for ever.
            managers.kill(leader)?;
            let others = Vec::from_iter(ALL.into_iter().filter(|it| *it != leader));
            managers.leader_among(&others)?;
            managers.revive(leader)?;
            managers.until_settled()?;
        }
        Ok(leader == index)
    })
}
