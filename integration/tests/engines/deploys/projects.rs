//! Deploys of projects with several services, which change as a whole.

use std::thread;

use anyhow::{Result, anyhow, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::deploys::{Shop, TIMEOUT, under_load};
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::wait;
use integration::web::curl;

use super::{IDLE, assert_contains, assert_served};

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("a_failed_release_leaves_no_service_changed", all_or_nothing),
        case("an_upgraded_database_outlasts_a_failure", own_data),
        case("a_renamed_database_is_never_opened_twice", renamed_data),
        case("a_renamed_writer_with_a_route_keeps_its_data", routed_data),
        case("a_sidecar_returns_or_stays_with_its_service", sidecar),
        case("an_awaited_service_can_change_its_route", awaited_route),
        case("all_services_are_on_trial_at_once", together),
        case("the_old_version_serves_through_a_migration", migration),
        case("versions_overlap_on_shared_and_read_volumes", volumes),
        case("a_route_passes_to_another_service", passed_route),
        case("a_renamed_service_keeps_its_route", renamed_route),
        case("a_renamed_service_keeps_its_port", renamed_port),
        case("clients_wait_for_a_renamed_writer", renamed_writer),
        case("a_failed_hook_ends_the_deploy", failed_hook),
    ]
}

/// Returns the name and the ID of each running container.
fn running(cluster: &Cluster) -> Result<Vec<String>> {
    let listed = cluster.ok("ps --format '{{.Names}} {{.ID}}'")?;
    let mut lines = Vec::from_iter(listed.lines().map(str::to_owned));
    lines.sort();
    Ok(lines)
}

fn assert_version(cluster: &Cluster, container: &str, version: &str) -> Result<()> {
    cluster.assert_output(&format!("exec {container} sh -c 'echo $VERSION'"), version)
}

/// The broken release also changes a worker that stops first, scales it down, adds a service and removes one.
fn all_or_nothing(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let others = |workers: u8, other: &str| {
        format!(
            "services: {{worker: {{{IDLE}, restart: always, environment: [VERSION], scale: {workers}}}, {other}: {{{IDLE}}}}}"
        )
    };
    let shop = Shop::new(cluster.docker(), 1, &others(2, "mailer"))?;
    shop.deploy("v1")?;
    let before = running(&cluster)?;
    shop.write("compose.override.yaml", &others(1, "indexer"))?;
    let served = under_load(&[lab.host(0).address()], || {
        let error = shop.run("sick", "up -d --remove-orphans")?.error_text()?;
        assert_contains(&error, &["shop was rolled back", "shop-web-1 is unhealthy"])?;
        let after = running(&cluster)?;
        ensure!(after == before, "{before:?} became {after:?}");
        shop.run("v2", "up -d --remove-orphans")?.ok().map(drop)
    })?;
    ensure!(served.failures.is_empty(), "{served:?}");
    assert_version(&cluster, "shop-worker-1", "v2")?;
    cluster.wait_for_output(
        "ps -aq -f name=mailer -f name=worker-2 -f name=.old-",
        "",
        TIMEOUT,
    )
}

fn own_data(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let db = format!(
        "{{volumes: {{data: {{}}}}, services: {{web: {{depends_on: [db]}}, db: {{{IDLE}, environment: [VERSION], volumes: ['data:/data']}}}}}}"
    );
    let shop = Shop::new(cluster.docker(), 1, &db)?;
    shop.deploy("v1")?;
    assert_contains(
        &shop.deploy_broken("crash")?,
        &["The new version of db stays"],
    )?;
    assert_version(&cluster, "shop-db-1", "crash")?;
    // This failure comes before the end of the database's trial.
    let missing = db.replace("depends_on:", "entrypoint: missing, depends_on:");
    shop.write("compose.override.yaml", &missing)?;
    assert_contains(&shop.deploy_broken("v3")?, &["did not start", "db stays"])?;
    assert_version(&cluster, "shop-db-1", "v3")
}

