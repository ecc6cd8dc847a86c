//! Rollbacks of Compose projects that fail, and are tried again.

use std::thread;

use anyhow::{Result, anyhow, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::deploys::TIMEOUT;
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::wait;

use super::{IDLE, assert_contains, history};

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("a_revision_gives_way_to_another_deploy", overtaken),
        case("a_revision_that_does_not_run_can_be_tried_again", broken),
        case("a_failed_rollback_changes_nothing", unhealthy),
        case("a_rollback_notices_a_deploy_behind_it", overtaken_behind),
    ]
}

/// The restored container never gets a result from its health check, so the rollback is still waiting when `up` replaces it.
fn overtaken(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let project = Project::new(&cluster, "shop", "")?;
    let deploy = |version: &str| {
        let keys = format!(
            "environment: [VERSION={version}], healthcheck: {{test: 'true', interval: 1h}}"
        );
        project.write(
            "compose.yaml",
            &format!("services: {{web: {{{IDLE}, {keys}}}}}"),
        )?;
        project.ok("up -d")
    };
    deploy("v1")?;
    deploy("v2")?;
    thread::scope(|scope| {
        let rollback = scope.spawn(|| project.flotilla("rollback shop"));
        cluster.wait_for_output("exec shop-web-1 sh -c 'echo $VERSION'", "v1", TIMEOUT)?;
        deploy("v3")?;
        let output = rollback
            .join()
            .map_err(|_| anyhow!("the rollback panicked"))??;
        assert_contains(&output.error_text()?, &["has stopped"])
    })?;
    wait::until_true("a revision of the last deploy", TIMEOUT, || {
        Ok(history(&cluster)?.len() == 3)
    })?;
    assert_contains(
        &cluster.flotilla("rollback shop --dry-run")?.ok()?,
        &["restore revision 2"],
    )
}

/// The former `web` cannot read the migrated data, so `api` keeps its version too.
fn broken(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let file = |version: &str| {
        format!(
            "volumes: {{data: {{}}}}
services:
  api: {{image: busybox, command: sleep 600, stop_signal: SIGKILL, environment: [VERSION={version}]}}
  web:
    image: busybox
    command: sh -c 'grep {version} /data/schema || {{ echo unknown schema; exit 4; }}; exec sleep 600'
    stop_signal: SIGKILL
    volumes: ['data:/data:ro']
    labels: {{com.flotilla.update: start-first}}
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
  migrate: {{image: busybox, command: sh -c 'echo {version} >/data/schema', volumes: ['data:/data']}}"
        )
    };
    let project = Project::new(&cluster, "shop", &file("v1"))?;
    project.ok("up -d")?;
    project.write("compose.yaml", &file("v2"))?;
    project.ok("up -d")?;
    let web = "inspect -f '{{.Id}} {{.State.Status}}' shop-web-1";
    let before = cluster.ok(web)?;
    assert_contains(
        &cluster.flotilla("rollback shop")?.error_text()?,
        &["exited with code 4", "unknown schema"],
    )?;
    cluster.assert_output(web, &before)?;
    cluster.assert_output("exec shop-api-1 sh -c 'echo $VERSION'", "v2")?;
    ensure!(history(&cluster)?.len() == 2, "the failure has a revision");
    cluster.ok("run --rm -v shop_data:/data busybox sh -c 'echo v1 >/data/schema'")?;
    assert_contains(
        &cluster.flotilla("rollback shop")?.ok()?,
        &["restore revision 1", "as revision 3"],
    )?;
    cluster.assert_output("logs shop-web-1", "v1")
}

/// No service starts first, and the only one was renamed. The former one needs a file that is gone.
fn unhealthy(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let project = Project::new(&cluster, "shop", "")?;
    let change = |command: &str| {
        cluster.ok(&format!(
            "run --rm -v shop_data:/data busybox {command} /data/well"
        ))
    };
    for name in ["web", "app"] {
        let keys = "volumes: ['data:/data:ro'], healthcheck: {test: 'test -e /data/well', interval: 1s, retries: 1}";
        project.write(
            "compose.yaml",
            &format!("{{volumes: {{data: {{}}}}, services: {{{name}: {{{IDLE}, {keys}}}}}}}"),
        )?;
        project.ok("up -d --remove-orphans")?;
    }
    let containers = "ps -a --format '{{.Names}} {{.State}} {{.ID}}'";
    let before = cluster.ok(containers)?;
    for _ in 0..2 {
        assert_contains(
            &cluster.flotilla("rollback shop 1")?.error_text()?,
            &["was undone", "shop-web-1 is unhealthy"],
        )?;
        cluster.assert_output(containers, &before)?;
    }
    change("touch")?;
    assert_contains(
        &cluster.flotilla("rollback shop 1")?.ok()?,
        &["as revision 3"],
    )?;
    cluster.assert_output("ps -a --format {{.Names}}", "shop-web-1")
}

/// `up` replaces `api` after the rollback has restored it, and while it waits for `web`. It takes that wait over.
fn overtaken_behind(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let project = Project::new(&cluster, "shop", "")?;
    let deploy = |version: &str, services: &str| {
        let keys = format!("{IDLE}, environment: [VERSION={version}]");
        let check = "healthcheck: {test: 'test -e /well', interval: 1s, start_period: 1h, start_interval: 1s}";
        project.write(
            "compose.yaml",
            &format!("services: {{api: {{{keys}}}, web: {{{keys}, {check}}}}}"),
        )?;
        project.ok(&format!("up -d {services}"))
    };
    deploy("v1", "api web")?;
    deploy("v2", "api web")?;
    thread::scope(|scope| {
        let rollback = scope.spawn(|| project.flotilla("rollback shop"));
        cluster.wait_for_output("exec shop-web-1 sh -c 'echo $VERSION'", "v1", TIMEOUT)?;
        let up = scope.spawn(|| deploy("v3", "api"));
        let output = rollback
            .join()
            .map_err(|_| anyhow!("the rollback panicked"))??;
        cluster.ok("exec shop-web-1 touch /well")?;
        up.join().map_err(|_| anyhow!("the client panicked"))??;
        assert_contains(&output.error_text()?, &["another client is deploying it"])
    })?;
    cluster.assert_output("exec shop-api-1 sh -c 'echo $VERSION'", "v3")?;
    cluster.assert_output("exec shop-web-1 sh -c 'echo $VERSION'", "v1")
}
