//! `flotilla stack deploy`, and the history and rollback of stacks.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::deploys::{TIMEOUT, under_load};
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::wait;
use integration::web::gets;
use serde_json::{Value, json};

use super::projects::site;
use super::{IDLE, assert_contains, assert_served, history};

const DEPLOY: &str = "stack deploy -c compose.yaml --resolve-image never shop";

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("a_stack_is_deployed_whole_or_not_at_all", releases),
        case(
            "a_stack_gets_its_images_back_after_their_tag_moves",
            moved_tag,
        ),
        case("a_stack_passes_a_port_and_a_route_on", hand_over),
        case("a_stacks_plan_changes_nothing", plans),
        case("a_stacks_files_are_uploaded_rotated_and_restored", files),
        case("a_stacks_migration_runs_once_before_its_tasks", migration),
        case("the_stock_client_uploads_a_stacks_files", stock_client),
    ]
}

fn swarm(lab: &Lab) -> Result<Cluster> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("swarm init")?;
    Ok(cluster)
}

/// Runs a command in the only running task of a service.
fn exec(cluster: &Cluster, service: &str, command: &str) -> Result<String> {
    let container = cluster.ok(&format!(
        "ps -q -f label=com.docker.swarm.service.name=shop_{service}"
    ))?;
    cluster.ok(&format!("exec {container} {command}"))
}

fn running(cluster: &Cluster) -> Result<BTreeSet<String>> {
    Ok(cluster.ok("ps -q")?.lines().map(str::to_owned).collect())
}

/// The worker of the release `crash` fails, but its web server does not.
fn releases(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let file = |version: &str| {
        format!(
            r#"
x-app: &app {{image: busybox, stop_signal: SIGKILL, environment: [VERSION={version}]}}
services:
  web:
    <<: *app
    command: sh -c 'echo $$VERSION >/www/index.html; exec httpd -f -p 3000 -h /www'
    volumes: ['./order:/www/cgi-bin/order:ro']
    healthcheck: {{test: [CMD, wget, -qO-, "127.0.0.1:3000"], interval: 2s}}
    ports: ['80:3000']
    deploy:
      replicas: 2
      update_config: {{order: start-first}}
      rollback_config: {{order: start-first}}
      labels: {{com.flotilla.route: shop.test}}
  worker:
    <<: *app
    command: sh -c 'echo worker $$VERSION; test $$VERSION != crash && exec sleep 600'
"#
        )
    };
    let project = Project::new(&cluster, "shop", &file("v1"))?;
    project.write("order", "#!/bin/sh\nread order\nsleep 1\necho Content-Type: text/plain\necho\ncat /www/index.html\n")?;
    std::fs::set_permissions(
        project.dir().join("order"),
        std::os::unix::fs::PermissionsExt::from_mode(0o755),
    )?;
    let assert_version = |version: &str| {
        let all = Vec::from_iter(running(&cluster)?).join(" ");
        let variables = cluster.ok(&format!("inspect -f {{{{.Config.Env}}}} {all}"))?;
        let count = variables.matches(&format!("VERSION={version}")).count();
        ensure!(count == 3 && variables.lines().count() == 3, "{variables}");
        Ok(())
    };
    assert_contains(
        &project.flotilla(DEPLOY)?.ok()?,
        &["network shop_default", "shop_web: ", "revision 1"],
    )?;
    assert_version("v1")?;
    let mut served = under_load(&[lab.host(0).address()], || {
        project.write("compose.yaml", &file("v2"))?;
        assert_contains(
            &project.flotilla(DEPLOY)?.ok()?,
            &["restart", "variable VERSION", "revision 2"],
        )?;
        assert_version("v2")?;
        project.write("compose.yaml", &file("crash"))?;
        assert_contains(
            &project.flotilla(DEPLOY)?.error_text()?,
            &["stack shop was rolled back", "worker crash"],
        )?;
        assert_version("v2")?;
        let undone = cluster.flotilla("rollback shop")?;
        assert_contains(&undone.stderr, &["rolled back already"])?;
        assert_contains(&undone.ok()?, &["Nothing changes"])?;
        assert_contains(&cluster.flotilla("rollback shop 1")?.ok()?, &["revision 3"])?;
        assert_version("v1")
    })?;
    // A healthy task gets clients before the other services have their outcome.
    served.versions.remove("crash");
    assert_served(&served, &["v1", "v2"])?;
    let revisions = history(&cluster)?;
    ensure!(
        revisions.len() == 3 && revisions[2].starts_with("rollback to 1"),
        "{revisions:?}"
    );
    assert_contains(
        &cluster.flotilla("history shop --logs worker")?.ok()?,
        &["worker v1", "worker v2"],
    )
}