/// The database exits if another one has its lock, and logs each start.
fn renamed_data(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let file = |name: &str| {
        format!(
            "volumes: {{data: {{}}}}
services:
  web: {{depends_on: [{name}]}}
  {name}:
    image: busybox
    volumes: ['data:/data']
    command: sh -c 'echo {name} >>/data/starts; mkdir /data/lock || exit; trap \"rmdir /data/lock; exit\" TERM; sleep 600 & wait'"
        )
    };
    let shop = Shop::new(cluster.docker(), 1, &file("db"))?;
    shop.deploy("v1")?;
    shop.write("compose.override.yaml", &file("postgres"))?;
    shop.run("crash", "up -d --remove-orphans")?.error_text()?;
    cluster.assert_output("exec shop-postgres-1 cat /data/starts", "db\npostgres")?;
    cluster.wait_for_output("ps -aq -f name=shop-db", "", TIMEOUT)
}

/// The old version of the blog must not open the data again, although the new one has taken its route.
fn routed_data(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let file = |name: &str| {
        let blog = site(
            name,
            "volumes: ['data:/data'], labels: {com.flotilla.route: blog.test}",
        );
        let web = format!("{{depends_on: {{{name}: {{condition: service_healthy}}}}}}");
        format!("{{volumes: {{data: {{}}}}, services: {{{name}: {blog}, web: {web}}}}}")
    };
    let shop = Shop::new(cluster.docker(), 1, &file("blog"))?;
    shop.deploy("v1")?;
    shop.write("compose.override.yaml", &file("journal"))?;
    let error = shop.run("crash", "up -d --remove-orphans")?.error_text()?;
    assert_contains(&error, &["The new version of journal stays"])?;
    ensure!(shop.settled_version()? == "v1");
    cluster.wait_for_output("ps -aq -f name=shop-blog", "", TIMEOUT)?;
    let page = format!("-H Host:blog.test http://{}/", lab.gateway());
    integration::web::gets(&page, "journal\n")
}

/// `cache` returns after a failure, and `db` has its own data. Each has a service in its network namespace.
fn sidecar(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let file = format!(
        "x-idle: &idle {{{IDLE}, environment: [VERSION]}}
volumes: {{data: {{}}}}
services:
  cache: *idle
  cache-metrics: {{<<: *idle, network_mode: 'service:cache'}}
  db: {{<<: *idle, volumes: ['data:/data']}}
  db-metrics: {{<<: *idle, network_mode: 'service:db'}}"
    );
    let shop = Shop::new(cluster.docker(), 1, &file)?;
    shop.deploy("v1")?;
    shop.deploy_broken("sick")?;
    for (service, version) in [("cache", "v1"), ("db", "sick")] {
        let [own, sidecar] = ["", "-metrics"].map(|it| format!("shop-{service}{it}-1"));
        assert_version(&cluster, &own, version)?;
        assert_version(&cluster, &sidecar, version)?;
        let namespace = |name| cluster.ok(&format!("exec {name} readlink /proc/self/ns/net"));
        ensure!(
            namespace(&own)? == namespace(&sidecar)?,
            "{sidecar} has lost its network"
        );
    }
    Ok(())
}

fn awaited_route(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let file = |version: &str| {
        let api = routed(version, &format!("{version}.test"));
        format!(
            "services: {{api: {api}, web: {{depends_on: {{api: {{condition: service_healthy}}}}}}}}"
        )
    };
    let shop = Shop::new(cluster.docker(), 1, &file("v1"))?;
    shop.deploy("v1")?;
    shop.write("compose.override.yaml", &file("v2"))?;
    shop.deploy("v2")?;
    integration::web::gets(
        &format!("-H Host:v2.test http://{}/", lab.gateway()),
        "v2\n",
    )
}

/// No service becomes healthy before all have started, and an engine would check them only after an hour.
fn together(lab: &Lab) -> Result<()> {
    const NAMES: [&str; 3] = ["one", "two", "three"];
    let cluster = Cluster::of(&lab.endpoints()[..1], &["--update-order", "start-first"])?;
    let file = |version: &str| {
        let check = "healthcheck: {test: 'test -e /well', interval: 1h}";
        let services =
            NAMES.map(|it| format!("{it}: {{{IDLE}, {check}, environment: [VERSION={version}]}}"));
        format!("services: {{{}}}", services.join(", "))
    };
    let project = Project::new(&cluster, "shop", &file("v1"))?;
    project.ok("up -d")?;
    project.write("compose.yaml", &file("v2"))?;
    thread::scope(|scope| {
        let up = scope.spawn(|| project.ok("up -d --wait"));
        for name in NAMES {
            let version = format!("exec shop-{name}-1 sh -c 'echo $VERSION'");
            cluster.wait_for_output(&version, "v2", TIMEOUT)?;
        }
        for name in NAMES {
            cluster.ok(&format!("exec shop-{name}-1 touch /well"))?;
        }
        up.join().map_err(|_| anyhow!("the client panicked"))?
    })?;
    let timing = "{{.Config.Healthcheck.StartPeriod}} {{.Config.Healthcheck.StartInterval}}";
    cluster.assert_output(&format!("inspect -f '{timing}' shop-one-1"), "0s 0s")
}

