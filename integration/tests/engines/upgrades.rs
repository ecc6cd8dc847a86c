//! Upgrades from the programs of earlier releases, on real engines.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::flotilla::Flotilla;
use integration::harness::{Suite, case};
use integration::lab::{Lab, Spec};
use integration::managers::{Managers, SETTLE_TIMEOUT};
use integration::protection::{TIMEOUT, status, wait_for, wait_for_copy};
use integration::{releases, wait};

const MANAGERS: usize = 3;
const ALL: [usize; MANAGERS] = [0, 1, 2];

/// Serves the secret over HTTP.
const WEB: &str = "service create -d --no-resolve-image --name web --mode global --network back --secret key --stop-signal KILL \
                   busybox httpd -f -h /run/secrets";
const SLEEP: &str = "--stop-signal KILL busybox sleep 3600";

pub(crate) fn suite() -> Suite {
    let cases = vec![
        case("containers_of_0_1_0_stay_managed", from_format_1),
        case("managers_of_0_2_0_are_replaced_one_by_one", |lab| {
            rolling(lab, releases::V0_2_0)
        }),
        case("managers_of_0_3_0_are_replaced_one_by_one", |lab| {
            rolling(lab, releases::V0_3_0)
        }),
        case("copies_and_backups_of_0_3_0_are_verified", protected_volume),
    ];
    Suite::new("upgrades", Spec::hosts(MANAGERS), cases)
}

/// The containers, networks and volumes of a manager with a log in format 1 are managed as before.
fn from_format_1(lab: &Lab) -> Result<()> {
    let engines = lab.endpoints();
    let mut manager = Flotilla::prepared(&engines, &[])?;
    manager.use_program(Some(releases::program(releases::V0_1_0)?));
    manager.start_again()?;
    let mut cluster = Cluster::behind(manager, engines.len())?;
    let [first, second, third] = ALL.map(|index| lab.host(index).name());
    cluster.ok("network create front")?;
    for (name, node, options) in [
        ("db", first, "--network front -v data:/data -p 80 -m 32m"),
        ("drained", second, "--restart always"),
        ("movable", third, "--restart always"),
    ] {
        cluster.ok(&format!(
            "run -d --name {name} -e constraint:node==~{node} {options} {SLEEP}"
        ))?;
    }
    cluster.ok("exec db touch /data/kept")?;
    cluster
        .flotilla(&format!("node update {first} --label-add zone=a"))?
        .ok()?;
    cluster
        .flotilla(&format!("node update {second} --availability drain"))?
        .ok()?;
    let inspect = "inspect -f '{{.Id}} {{.State.StartedAt}}' db drained";
    let before = cluster.ok(inspect)?;
    let port = cluster.ok("port db")?;
    let port = port.lines().next().and_then(|line| line.rsplit(':').next());

    cluster.manager.kill()?;
    cluster.manager.use_program(None);
    cluster.manager.start_again()?;
    cluster.wait_until_ready(engines.len())?;

    cluster.assert_error("create --name db busybox", "already in use")?;
    cluster.ok("run --rm -e constraint:zone==a --network front -v data:/data busybox sh -c 'ping -c 1 db && ls /data/kept'")?;
    // What the old release stored is enough to reschedule a container.
    cluster.flotilla(&format!("node drain {third}"))?.ok()?;
    wait::until_true("movable to be rescheduled", SETTLE_TIMEOUT, || {
        Ok(cluster.node_of("movable")? == first)
    })?;
    cluster.assert_output(inspect, &before)?;
    cluster.ok("update --restart always drained")?;
    wait::until_true("drained to be rescheduled", SETTLE_TIMEOUT, || {
        Ok(cluster.node_of("drained")? == first)
    })?;
    cluster.ok("restart db")?;
    let kept = cluster.ok("port db")?;
    ensure!(
        port.is_some_and(|port| kept.contains(port)),
        "{port:?} became {kept}"
    );
    cluster.ok("rm -f db drained movable")?;
    cluster.ok("volume rm data")?;
    cluster.ok("network rm front").map(drop)
}