/// Port 80 passes to another service and back, first by itself and then with a route.
fn hand_over(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let project = Project::new(&cluster, "shop", "")?;
    let host = lab.host(0).address();
    let page = format!("-f -H Host:shop.test http://{host}/");
    let routed =
        |name| format!("ports: ['80:3000'], deploy: {{labels: {{com.flotilla.route: {name}}}}}");
    for [owner, other] in [
        ["ports: ['80:3000']".to_owned(), "init: false".to_owned()],
        [routed("shop.test"), routed("other.test")],
    ] {
        let deploy = |old: &str, new: &str| {
            let [old, new] = [site("v1", old), site("v2", new)];
            project.write(
                "compose.yaml",
                &format!("services: {{old: {old}, new: {new}}}"),
            )?;
            project.flotilla(DEPLOY)?.ok()
        };
        deploy(&owner, &other)?;
        let served = under_load(&[host], || {
            deploy(&other.replace("other.test", "old.test"), &owner)?;
            gets(&page, "v2\n")?;
            cluster.flotilla("rollback shop")?.ok()?;
            gets(&page, "v1\n")
        })?;
        assert_served(&served, &["v1", "v2"])?;
        cluster.ok("stack rm shop")?;
        cluster.wait_for_output("ps -aq", "", TIMEOUT)?;
    }
    Ok(())
}

fn moved_tag(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let project = Project::new(&cluster, "shop", "")?;
    let deploy = |release: &str| {
        project.write("Dockerfile", &format!("FROM busybox\nRUN echo {release} >/release\nCMD ! grep bad /release && exec sleep 600"))?;
        cluster.ok(&format!("build -q -t app {}", project.dir().display()))?;
        project.write("compose.yaml", &format!("services: {{app: {{image: app, stop_signal: SIGKILL, environment: [RELEASE={release}]}}}}"))?;
        project.flotilla(DEPLOY)
    };
    let assert_release = |release: &str| {
        let found = exec(&cluster, "app", "sh -c 'echo $RELEASE $(cat /release)'")?;
        ensure!(found == format!("{release} {release}"), "{found}");
        Ok(())
    };
    deploy("v1")?.ok()?;
    assert_contains(
        &deploy("bad")?.error_text()?,
        &["stack shop was rolled back"],
    )?;
    assert_release("v1")?;
    deploy("v2")?.ok()?;
    assert_release("v2")?;
    cluster.flotilla("rollback shop 1")?.ok()?;
    assert_release("v1")?;
    deploy("v2")?.ok()?;
    assert_release("v2")
}

fn plans(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let file = |keys: &str| format!("services: {{app: {{{IDLE}}}, other: {{{IDLE}, {keys}}}}}");
    let project = Project::new(&cluster, "shop", &file(""))?;
    let dry_run = format!("{DEPLOY} --dry-run");
    assert_contains(
        &project.flotilla(&dry_run)?.ok()?,
        &["create", "service shop_app"],
    )?;
    cluster.assert_output("network ls -q -f name=shop", "")?;
    cluster.assert_output("service ls -q", "")?;
    project.write(
        "compose.yaml",
        &file("deploy: {mode: global, placement: {constraints: [node.hostname==typo]}}"),
    )?;
    assert_contains(
        &project.flotilla(DEPLOY)?.error_text()?,
        &["no node meets its constraints"],
    )?;
    project.write("compose.yaml", &file(""))?;
    project.flotilla(DEPLOY)?.ok()?;
    let before = running(&cluster)?;
    assert_contains(
        &project.flotilla(DEPLOY)?.ok()?,
        &["Nothing changes", "revision 1"],
    )?;
    for (keys, error) in [
        (
            "deploy: {resources: {reservations: {memory: 900G}}}",
            "1 of 1 tasks would not fit",
        ),
        (
            "deploy: {labels: {com.flotilla.depends-on: 'app:well'}}",
            "service shop_other",
        ),
        ("colour: blue", "colour"),
    ] {
        project.write("compose.yaml", &file(keys))?;
        assert_contains(&project.flotilla(DEPLOY)?.error_text()?, &[error])?;
    }
    project.write("compose.yaml", &format!("services: {{app: {{{IDLE}}}}}"))?;
    assert_contains(
        &project.flotilla(&format!("{dry_run} --prune"))?.ok()?,
        &["remove", "service shop_other"],
    )?;
    ensure!(running(&cluster)? == before, "{before:?} were replaced");
    project.flotilla(&format!("{DEPLOY} --prune"))?.ok()?;
    cluster.assert_output("service ls --format {{.Name}}", "shop_app")?;
    cluster.flotilla("rollback shop")?.ok()?;
    exec(&cluster, "other", "true")?;
    let service: Value = serde_json::from_str(&cluster.ok("service inspect -f json shop_app")?)?;
    let request = json!({"Services": [{"Spec": service[0]["Spec"]}], "Remove": [service[0]["ID"]]});
    let reply = cluster.call(
        "POST",
        "/flotilla/v1/projects/shop/deploy",
        request.to_string().as_bytes(),
    )?;
    assert_contains(&reply.text(), &["both deployed and removed"])?;

    project.write("compose.yaml", "services: {app: {image: busybox, command: 'false', deploy: {restart_policy: {condition: none}}}}")?;
    let dir = project.dir().display();
    cluster.ok(&format!(
        "stack deploy -d --resolve-image never -c {dir}/compose.yaml broken"
    ))?;
    wait::until("a warning", TIMEOUT, || {
        let output = project.flotilla(&dry_run.replace("shop", "broken"))?;
        assert_contains(
            &output.stderr,
            &["broken_app does not change, but is failing"],
        )
        .map(Some)
    })
}