/// `web` cannot overlap. It stops before a migration only if that writes to its volume.
fn migration(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let file = |mount: &str| {
        format!(
            "volumes: {{data: {{}}}}
services:
  web: {{volumes: ['data:/data'], depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}
  migrate:
    image: busybox
    environment: [VERSION]
    volumes: ['{mount}']
    command: sh -c 'until [ $$VERSION = v1 ] || [ -e /done ]; do sleep 0.2; done'"
        )
    };
    let shop = Shop::new(cluster.docker(), 1, &file("data:/data:ro"))?;
    shop.deploy("v1")?;
    for (version, mount, serving) in [("v2", "data:/data:ro", 1), ("v3", "data:/data", 0)] {
        shop.write("compose.override.yaml", &file(mount))?;
        thread::scope(|scope| {
            let up = scope.spawn(|| shop.deploy(version));
            let migrating = "exec shop-migrate-1 sh -c 'echo $VERSION'";
            cluster.wait_for_output(migrating, version, TIMEOUT)?;
            let found = shop.containers()?;
            let page = curl(&format!(
                "-f -m 5 -H Host:shop.test http://{}/",
                lab.gateway()
            ));
            cluster.ok("exec -d shop-migrate-1 touch /done")?;
            up.join().map_err(|_| anyhow!("the client panicked"))??;
            let count = found.iter().filter(|it| it.contains(" running ")).count();
            ensure!(
                count == serving && page.is_ok() == (serving > 0),
                "{found:?}, {page:?}"
            );
            Ok(())
        })?;
    }
    Ok(())
}

fn volumes(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--update-order", "start-first"])?;
    let file = |version: &str| {
        format!(
            "x-idle: &idle {{{IDLE}, restart: always, environment: [VERSION={version}]}}
volumes: {{uploads: {{}}, sqlite: {{}}, own: {{}}, pages: {{labels: {{com.flotilla.replica: 10s, com.flotilla.failover: auto}}}}}}
services:
  web: {{<<: *idle, volumes: ['uploads:/uploads']}}
  worker: {{<<: *idle, volumes: ['uploads:/uploads'], labels: {{com.flotilla.update: stop-first}}}}
  reader: {{<<: *idle, volumes: ['pages:/pages:ro']}}
  blog: {{<<: *idle, volumes: ['sqlite:/db'], labels: {{com.flotilla.update: overlap}}}}
  single: {{<<: *idle, volumes: ['own:/db']}}"
        )
    };
    let project = Project::new(&cluster, "shop", &file("v1"))?;
    project.ok("up -d")?;
    // The cluster takes over the restarts of containers that exist already.
    let protect = "volume protect shop_uploads --replica 10s --failover auto";
    cluster.flotilla(protect)?.ok()?;
    let host = lab.host_named(&cluster.node_of("shop-web-1")?)?;
    wait::until_true("the engine's restart policy", TIMEOUT, || {
        let format = "{{.HostConfig.RestartPolicy.Name}}";
        Ok(host.docker(&["inspect", "-f", format, "shop-web-1"])? == "no")
    })?;
    project.write("compose.yaml", &file("v2"))?;
    let output = project.run("up -d")?;
    let warnings = output
        .stderr
        .lines()
        .filter(|it| it.contains("stops before"));
    let warnings = Vec::from_iter(warnings);
    let is_right = !warnings.is_empty() && warnings.iter().all(|it| it.contains("shop-single-1"));
    ensure!(output.code == 0 && is_right, "{output:?}");
    assert_version(&cluster, "shop-reader-1", "v2")
}

/// Returns a service that responds with a word.
pub(super) fn site(word: &str, keys: &str) -> String {
    let script = format!(
        "mkdir -p /www/cgi-bin; cd /www; echo {word} >index.html; printf 'Content-Type: text/plain\\r\\n\\r\\n{word}\\n' >reply; \
         printf '#!/bin/sh\\nread order\\ncat /www/reply\\n' >cgi-bin/order; chmod +x cgi-bin/order; exec httpd -f -p 3000"
    );
    format!(
        "{{image: busybox, stop_signal: SIGKILL, expose: [3000], {keys}, command: [sh, -c, {script:?}], \
         healthcheck: {{test: 'wget -qO- 127.0.0.1:3000', interval: 1s, start_period: 1m, start_interval: 1s}}}}"
    )
}

/// Deploys two files and rolls back, while clients send requests for `shop.test`. Both releases must serve, and none may fail.
fn hand_over<'a>(
    lab: &Lab,
    cluster: &'a Cluster,
    first: &str,
    second: &str,
) -> Result<Project<'a>> {
    let project = Project::new(cluster, "shop", first)?;
    project.ok("up -d --wait")?;
    let host = lab.host(0).address();
    let page = format!("-f -H Host:shop.test http://{host}/");
    integration::web::gets(&page, "v1\n")?;
    let served = under_load(&[host], || {
        project.write("compose.yaml", second)?;
        project.ok("up -d --remove-orphans")?;
        let after_up = curl(&page)?;
        cluster.wait_for_output("ps -aq -f name=.old-", "", TIMEOUT)?;
        project.flotilla("rollback shop")?.ok()?;
        let pages = [after_up, curl(&page)?];
        ensure!(pages == ["v2\n", "v1\n"], "{pages:?}");
        Ok(())
    })?;
    ensure!(served.failures.is_empty(), "{served:?}");
    Ok(project)
}

