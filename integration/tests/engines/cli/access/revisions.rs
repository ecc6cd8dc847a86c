//! Revisions and pre-deploy commands give nobody another owner's objects or output.

use anyhow::{Result, ensure};
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::wait;

use super::{User, cluster};
use crate::cli::{WAIT_TIMEOUT, contains};

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("a_restored_container_obeys_todays_rules", current_rules),
        case("a_revision_keeps_the_name_of_its_secret", secret_names),
        case("a_stack_keeps_its_uploads_without_its_team", uploads),
        case("a_migrations_output_is_not_for_discovery", migration_output),
    ]
}

const SMALL: &str = "--default-memory 32m";
const IDLE: &str = "image: busybox, command: sleep 600, stop_signal: SIGKILL";
const DEPLOY: &str = "flotilla stack deploy -c compose.yaml --resolve-image never app";

/// A rollback does not run `seed` again, and another team has taken its name.
fn current_rules(lab: &Lab) -> Result<()> {
    const FORMER: &str = "node.hostname!=retired";
    let cluster = cluster(lab, 1)?;
    let shop = User::deployer(&cluster, "shop", &format!("{SMALL} --constraint {FORMER}"))?;
    let blog = User::deployer(&cluster, "blog", SMALL)?;
    let file = format!(
        "services:
  seed: {{image: busybox, command: 'true', volumes: [/data]}}
  web: {{{IDLE}, volumes_from: [seed], environment: [VERSION]}}"
    );
    shop.write("compose.yaml", &file)?;
    let up = |version: u8| shop.ok(&format!("VERSION={version} docker compose -p app up -d"));
    up(1)?;
    up(2)?;
    let constraint = format!("node.hostname=={}", lab.host(0).name());
    cluster
        .flotilla(&format!(
            "team update shop --constraint-rm {FORMER} --constraint {constraint}"
        ))?
        .ok()?;
    shop.ok("flotilla rollback app")?;
    let label =
        r#"docker inspect -f '{{index .Config.Labels "com.flotilla.constraint"}}' app-web-1"#;
    shop.prints(label, &constraint)?;

    shop.ok("docker rm -f app-seed-1")?;
    blog.ok("docker run --name app-seed-1 -v /data busybox touch /data/private")?;
    shop.fails("flotilla rollback app 2", "No such container")?;
    shop.prints("docker exec app-web-1 ls /data", "")
}

fn secret_names(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 1)?;
    let shop = User::deployer(&cluster, "shop", SMALL)?;
    let blog = User::deployer(&cluster, "blog", SMALL)?;
    shop.write("key", "shop")?;
    shop.write(
        "compose.yaml",
        &format!("services: {{web: {{{IDLE}, secrets: [key]}}}}\nsecrets: {{key: {{file: key, name: key}}}}"),
    )?;
    shop.ok(DEPLOY)?;
    shop.write("compose.yaml", &format!("services: {{web: {{{IDLE}}}}}"))?;
    shop.ok(&format!("{DEPLOY}; docker secret rm key"))?;
    let create = "echo blog | docker secret create key -";
    blog.fails(create, "already exists")?;
    shop.ok("flotilla rollback app")?;
    shop.prints("docker exec $(docker ps -q) cat /run/secrets/key", "shop")?;
    shop.ok("docker stack rm app")?;
    blog.ok(create).map(drop)
}

/// A container with uploads cannot get another owner, so the service has none at first.
fn uploads(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 1)?;
    let shop = User::deployer(&cluster, "shop", SMALL)?;
    shop.write("page", "welcome")?;
    shop.write(
        "compose.yaml",
        &format!(
            "services: {{web: {{{IDLE}, volumes: ['./page:/page:ro'], deploy: {{replicas: 0}}}}}}"
        ),
    )?;
    shop.ok(DEPLOY)?;
    drop(shop);
    cluster.flotilla("owner unset stack/app")?.ok()?;
    cluster.ok("service scale app_web=1")?;
    let task = cluster.ok("ps -q")?;
    cluster.assert_output(&format!("exec {task} cat /page"), "welcome")
}

fn migration_output(lab: &Lab) -> Result<()> {
    const INSPECT: &str = "docker service inspect -f {{.UpdateStatus.Message}} web";
    let cluster = cluster(lab, 1)?;
    let admin = User::of(&cluster, "admin --role admin")?;
    let discovery = User::of(&cluster, "traefik --role discovery")?;
    admin.ok(
        "docker service create -q --name web --update-monitor 1s --stop-signal SIGKILL busybox sleep 600
         docker service update -d --env-add PASSWORD=hunter2 --label-add 'com.flotilla.pre-deploy=echo $PASSWORD; false' web",
    )?;
    let alerts = wait::until("the alert", WAIT_TIMEOUT * 2, || {
        let alerts = cluster.flotilla("alerts --json")?.stdout;
        contains(&alerts, "pre-deploy").map(|()| Some(alerts))
    })?;
    contains(&admin.ok(INSPECT)?, "hunter2")?;
    let discovered = discovery.ok(INSPECT)?;
    ensure!(
        discovered.contains("pre-deploy")
            && !discovered.contains("hunter2")
            && !alerts.contains("hunter2"),
        "{discovered}\n{alerts}"
    );
    Ok(())
}
