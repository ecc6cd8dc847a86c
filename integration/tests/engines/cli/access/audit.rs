//! The audit log, revocation, and what a disk reveals.

use std::fs;

use anyhow::{Context, Result, ensure};
use flotilla_model::admin_api::AuditEntry;
use integration::cluster::Cluster;
use integration::flotilla::Flotilla;
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::managers::{Managers, address};

use super::{User, cluster};
use crate::cli::contains;

pub(super) fn cases() -> Vec<Case> {
    vec![
        case(
            "every_manager_enforces_roles_and_shows_the_whole_audit_log",
            three_managers,
        ),
        case(
            "a_services_environment_is_encrypted_on_disk_and_in_backups",
            at_rest,
        ),
        case("a_changed_audit_log_is_reported", tampering),
        case("revoking_a_certificate_revokes_what_it_issued", cascade),
    ]
}

fn three_managers(lab: &Lab) -> Result<()> {
    let mut managers = Managers::start(lab, 3)?;
    managers.run(0, "swarm init")?.ok()?;
    managers
        .run(0, "run -d --name admins --stop-timeout 0 busybox sleep 600")?
        .ok()?;
    managers
        .flotilla(1, "team create shop --allow image:busybox")?
        .ok()?;
    let mut shop = User::issued_by(
        |line| managers.flotilla(2, line),
        "ci --role deployer --team shop",
    )?;
    let mut expected = Vec::new();
    for (index, host) in lab.hosts().iter().enumerate() {
        managers.until_settled()?;
        shop.address = address(host);
        shop.ok(&format!(
            "docker run -d --name c{index} -e PASSWORD=hunter2 --stop-timeout 0 busybox sleep 600"
        ))?;
        shop.ok(&format!("docker exec c0 echo hunter2; docker cp c0:/etc/hostname .; echo hunter2 | docker secret create s{index} -"))?;
        shop.fails("docker run --privileged busybox", "HostConfig.Privileged")?;
        shop.fails("docker stop admins", "No such container")?;
        shop.gets(
            "DELETE /flotilla/v1/files/flotilla-data-a-0",
            "",
            404,
            "No such data",
        )?;
        ensure!(shop.ok("docker ps -q")?.lines().count() == index + 1);
        expected.extend([
            format!("container.create c{index} allowed"),
            "container.archive c0 /etc/hostname allowed".to_owned(),
            format!("secret.create s{index} allowed"),
            "container.create  denied".to_owned(),
            "container.stop admins failed".to_owned(),
            "files.remove flotilla-data-a-0 failed".to_owned(),
        ]);
    }
    for index in 0..3 {
        let printed = managers
            .flotilla(index, "audit --since 1h --user ci --json")?
            .ok()?;
        ensure!(
            !printed.contains("hunter2") && printed.contains("HostConfig.Privileged"),
            "{printed}"
        );
        let entries: Vec<AuditEntry> = printed
            .lines()
            .map(serde_json::from_str)
            .collect::<Result<_, _>>()?;
        let mut lines: Vec<_> = entries
            .iter()
            .map(|it| format!("{} {} {}", it.action, it.object, it.verdict.name()))
            .collect();
        lines.retain(|line| !line.starts_with("exec.") && !line.starts_with("container.start"));
        ensure!(lines == expected, "{lines:#?}");
        ensure!(
            entries
                .iter()
                .filter(|it| it.action.starts_with("exec."))
                .count()
                == 6,
            "{printed}"
        );
    }
    contains(
        &managers.flotilla(0, "audit --user local")?.ok()?,
        "team.create",
    )?;
    let leader = managers.leader()?;
    managers.kill(leader)?;
    let survivor = (leader + 1) % 3;
    shop.address = address(lab.host(survivor));
    shop.ok("docker rename c0 renamed")?;
    shop.fails("docker rename admins stolen", "No such container")?;
    let partial = managers.flotilla(survivor, "audit")?;
    contains(&partial.stdout, "c0 renamed")?;
    contains(&partial.error_text()?, "did not send its audit log")
}

fn tampering(lab: &Lab) -> Result<()> {
    let mut cluster = cluster(lab, 1)?;
    cluster.ok("volume create evidence")?;
    cluster.manager.stop()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(1)?;
    cluster.ok("volume rm evidence")?;
    ensure!(cluster.flotilla("audit")?.ok()?.matches("evidence").count() == 2);
    let file = fs::read_dir(cluster.manager.data().join("audit"))?
        .next()
        .context("no file")??
        .path();
    fs::write(
        &file,
        fs::read_to_string(&file)?.replacen("evidence", "innocent", 1),
    )?;
    contains(
        &cluster.flotilla("audit")?.error_text()?,
        "were changed or removed",
    )
}

fn at_rest(lab: &Lab) -> Result<()> {
    let mut cluster = cluster(lab, 1)?;
    cluster.ok("service create -d --name web --replicas 0 -e PASSWORD=hunter2 busybox")?;
    cluster.ok("service update -d --env-add TOKEN=hunter2 web")?;
    let inspect = "service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Env}} web";
    // The CLI sends the variables of an update in random order.
    let environment = cluster.ok(inspect)?;
    contains(&environment, "PASSWORD=hunter2")?;
    contains(&environment, "TOKEN=hunter2")?;
    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("backup");
    let data = dir.path().join("data");
    cluster
        .flotilla(&format!("backup {}", backup.display()))?
        .ok()?;
    cluster
        .flotilla(&format!(
            "restore --data {} {}",
            data.display(),
            backup.display()
        ))?
        .ok()?;
    cluster.manager.stop()?;
    for file in [
        backup,
        data.join("log.redb"),
        cluster.manager.data().join("log.redb"),
    ] {
        ensure!(
            !String::from_utf8_lossy(&fs::read(&file)?).contains("hunter2"),
            "{}",
            file.display()
        );
    }
    cluster.manager.start_again()?;
    cluster.assert_output(inspect, &environment)?;
    cluster.manager.stop()?;
    let restored = Cluster::behind(Flotilla::start_on(&data, &lab.endpoints()[..1])?, 1)?;
    restored.assert_output(inspect, &environment)
}

fn cascade(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 1)?;
    let issue =
        |by: &User, options| User::issued_by(|line| by.run(&format!("flotilla {line}")), options);
    let alice = User::of(&cluster, "alice --role admin")?;
    let bob = issue(&alice, "bob --role admin")?;
    let carol = issue(&bob, "carol --role admin")?;
    let viewer = issue(&carol, "vera --role viewer")?;
    bob.fails("flotilla client-cert revoke alice", "your own certificate")?;
    bob.prints("flotilla client-cert revoke --keep-issued alice", "alice")?;
    alice.fails("docker ps", "revoked certificate")?;
    viewer.ok("docker ps")?;
    contains(
        &bob.ok("flotilla client-cert revoke carol")?,
        "vera (issued by carol)",
    )?;
    viewer.fails("docker ps", "revoked certificate")?;
    for name in ["new", "alice"] {
        bob.fails(
            &format!("flotilla client-cert {name} --out {name}"),
            "needs a role",
        )?;
    }
    bob.fails("flotilla dashboard --link", "--role")?;
    bob.fails("flotilla client-cert a --role deployer", "needs a team")?;
    bob.fails(
        "flotilla client-cert a --role viewer --team none",
        "No such team",
    )
}
