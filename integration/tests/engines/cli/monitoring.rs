//! Disks that fill up, log limits, alerts and graphs.

use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_model::admin_api::DASHBOARD;
use integration::clock::Clock;
use integration::cluster::Cluster;
use integration::companion::Companion;
use integration::harness::{Case, case};
use integration::lab::{Host, HostSpec, Lab, Spec};
use integration::webhook::Webhook;
use integration::{images, install, wait, web, wire};

use crate::cli::{contains, now};

const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("a_full_disk_is_avoided_collected_and_reported", full_disk),
        case("logs_are_limited_unless_someone_has_chosen", log_limits),
        case("alertmanager_hears_of_failing_work", alertmanager),
        case("an_http_service_has_graphs_after_a_restart", http_graphs),
        case("lasting_conditions_raise_alerts", lasting_conditions),
        case("the_prometheus_rules_are_valid", rules),
    ]
}

fn flotilla(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.flotilla(line)?.ok()
}

fn until_shows(text: impl Fn() -> Result<String>, expected: &str) -> Result<()> {
    wait::until_true(expected, TIMEOUT, || {
        contains(&text()?, expected).map(|()| true)
    })
}

fn page(cluster: &Cluster, path: &str) -> Result<String> {
    Ok(cluster
        .call("GET", &format!("{DASHBOARD}{path}"), b"")?
        .text())
}

/// Gives an engine a disk of 100 MiB, with the lab's image and nothing else.
fn shrink_disk(host: &Host) -> Result<()> {
    host.stop_engine()?;
    host.shell("mount -t tmpfs -o size=100m tmpfs /var/lib/docker")?;
    host.start_engine()?;
    host.load_image(&install::busybox()?)
}

/// Lets a file outside Docker's control grow until this many KiB are free.
fn fill(host: &Host, free: u32) -> Result<()> {
    let available = "$(df -k --output=avail /var/lib/docker | tail -1)";
    let script = format!("head -c $(({available} - {free}))K /dev/zero >>/var/lib/docker/ballast");
    host.shell(&script).map(drop)
}

fn tags(host: &Host) -> Result<String> {
    host.docker(&["images", "--format={{.Repository}}"])
}

fn full_disk(_: &Lab) -> Result<()> {
    let lab = Lab::start(&Spec::hosts(3))?;
    lab.each(shrink_disk)?;
    let small = lab.host(0);
    let webhook = Webhook::start("127.0.0.1")?;
    let name = small.name();
    images::create(small, "own", 1 << 20)?;
    let settings = format!(
        "--disk-check-interval 2s --sample-interval 10s --image-gc off --alert-webhook {}",
        webhook.url()
    );
    let cluster = Cluster::of(&lab.endpoints(), &Vec::from_iter(settings.split(' ')))?;
    let since = now();
    cluster.wait_until_measured()?;
    for (image, mib) in [("old", 20), ("needed", 2), ("scarce", 1)] {
        let archive = images::archive(image, &images::noise(mib << 20));
        cluster
            .run_with(&format!("import - {image}"), &archive)?
            .ok()?;
    }
    for image in ["old", "needed"] {
        for host in lab.hosts() {
            let on = format!("-e constraint:node=={}", host.name());
            let id = cluster.ok(&format!("create {on} {image} /none"))?;
            cluster.ok(&format!("rm {id}"))?;
        }
    }
    let on_small = format!("-e constraint:node=={name}");
    cluster.ok(&format!(
        "rm {}",
        cluster.ok(&format!("create {on_small} scarce /none"))?
    ))?;
    cluster.ok(&format!("create --name stopped {on_small} needed /none"))?;
    cluster.ok(&format!(
        "run --rm {on_small} -v data:/data busybox touch /data/it"
    ))?;

    fill(small, 4600)?;
    webhook.expect("DiskFilling", &["[FIRING]"])?;
    contains(&flotilla(&cluster, "alerts")?, &format!("node/{name}"))?;
    // The alert begins at 85 %, so it may come from a measurement that was made while the file grew.
    until_shows(|| flotilla(&cluster, "node ls"), " 95%")?;
    contains(
        &cluster.call("GET", "/metrics", b"")?.text(),
        r#"alert="DiskFilling""#,
    )?;
    for _ in 0..4 {
        let id = cluster.ok("create busybox true")?;
        ensure!(cluster.node_of(&id)? != name, "work went to the full disk");
    }
    contains(
        &cluster.error_text(&format!("create {on_small} busybox"))?,
        "low on disk",
    )?;
    until_shows(
        || page(&cluster, &format!("node?name={name}")),
        r#"Fullest disk</b> <span class="line1">95%"#,
    )?;

    let preview = flotilla(&cluster, &format!("gc --all --dry-run {name}"))?;
    for (image, result) in [
        ("old:", "would be removed"),
        ("needed:", "a container needs it"),
        ("scarce:", "last two copies"),
    ] {
        let row = preview.lines().find(|row| row.contains(image));
        contains(row.with_context(|| preview.clone())?, result)?;
    }
    contains(&tags(small)?, "old")?;
    flotilla(&cluster, "settings image-gc=on")?;
    webhook.expect("DiskFilling", &["[FIRING]", "[RESOLVED]"])?;
    let left = tags(small)?;
    ensure!(!left.contains("old"), "{left}");
    for image in ["own", "needed", "scarce", "busybox"] {
        contains(&left, image)?;
    }
    let of_check = small.docker(&["images", "-q", "flotilla-switch"])?;
    cluster.ok("run --rm -v data:/data busybox cat /data/it")?;
    cluster.ok(&format!("create {on_small} busybox"))?;

    for listing in [
        "ps -a".to_owned(),
        "images -a".to_owned(),
        "image prune -af".to_owned(),
        format!("events --since {since} --until {}", now()),
    ] {
        let shown = cluster.ok(&listing)?;
        ensure!(
            !shown.contains("flotilla-switch") && !shown.contains(&of_check),
            "{shown}"
        );
    }
    flotilla(&cluster, &format!("node rm --force {name}"))?;
    wait::until_true("the removal of the check's image", TIMEOUT, || {
        Ok(!tags(small)?.contains("flotilla"))
    })
}