/// The keepers are replaced beside a writer. The standby copy has a damaged block that the old release did not notice.
fn protected_volume(lab: &Lab) -> Result<()> {
    let engines = lab.endpoints();
    let mut manager = Flotilla::prepared(&engines, &[])?;
    manager.use_program(Some(releases::program(releases::V0_3_0)?));
    manager.start_again()?;
    let mut cluster = Cluster::behind(manager, engines.len())?;
    let endpoint = cluster.manager.unix();
    let password = cluster.manager.data().with_file_name("password");
    std::fs::write(&password, "secret")?;
    let line = format!(
        "volume repository host3:/srv/backups --password-file {}",
        password.display()
    );
    cluster.flotilla(&line)?.ok()?;
    cluster.ok("volume create --label com.flotilla.replica=2s --label com.flotilla.failover=auto host1/data")?;
    cluster.ok(&format!(
        "run -d --name db --restart always -v data:/v {SLEEP}"
    ))?;
    let sum = cluster.ok("exec db sh -c 'seq 100000 >/v/file; md5sum /v/file'")?;
    let standby = wait_for_copy(&endpoint, "data")?
        .standby
        .unwrap_or_default();
    cluster.flotilla("volume backup data")?.ok()?;
    let verified = status(&endpoint, "data")?.last_verified;
    let inspect = "inspect -f '{{.Id}} {{.State.StartedAt}}' db";
    let before = cluster.ok(inspect)?;

    cluster.manager.kill()?;
    let standby = lab.host_named(&standby)?;
    let copy = "/var/lib/docker/volumes/flotilla-keeper-*/_data/copies/data/tree/file";
    standby.shell(&format!("echo damage | dd of=$(echo {copy}) conv=notrunc"))?;
    cluster.manager.use_program(None);
    cluster.manager.start_again()?;
    cluster.wait_until_ready(engines.len())?;
    wait::until_true("the repair", TIMEOUT, || {
        Ok(standby.shell(&format!("md5sum {copy}"))?.get(..32) == sum.get(..32))
    })?;
    wait_for_copy(&endpoint, "data")?;
    cluster.assert_output(inspect, &before)?;

    cluster
        .flotilla("volume restore data --to restored")?
        .ok()?;
    cluster.assert_output("run --rm -v restored:/v busybox md5sum /v/file", &sum)?;
    cluster.flotilla("volume backup data")?.ok()?;
    wait_for(&endpoint, "data", "a new trial restore", |it| {
        it.last_verified > verified
    })?;
    lab.host(0).power_off()?;
    cluster.wait_for_output("exec db md5sum /v/file", &sum, TIMEOUT)
}

/// Three managers are upgraded one by one. The cluster works at each stage, whichever version leads, and no container restarts.
fn rolling(lab: &Lab, release: &str) -> Result<()> {
    let old = releases::program(release)?;
    let mut managers = Managers::start_with(lab, MANAGERS, |_, manager| {
        manager.use_program(Some(old.clone()));
        Ok(())
    })?;
    deploy(lab, &managers)?;
    let containers = containers(&managers)?;
    let old_switches = switch_images(lab)?;

    let first = (managers.leader()? + 1) % MANAGERS;
    upgrade(&mut managers, first)?;
    exercise(lab, &managers, "old-leader")?;
    wait::until_true("the upgraded manager to lead", 3 * SETTLE_TIMEOUT, || {
        let leader = managers.leader()?;
        if leader != first {
            // After a graceful stop, the two old managers could pass the leadership to each other for ever.
            managers.kill(leader)?;
            let others: Vec<_> = ALL.into_iter().filter(|it| *it != leader).collect();
            managers.leader_among(&others)?;
            managers.revive(leader)?;
            managers.until_settled()?;
        }
        Ok(leader == first)
    })?;
    exercise(lab, &managers, "new-leader")?;
    for index in ALL.into_iter().filter(|index| *index != first) {
        upgrade(&mut managers, index)?;
        exercise(lab, &managers, &format!("upgraded-{index}"))?;
    }

    // The image's name is a digest of the switch in the program under test, which may be another build than this test's.
    wait::until_true("upgraded switches", SETTLE_TIMEOUT, || {
        let running = switch_images(lab)?;
        let is_labelled = |it: &String| it.split_once(' ').is_some_and(|(a, b)| a == b);
        ensure!(
            running.len() == 1
                && running.is_disjoint(&old_switches)
                && running.iter().all(is_labelled),
            "switches run {running:?}, and ran {old_switches:?}"
        );
        Ok(true)
    })?;
    exercise(lab, &managers, "new-switches")?;
    until_all_report_this_build(&managers)?;
    let after = self::containers(&managers)?;
    ensure!(
        after == containers,
        "before:\n{containers}\nafter:\n{after}"
    );
    Ok(())
}