fn routed(word: &str, route: &str) -> String {
    site(word, &format!("labels: {{com.flotilla.route: {route}}}"))
}

fn passed_route(lab: &Lab) -> Result<()> {
    let file = |proxy: &str, web: &str| {
        let [proxy, web] = [routed("v1", proxy), routed("v2", web)];
        format!("services: {{proxy: {proxy}, web: {web}}}")
    };
    let first = file("shop.test", "direct.test");
    let cluster = Cluster::over(lab)?;
    let project = hand_over(
        lab,
        &cluster,
        &first,
        &file("shop.test/static", "shop.test"),
    )?;
    // A release in which both services have the route is no hand-over.
    project.write("compose.yaml", &file("shop.test", "shop.test"))?;
    let served = under_load(&[lab.host(0).address()], || {
        let error = project.run("up -d")?.error_text()?;
        assert_contains(&error, &["already in use by container shop-proxy-1"])
    })?;
    assert_served(&served, &["v1"])
}

fn renamed_route(lab: &Lab) -> Result<()> {
    let file =
        |name: &str, word: &str| format!("services: {{{name}: {}}}", routed(word, "shop.test"));
    hand_over(
        lab,
        &Cluster::over(lab)?,
        &file("web", "v1"),
        &file("app", "v2"),
    )
    .map(drop)
}

fn renamed_writer(lab: &Lab) -> Result<()> {
    let keys = "volumes: ['data:/data'], labels: {com.flotilla.route: shop.test}";
    let file = |name: &str, word: &str| {
        format!(
            "{{volumes: {{data: {{}}}}, services: {{{name}: {}}}}}",
            site(word, keys)
        )
    };
    hand_over(
        lab,
        &Cluster::over(lab)?,
        &file("web", "v1"),
        &file("app", "v2"),
    )
    .map(drop)
}

fn renamed_port(lab: &Lab) -> Result<()> {
    let keys = "ports: ['80:3000'], labels: {com.flotilla.update: start-first}";
    let file = |name: &str, word: &str| format!("services: {{{name}: {}}}", site(word, keys));
    hand_over(
        lab,
        &Cluster::over(lab)?,
        &file("web", "v1"),
        &file("app", "v2"),
    )
    .map(drop)
}

/// The hook writes to the volume, so `web` stops for it. The ingress holds clients for less than the time of an abandoned deploy.
fn failed_hook(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let file = "{volumes: {data: {}}, services: {web: {volumes: ['data:/data'], pre_start: [{command: 'test $VERSION = v1'}]}}}";
    let shop = Shop::new(cluster.docker(), 1, file)?;
    shop.deploy("v1")?;
    let served = under_load(&[lab.host(0).address()], || {
        shop.run("v2", "up -d")?.error_text()?;
        cluster.wait_for_output("exec shop-web-1 sh -c 'echo $VERSION'", "v1", TIMEOUT)
    })?;
    assert_served(&served, &["v1"])
}