fn log_limits(_: &Lab) -> Result<()> {
    let with_limit = HostSpec::default()
        .flag("--log-opt=max-size=1m")
        .user_namespaces();
    let lab = Lab::start(
        &Spec::default()
            .and(HostSpec::old())
            .and(with_limit)
            .and(HostSpec::default().containerd()),
    )?;
    let cluster = Cluster::over(&lab)?;
    let check = |host: usize, flags: &str, expected: &str| {
        let on = lab.host(host).name();
        let id = cluster.ok(&format!("create -e constraint:node=={on} {flags} busybox"))?;
        let format = "inspect -f {{.HostConfig.LogConfig.Config}}";
        let on_engine =
            lab.host(host)
                .docker(&["inspect", "-f", "{{.HostConfig.LogConfig.Config}}", &id])?;
        ensure!(on_engine == expected, "{flags} on {on}: {on_engine}");
        let as_sent = expected.replace("max-file:3 max-size:10m", "");
        cluster.assert_output(&format!("{format} {id}"), &as_sent)
    };
    check(0, "", "map[max-file:3 max-size:10m]")?;
    check(0, "--log-opt max-size=5k", "map[max-size:5k]")?;
    check(0, "--log-driver none", "map[]")?;
    check(1, "", "map[max-size:1m]")?;
    check(2, "", "map[max-file:3 max-size:10m]")?;
    cluster.wait_until_measured()?;
    flotilla(&cluster, "settings log-max-size=off")?;
    check(0, "", "map[]")
}

fn alertmanager(lab: &Lab) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let settings = dir.path().join("settings.yml");
    let log = dir.path().join("log");
    std::fs::write(
        &settings,
        "{route: {receiver: none}, receivers: [{name: none}]}",
    )?;
    let url = format!("http://{address}/api/v2/alerts");
    let cluster = Cluster::of(&lab.endpoints(), &["--alert-webhook", &url])?;
    cluster.ok("swarm init")?;
    let create = "service create -d --no-resolve-image --restart-delay 100ms";
    cluster.ok(&format!("{create} --name loop busybox false"))?;
    // An engine may miss the kill of a container's last process.
    let greedy = "busybox sh -c 'tail /dev/zero; sleep 600'";
    cluster.ok(&format!(
        "run -d --name greedy --stop-timeout 0 -m 16m --memory-swap 16m {greedy}"
    ))?;
    // The webhook is away at first.
    until_shows(|| flotilla(&cluster, "alerts"), "service/loop")?;
    let mut command = install::alertmanager()?;
    command.args([
        format!("--config.file={}", settings.display()),
        format!("--storage.path={}", dir.path().display()),
        format!("--web.listen-address={address}"),
        "--cluster.listen-address=".to_owned(),
    ]);
    let _alertmanager = Companion::start(&command, &log)?;
    let active = || {
        let response = wire::call(&format!("tcp://{address}"), "GET", "/api/v2/alerts", b"");
        let response = response.with_context(|| std::fs::read_to_string(&log).unwrap_or_default());
        Ok(response?.text())
    };
    for expected in [
        "CrashLoop",
        r#""service":"loop""#,
        "OomKill",
        r#""container":"greedy""#,
        "Heartbeat",
    ] {
        until_shows(active, expected)?;
    }
    cluster.ok("service rm loop")?;
    wait::until_true("the end of the alert", TIMEOUT, || {
        Ok(!active()?.contains("CrashLoop"))
    })
}