/// Waits until each manager lists the version and commit of the program under test for all.
fn until_all_report_this_build(managers: &Managers<'_>) -> Result<()> {
    let version = managers.flotilla(0, "version")?.ok()?;
    let build = version.trim_start_matches("flotilla ");
    wait::until_true("the managers' versions", SETTLE_TIMEOUT, || {
        for index in ALL {
            let table = managers.flotilla(index, "manager ls")?.ok()?;
            let rows = table.lines().filter(|row| row.trim_end().ends_with(build));
            ensure!(rows.count() == MANAGERS, "not all run {build}:\n{table}");
        }
        Ok(true)
    })
}

/// Creates an overlay with a task and a client on each host.
fn deploy(lab: &Lab, managers: &Managers<'_>) -> Result<()> {
    let docker = |line: &str| managers.run(0, line)?.ok();
    // Version 0.2.0 needs the address of a node that it knows by host name.
    for host in lab.hosts() {
        let update = format!("node update {} --address {}", host.name(), host.address());
        managers.flotilla(0, &update)?.ok()?;
    }
    docker("swarm init")?;
    docker("network create -d overlay --attachable back")?;
    let secret = ["secret", "create", "key", "-"];
    managers.docker(0).run_with(&secret, b"content")?.ok()?;
    docker(WEB)?;
    for index in ALL {
        let node = lab.host(index).name();
        docker(&format!(
            "run -d --name client-{index} --network back -e constraint:node=={node} {SLEEP}"
        ))?;
    }
    wait::until_true("running tasks", SETTLE_TIMEOUT, || {
        Ok(docker("service ls --format {{.Replicas}}")? == "3/3")
    })
}

/// Commits changes through each manager, and sends traffic between old and new containers on different hosts.
fn exercise(lab: &Lab, managers: &Managers<'_>, stage: &str) -> Result<()> {
    for index in ALL {
        let docker = |line: &str| managers.run(index, line)?.ok();
        let name = format!("{stage}-{index}");
        let node = lab.host((index + 1) % MANAGERS).name();
        docker(&format!(
            "run -d --name {name} --network back -e constraint:node=={node} {SLEEP}"
        ))?;
        let fetch = format!(
            "exec client-{index} sh -c 'ping -q -c 1 -W 2 {name} >&2 && timeout 2 wget -qO- web/key'"
        );
        wait::until_true(
            &format!("{name} and web to be reachable"),
            SETTLE_TIMEOUT,
            || Ok(docker(&fetch)? == "content"),
        )?;
        docker(&format!("rm -f {name}"))?;
    }
    let docker = |line: &str| managers.run(0, line)?.ok();
    docker(&format!(
        "service create -d --no-resolve-image --name {stage} --network back --secret key {SLEEP}"
    ))?;
    for index in ALL {
        wait::until_true(&format!("a task of {stage}"), SETTLE_TIMEOUT, || {
            let line = format!("service ls -f name={stage} --format {{{{.Replicas}}}}");
            Ok(managers.run(index, &line)?.ok()? == "1/1")
        })?;
    }
    docker(&format!("service rm {stage}")).map(drop)
}

fn upgrade(managers: &mut Managers<'_>, index: usize) -> Result<()> {
    managers.manager_mut(index).use_program(None);
    restart(managers, index)
}

fn restart(managers: &mut Managers<'_>, index: usize) -> Result<()> {
    managers.stop(index)?;
    managers.revive(index)?;
    managers.until_settled()
}

/// Returns the names, IDs and start times of the containers that [`deploy`] created.
fn containers(managers: &Managers<'_>) -> Result<String> {
    let listed = managers.listed(0)?.into_iter();
    let deployed =
        listed.filter(|(_, name, _)| name.starts_with("web.") || name.starts_with("client-"));
    let ids: Vec<_> = deployed.map(|(id, ..)| id).collect();
    ensure!(ids.len() == 2 * MANAGERS, "containers: {ids:?}");
    let format = "'{{.Name}} {{.Id}} {{.State.StartedAt}}'";
    managers
        .run(0, &format!("inspect -f {format} {}", ids.join(" ")))?
        .ok()
}

/// Returns the images of the running switches, as listed and as labelled. Each host must have exactly one.
fn switch_images(lab: &Lab) -> Result<BTreeSet<String>> {
    let images = lab.hosts().iter().map(|host| {
        let image = host.ps(&[
            "-f",
            "label=com.flotilla.switch",
            "--format",
            r#"{{.Image}} {{.Label "com.flotilla.switch.image"}}"#,
        ])?;
        ensure!(
            image.lines().count() == 1,
            "switches of {}: {image}",
            host.name()
        );
        Ok(image.trim().to_owned())
    });
    images.collect()
}