fn files(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let file = "services:
  app:
    image: busybox
    command: sh -c '! grep bad /settings && exec sleep 600'
    stop_signal: SIGKILL
    volumes: ['./pages:/pages:ro']
    secrets: [key]
    configs: [settings]
secrets: {key: {file: key}}
configs: {settings: {file: settings}}";
    let project = Project::new(&cluster, "shop", file)?;
    let deploy = |text: &str| {
        for name in ["pages/index", "key", "settings"] {
            project.write(name, text)?;
        }
        project.flotilla(DEPLOY)
    };
    let assert_files = |text: &str| {
        let found = exec(
            &cluster,
            "app",
            "cat /pages/index /run/secrets/key /settings",
        )?;
        ensure!(found == text.repeat(3), "{found}");
        Ok(())
    };
    deploy("one")?.ok()?;
    assert_files("one")?;
    assert_contains(
        &deploy("two")?.ok()?,
        &["rotate", "secret shop_key", "config shop_settings", "files"],
    )?;
    assert_files("two")?;
    deploy("bad")?.error_text()?;
    assert_files("two")?;
    assert_contains(&deploy("two")?.ok()?, &["Nothing changes"])?;
    drop(project);
    cluster.flotilla("rollback shop 1")?.ok()?;
    assert_files("one")?;
    cluster.assert_output("secret ls --format {{.Name}}", "shop_key")?;
    cluster.ok("stack rm shop")?;
    cluster.assert_output("secret ls -q", "")
}

fn migration(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let file = |version: &str| {
        format!(
            r#"
volumes: {{journal: {{}}}}
services:
  app:
    image: busybox
    command: sh -c 'echo start $$VERSION >>/journal/lines; exec sleep 600'
    stop_signal: SIGKILL
    environment: [VERSION={version}]
    volumes: ['journal:/journal']
    deploy:
      replicas: 2
      placement: {{constraints: [node.hostname=={node}]}}
      labels:
        com.flotilla.pre-deploy: sleep 2; echo migrate $$VERSION | tee -a /journal/lines; test $$VERSION != bad
  reader: {{{IDLE}, volumes: ['journal:/journal:ro'], deploy: {{placement: {{constraints: [node.hostname=={node}]}}}}}}
"#,
            node = lab.host(0).name()
        )
    };
    let project = Project::new(&cluster, "shop", "")?;
    let deploy = |version: &str| {
        project.write("compose.yaml", &file(version))?;
        project.flotilla(DEPLOY)
    };
    deploy("v1")?.ok()?;
    deploy("v1")?.ok()?;
    let before = running(&cluster)?;
    assert_contains(
        &deploy("bad")?.error_text()?,
        &["pre-deploy command of shop_app", "migrate bad"],
    )?;
    ensure!(running(&cluster)? == before, "{before:?} were replaced");
    deploy("v2")?.ok()?;
    cluster.flotilla("rollback shop")?.ok()?;
    let journal = exec(&cluster, "reader", "cat /journal/lines")?.replace('\n', ", ");
    ensure!(
        journal
            == "migrate v1, start v1, start v1, migrate bad, migrate v2, start v2, start v2, start v1, start v1",
        "{journal}"
    );
    cluster.assert_output("service ls --format {{.Name}}", "shop_app\nshop_reader")
}

fn stock_client(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let file =
        |mode: &str| format!("services: {{site: {{{IDLE}, volumes: ['./pages:/pages:{mode}']}}}}");
    let project = Project::new(&cluster, "shop", &file("ro"))?;
    let deploy = |name: &str| {
        let dir = project.dir().display();
        cluster.run(&format!(
            "stack deploy -d --resolve-image never -c {dir}/compose.yaml {name}"
        ))
    };
    let serves = |text: &str| {
        wait::until_true(text, TIMEOUT, || {
            Ok(exec(&cluster, "site", "cat /pages/a")? == text)
        })
    };
    for text in ["one", "two"] {
        project.write("pages/a", text)?;
        deploy("shop")?.ok()?;
        serves(text)?;
    }
    project.write("compose.yaml", &file("rw"))?;
    deploy("writer")?.ok()?;
    wait::until("the task's error", TIMEOUT, || {
        let errors = cluster.ok("service ps --no-trunc --format {{.Error}} writer_site")?;
        assert_contains(&errors, &["does not exist", "with `:ro`"]).map(Some)
    })?;
    // The CLI prints only the warnings of an update.
    assert_contains(&deploy("writer")?.stderr, &["only read-only uploads"])?;
    drop(project);
    let node = cluster.ok("service ps -f desired-state=running --format {{.Node}} shop_site")?;
    lab.host_named(&node)?.power_off()?;
    serves("two")
}