/// Some of these must last for a minute. Others need a clock that jumps by a year.
fn lasting_conditions(lab: &Lab) -> Result<()> {
    let webhook = Webhook::start("127.0.0.1")?;
    let clock = Clock::new()?;
    let dir = tempfile::tempdir()?;
    let mut cluster = Cluster::of(&lab.endpoints()[..2], &["--alert-webhook", &webhook.url()])?;
    cluster.manager.stop()?;
    cluster.manager.follow(clock.clone());
    cluster.manager.start_again()?;
    cluster.wait_until_ready(2)?;
    cluster.ok("swarm init")?;
    flotilla(
        &cluster,
        &format!(
            "client-cert someone --role admin --out {}",
            dir.path().display()
        ),
    )?;
    let create = "service create -d --no-resolve-image --stop-grace-period 0s";
    cluster.ok(&format!(
        "{create} --name pending --constraint node.labels.a==b busybox sleep 600"
    ))?;
    for action in ["rollback", "pause"] {
        cluster.ok(&format!(
            "{create} --name {action} --update-failure-action {action} busybox sleep 600"
        ))?;
        cluster.wait_for_output(
            &format!("service ls -f name={action} --format {{{{.Replicas}}}}"),
            "1/1",
            TIMEOUT,
        )?;
        cluster.ok(&format!(
            "service update -d --no-resolve-image --args false {action}"
        ))?;
    }
    cluster.ok("run -d --name restless --restart always busybox false")?;
    for _ in 0..2 {
        cluster.ok("run -d --stop-timeout 0 --restart always --cpus 1.5 busybox sleep 600")?;
    }
    for about in [
        "Rollback",
        "UpdatePaused",
        "container restless",
        "TaskPending",
        "NoFailoverCapacity",
    ] {
        webhook.expect(about, &["[FIRING]"])?;
    }
    cluster
        .ok("volume create --label com.flotilla.backup=1h --label com.flotilla.replica=5s data")?;
    cluster
        .ok("run -d --stop-timeout 0 -e constraint:node==host1 -v data:/data busybox sleep 600")?;
    lab.host(1).power_off()?;
    webhook.expect("NodeLost", &["[FIRING]"])?;
    webhook.expect("ReplicaStale", &["[FIRING]"])?;
    lab.host(1).power_on()?;
    for about in ["NodeLost", "ReplicaStale"] {
        webhook.expect(about, &["[FIRING]", "[RESOLVED]"])?;
    }
    clock.set_for_good(360 * 86_400, &cluster.manager)?;
    webhook.expect("BackupStale", &["[FIRING]"])?;
    webhook.expect("CertificateExpiring", &["[FIRING]"])
}

fn http_graphs(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::of(&lab.endpoints(), &["--sample-interval", "10s"])?;
    let port = TcpListener::bind("[::]:0")?.local_addr()?.port();
    cluster.ok("swarm init")?;
    cluster.ok(&format!(
        "service create -d --no-resolve-image --name shop_web --stop-grace-period 0s -p {port}:80 -l com.flotilla.route=/ \
         -l com.docker.stack.namespace=shop --container-label com.docker.stack.namespace=shop \
         busybox sh -c 'echo hello >/tmp/index.html; exec httpd -f -h /tmp'"
    ))?;
    let after_a_request = || {
        web::curl(&format!("http://127.0.0.1:{port}/"))?;
        page(&cluster, "service?name=shop_web")
    };
    until_shows(after_a_request, "Mean HTTP latency")?;
    until_shows(after_a_request, "docker service update --reserve-cpu")?;
    cluster.manager.stop()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(lab.hosts().len())?;
    for path in [
        "",
        "?period=week",
        "service?name=shop_web&period=day",
        "project?name=shop",
    ] {
        let page = page(&cluster, path)?;
        for expected in [
            "CPUs over",
            "Memory over",
            "Network over",
            "HTTP requests over",
            "mark deploy",
        ] {
            contains(&page, expected).context(path)?;
        }
    }
    Ok(())
}

fn rules(_: &Lab) -> Result<()> {
    let mut promtool = Command::new(install::promtool()?);
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operate/alerts.yml");
    let checked = promtool.args(["check", "rules", rules]).output()?;
    ensure!(checked.status.success(), "{checked:?}");
    Ok(())
}
