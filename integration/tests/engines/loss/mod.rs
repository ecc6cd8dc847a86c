//! Host loss and recovery under the stock CLI: eligible containers are rescheduled, the others report why not, and
//! nothing runs twice.

mod evidence;
mod kinds;
mod memory;
mod outages;
mod planned_moves;
mod repeated_faults;
mod replaced_containers;
mod reporting;
mod volumes;

use std::net::TcpListener;
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use fake_engine::checker::EngineContainer;
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::harness::{Case, Suite, case};
use integration::lab::{Host, Lab};
use integration::outage::lab_spec;
use integration::{http, wait};

/// Timeout for rescheduling the containers of an unreachable host. Debug builds on a busy machine exceed the
/// benchmark's 8 s bound.
const MOVE_TIMEOUT: Duration = Duration::from_secs(40);
/// Timeout for the cluster to converge.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn suite() -> Suite {
    let cases = cases().into_iter().chain(outages::cases());
    Suite::new("loss", lab_spec(), cases.chain(evidence::cases()).collect())
}

fn cases() -> Vec<Case> {
    vec![
        case(
            "restartable_containers_are_rescheduled_after_power_loss",
            power_loss,
        ),
        case(
            "history_logs_and_metrics_report_a_loss",
            reporting::loss_is_reported,
        ),
        case(
            "a_replaced_container_keeps_its_logs_and_files",
            replaced_containers::kept,
        ),
        case(
            "a_move_is_cancelled_if_the_host_returns_first",
            replaced_containers::cancelled,
        ),
        case(
            "lost_work_waits_for_memory_that_is_in_use",
            memory::measured,
        ),
        case("a_compose_project_moves_as_a_whole", project),
        case(
            "a_drained_node_keeps_only_containers_with_local_data",
            drained,
        ),
        case("an_engine_restart_is_not_a_host_loss", restarted_engine),
        case("rescheduling_preserves_later_changes", changed_since),
        case("discovered_containers_are_rescheduled", found),
        case("containers_sharing_a_network_move_twice", twice),
        case(
            "the_workload_survives_repeated_host_failures",
            repeated_faults::again,
        ),
        case("exclusive_containers_wait_for_an_operator", exclusive),
        case("a_volume_moves_with_its_containers", volumes::moved),
        case("volumes_move_off_a_drained_node", volumes::drained),
        case("long_commands_show_progress", volumes::progress),
        case("containers_of_all_kinds_move", kinds::moved),
        case("blocked_containers_move_once_unblocked", kinds::held),
        case(
            "nothing_moves_until_maintenance_ends",
            planned_moves::maintenance,
        ),
        case(
            "replicas_serve_while_their_node_is_drained",
            planned_moves::replicas,
        ),
        case(
            "ctrl_c_ends_a_drain_and_a_removal_begins_one",
            planned_moves::interrupted_and_removed,
        ),
        case(
            "rebalance_spreads_stateless_containers",
            planned_moves::rebalanced,
        ),
        case(
            "the_next_leader_finishes_a_replacement",
            repeated_faults::leader_dies,
        ),
    ]
}

fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("[::]:0")?.local_addr()?.port())
}

/// Fetches a page through the manager's address.
fn page(port: u16) -> Result<String> {
    let reply = http::get(&format!("tcp://127.0.0.1:{port}"), "/", SETTLE_TIMEOUT)?;
    Ok(reply.text().trim().to_owned())
}

/// Waits until the manager's address serves the expected page.
fn answers(port: u16, expected: &str) -> Result<()> {
    wait::until_true(
        &format!("port {port} to answer {expected}"),
        SETTLE_TIMEOUT,
        || Ok(page(port).is_ok_and(|page| page == expected)),
    )
}

/// A server that responds with its host name.
const HOSTNAME_SERVER: &str =
    "busybox sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'";

fn host_of<'lab>(lab: &'lab Lab, cluster: &Cluster, container: &str) -> Result<&'lab Host> {
    let node = cluster.node_of(container)?;
    let host = lab.hosts().iter().find(|host| host.name() == node);
    host.with_context(|| format!("no host {node}"))
}

/// Waits until a container runs on another host than `lost`.
fn runs_elsewhere(cluster: &Cluster, container: &str, lost: &Host) -> Result<()> {
    wait::until_true(
        &format!("{container} to run elsewhere"),
        MOVE_TIMEOUT,
        || {
            let line =
                format!("inspect -f '{{{{.State.Running}}}} {{{{.Node.Name}}}}' {container}");
            let output = cluster.run(&line)?;
            Ok(output.stdout.starts_with("true ") && !output.stdout.contains(lost.name()))
        },
    )
}

fn ended(thread: ScopedJoinHandle<'_, Result<()>>) -> Result<()> {
    thread.join().map_err(|_| anyhow!("a thread panicked"))?
}

/// Returns the number of containers that run on an engine and have this in their names.
fn running(host: &Host, name: &str) -> Result<usize> {
    let listed = http::get(&host.unix(), "/containers/json", SETTLE_TIMEOUT)?.json()?;
    let listed = listed.as_array().context("no list")?.iter();
    Ok(listed
        .filter(|one| one["Names"].to_string().contains(name))
        .count())
}

/// Waits until a host has stopped and renamed the container with this ID, which was replaced.
fn is_kept(host: &Host, id: &str, name: &str) -> Result<()> {
    wait::until_true(
        "the old container to be stopped and kept",
        SETTLE_TIMEOUT,
        || {
            let seen = host.docker(&["inspect", "-f", "{{.Name}} {{.State.Status}}", id])?;
            Ok(seen.trim() == format!("/{name}.superseded exited"))
        },
    )
}

/// Returns the names of an engine's containers, without the stopped ones that it keeps after their replacement.
fn not_kept(host: &Host) -> Result<Vec<String>> {
    let engine = integration::contents::of(host)?;
    let current = engine.containers.into_iter().filter(|one| !is_retired(one));
    Ok(current.map(|one| one.name).collect())
}

/// Returns true if a container was replaced, and is stopped and kept.
fn is_retired(container: &EngineContainer) -> bool {
    container.name.contains(".superseded") && !container.is_up
}

/// Drains all other hosts, so that new containers go to this one without a constraint.
fn only_on(lab: &Lab, cluster: &Cluster, host: &Host) -> Result<()> {
    for other in lab.hosts().iter().filter(|one| one.name() != host.name()) {
        cluster
            .flotilla(&format!("node drain {}", other.name()))?
            .ok()?;
    }
    Ok(())
}

fn undrain_all(lab: &Lab, cluster: &Cluster) -> Result<()> {
    for host in lab.hosts() {
        cluster
            .flotilla(&format!("node undrain {}", host.name()))?
            .ok()?;
    }
    Ok(())
}

fn power_loss(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let port = free_port()?;
    cluster.ok("network create front")?;
    let old = cluster.ok(&format!(
        "run -d --name web --hostname web --restart always --network front --network-alias www -l tier=one -p {port}:80 {HOSTNAME_SERVER}"
    ))?;
    let host = host_of(lab, &cluster, "web")?;
    let there = format!("-e constraint:node=={}", host.name());
    cluster.ok(&format!("run -d --name job {there} busybox sleep 600"))?;
    cluster.ok(&format!(
        "run -d --name db --restart always -v data:/data {there} busybox sleep 600"
    ))?;
    answers(port, "web")?;
    host.power_off()?;
    runs_elsewhere(&cluster, "web", host)?;
    answers(port, "web")?;
    let new = cluster.ok("inspect -f {{.Id}} web")?;
    ensure!(new != old, "it has its old id");
    cluster.assert_output(&format!("inspect -f {{{{.Name}}}} {old}"), "/web")?;
    cluster.assert_output(
        &format!("ps --no-trunc --filter id={old} --format {{{{.ID}}}}"),
        &new,
    )?;
    let story =
        format!("events --since 10m --until 0s --filter container={old} --format {{{{.Action}}}}");
    // The CLI requests events up to the last whole second.
    cluster.wait_for_output(
        &story,
        "create\nstart\ndie\ndestroy\ncreate\nstart",
        SETTLE_TIMEOUT,
    )?;
    cluster.assert_output("ps --filter label=tier=one --format {{.Names}}", "web")?;
    cluster.assert_output("run --rm --network front busybox wget -qO- www", "web")?;
    // Containers without a restart policy, or with local data, are not rescheduled.
    for (name, why) in [
        ("job", "it has no restart policy"),
        ("db", "volume data is on that node only"),
    ] {
        let status = cluster.ok(&format!(
            "ps -a --filter name={name} --format {{{{.Status}}}}"
        ))?;
        let waits = format!("waits for its host: {why}");
        ensure!(
            status.starts_with("Host Down") && status.contains(&waits),
            "{status}"
        );
        let error = cluster.ok(&format!("inspect -f {{{{.State.Error}}}} {name}"))?;
        ensure!(error.contains(why), "{error}");
        let explained = cluster.flotilla(&format!("explain {name}"))?.ok()?;
        ensure!(explained.contains(why), "{explained}");
    }
    let warnings = cluster.run("info")?.stderr;
    ensure!(
        warnings.contains("containers wait for node")
            && warnings.contains("db (volume data is on that node only")
            && warnings.contains("job (it has no restart policy)"),
        "{warnings}"
    );
    host.power_on()?;
    is_kept(host, &old, "web")?;
    cluster.wait_until_ready(3)?;
    cluster.assert_output("ps --filter name=web --format {{.Names}}", "web")?;
    cluster.wait_for_output(
        "ps --filter name=db --format {{.Names}}",
        "db",
        SETTLE_TIMEOUT,
    )?;
    answers(port, "web")
}

fn project(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let port = free_port()?;
    let file = format!(
        r##"
services:
  db:
    image: busybox
    restart: always
    command: sh -c 'echo data >/tmp/index.html; exec httpd -f -p 80 -h /tmp'
  web:
    image: busybox
    restart: unless-stopped
    depends_on: [db]
    command: sh -c 'until wget -qO /tmp/index.html db; do sleep 0.1; done; exec httpd -f -p 80 -h /tmp'
    ports: ["{port}:80"]
"##
    );
    let shop = Project::new(&cluster, "shop", &file)?;
    shop.ok("up -d")?;
    let data_port = free_port()?;
    let file = format!(
        r##"
services:
  db:
    image: busybox
    restart: always
    command: sh -c 'echo kept >/data/index.html; exec httpd -f -p 80 -h /data'
    volumes: ["data:/data"]
    ports: ["{data_port}:80"]
volumes:
  data:
"##
    );
    let notes = Project::new(&cluster, "notes", &file)?;
    notes.ok("up -d")?;
    for host in lab.hosts() {
        let has = |container| Ok::<_, anyhow::Error>(cluster.node_of(container)? == host.name());
        let has_shop = has("shop-web-1")?;
        let has_data = has("notes-db-1")?;
        host.power_off()?;
        if has_shop {
            runs_elsewhere(&cluster, "shop-web-1", host)?;
            runs_elsewhere(&cluster, "shop-db-1", host)?;
        }
        answers(port, "data")?;
        shop.is_up_to_date()?;
        if has_data {
            let waits = "waits for its host: volume notes_data is on that node only";
            wait::until_true("notes-db-1 to say why it waits", SETTLE_TIMEOUT, || {
                let status = cluster.ok("ps -a --filter name=notes-db-1 --format {{.Status}}")?;
                Ok(status.contains(waits))
            })?;
        }
        host.power_on()?;
        cluster.wait_until_ready(3)?;
        answers(data_port, "kept")?;
        shop.is_up_to_date()?;
        notes.is_up_to_date()?;
    }
    Ok(())
}

fn drained(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let port = free_port()?;
    cluster.ok(&format!(
        "run -d --name web --hostname web --restart always -p {port}:80 {HOSTNAME_SERVER}"
    ))?;
    let host = host_of(lab, &cluster, "web")?;
    let there = format!("-e constraint:node=={}", host.name());
    cluster.ok(&format!("run -d --name job --rm {there} busybox sleep 600"))?;
    cluster.ok(&format!(
        "run -d --name db --restart always -v data:/data {there} busybox sleep 600"
    ))?;
    let plan = cluster
        .flotilla(&format!("node drain --dry-run {}", host.name()))?
        .ok()?;
    ensure!(
        plan.contains("web on ") && plan.contains("db: volume data is on that node only"),
        "{plan}"
    );
    let drain = format!("node drain --force {}", host.name());
    let stays = cluster.flotilla(&drain)?.error_text()?;
    ensure!(stays.contains("db: volume data"), "{stays}");
    answers(port, "web")?;
    ensure!(cluster.node_of("web")? != host.name(), "it has not left");
    cluster.assert_output("ps --filter name=job --format {{.Names}}", "")?;
    ensure!(cluster.node_of("db")? == host.name(), "data has moved");
    cluster
        .flotilla(&format!("node undrain {}", host.name()))?
        .ok()?;
    cluster.ok(&format!("run --rm {there} busybox true"))?;
    Ok(())
}

fn restarted_engine(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--engine-grace", "15s"])?;
    let port = free_port()?;
    let old = cluster.ok(&format!(
        "run -d --name web --hostname web --restart always -p {port}:80 {HOSTNAME_SERVER}"
    ))?;
    answers(port, "web")?;
    let host = host_of(lab, &cluster, "web")?;
    host.kill_engine()?;
    let is_down = || {
        let status = cluster.ok("ps -a --filter name=web --format {{.Status}}")?;
        Ok(status.starts_with("Host Down"))
    };
    wait::until_true("the engine to be missed", SETTLE_TIMEOUT, is_down)?;
    ensure!(page(port)? == "web", "its port is not served meanwhile");
    host.start_engine()?;
    cluster.wait_until_ready(3)?;
    ensure!(
        cluster.inspect("web")?["Id"] == old.as_str(),
        "it was replaced"
    );
    // Without a published port nothing shows that a container still runs.
    let there = format!("-e constraint:node==~{}", host.name());
    let worker = cluster.ok(&format!(
        "run -d --name worker --restart always --stop-timeout 0 {there} busybox sleep 600"
    ))?;
    ensure!(cluster.node_of("worker")? == host.name(), "it is elsewhere");
    host.kill_engine()?;
    runs_elsewhere(&cluster, "worker", host)?;
    host.start_engine()?;
    is_kept(host, &worker, "worker")
}

fn changed_since(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("network create front")?;
    cluster.ok("network create back")?;
    cluster.ok("tag busybox app")?;
    let who = HOSTNAME_SERVER.replacen("busybox", "app", 1);
    cluster.ok(&format!(
        "run -d --name web --hostname web --restart always --network front {who}"
    ))?;
    let host = host_of(lab, &cluster, "web")?;
    cluster
        .ok("run -d --name job --restart always -e affinity:container==~web busybox sleep 600")?;
    ensure!(cluster.node_of("job")? == host.name(), "job is elsewhere");
    cluster.ok("run -d --name other -e affinity:container!=web busybox sleep 600")?;
    cluster.ok("network connect --alias api back web")?;
    cluster.ok("update --memory 64m --memory-swap 96m web")?;
    cluster.ok("update --restart no job")?;
    let image = cluster.ok("inspect -f {{.Image}} web")?;
    cluster.ok("commit other app")?;
    host.power_off()?;
    runs_elsewhere(&cluster, "web", host)?;
    for (network, name) in [("back", "api"), ("front", "web")] {
        let call = format!("run --rm --network {network} busybox wget -qO- {name}");
        cluster.wait_for_output(&call, "web", SETTLE_TIMEOUT)?;
    }
    cluster.assert_output("inspect -f {{.HostConfig.Memory}} web", "67108864")?;
    cluster.assert_output("inspect -f {{.Image}} web", &image)?;
    let status = cluster.ok("ps -a --filter name=job --format {{.Status}}")?;
    ensure!(status.starts_with("Host Down"), "{status}");
    host.power_on()?;
    cluster.wait_until_ready(3)
}

/// The log is lost, so the cluster has to discover its containers from the engines.
fn found(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    cluster.ok("network create front")?;
    cluster.ok(&format!(
        "run -d --name web --restart always --network front --network-alias www -e TIER=one {HOSTNAME_SERVER}"
    ))?;
    let host = host_of(lab, &cluster, "web")?;
    cluster.manager.stop()?;
    std::fs::remove_file(cluster.manager.data().join("log.redb"))?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    let plan = format!("plan --lose {}", host.name());
    wait::until_true("the plan to move it", SETTLE_TIMEOUT, || {
        Ok(cluster.flotilla(&plan)?.ok()?.contains("  web on "))
    })?;
    host.power_off()?;
    runs_elsewhere(&cluster, "web", host)?;
    let id = cluster.ok("inspect -f {{.Id}} web")?;
    let call = "run --rm --network front busybox wget -qO- www";
    cluster.wait_for_output(call, &id[..12], SETTLE_TIMEOUT)?;
    let environment = cluster.ok("inspect -f {{.Config.Env}} web")?;
    ensure!(environment.contains("TIER=one"), "{environment}");
    host.power_on()?;
    cluster.wait_until_ready(3)
}

fn twice(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let web = cluster.ok(&format!(
        "run -d --name web --hostname web --restart always {HOSTNAME_SERVER}"
    ))?;
    cluster.ok(&format!(
        "run -d --name side --restart always --network container:{web} busybox sleep 600"
    ))?;
    for _ in 0..2 {
        let host = host_of(lab, &cluster, "web")?;
        host.power_off()?;
        runs_elsewhere(&cluster, "web", host)?;
        runs_elsewhere(&cluster, "side", host)?;
        cluster.wait_for_output("exec side wget -qO- localhost", "web", SETTLE_TIMEOUT)?;
        host.power_on()?;
        cluster.wait_until_ready(3)?;
    }
    Ok(())
}

/// Returns the restart policy of a container, for a client of the cluster and on its engine.
fn restart_policies(lab: &Lab, cluster: &Cluster, container: &str) -> Result<(String, String)> {
    let format =
        "{{.HostConfig.RestartPolicy.Name}}:{{.HostConfig.RestartPolicy.MaximumRetryCount}}";
    let shown = cluster.ok(&format!("inspect -f {format} {container}"))?;
    let host = host_of(lab, cluster, container)?;
    let own = host.docker(&["inspect", "-f", format, container])?;
    Ok((shown, own.trim().to_owned()))
}

fn is_restarted_after(cluster: &Cluster, what: &str, act: impl Fn() -> Result<()>) -> Result<()> {
    let started = "inspect -f {{.State.StartedAt}} writer";
    let before = cluster.ok(started)?;
    act()?;
    wait::until_true(
        &format!("writer to run again after {what}"),
        SETTLE_TIMEOUT,
        || {
            let runs = cluster.run("inspect -f {{.State.Running}} writer")?;
            Ok(runs.stdout.trim() == "true" && cluster.ok(started)? != before)
        },
    )
}

fn exclusive(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let policies = |shown: &str| {
        let found = restart_policies(lab, &cluster, "writer")?;
        ensure!(found == (shown.to_owned(), "no:0".to_owned()), "{found:?}");
        Ok(())
    };
    cluster.ok(
        "run -d --name writer --restart always -l com.flotilla.exclusive=true busybox sleep 600",
    )?;
    policies("always:0")?;
    let host = host_of(lab, &cluster, "writer")?;
    is_restarted_after(&cluster, "its end", || {
        host.docker(&["kill", "writer"]).map(drop)
    })?;
    is_restarted_after(&cluster, "a restart of its engine", || {
        host.kill_engine()?;
        host.start_engine()
    })?;
    cluster.wait_until_ready(3)?;
    cluster.ok("update --restart on-failure:3 writer")?;
    policies("on-failure:3")?;
    cluster.ok("stop -t 0 writer")?;
    let there = format!("-e constraint:node==~{}", host.name());
    cluster.ok(&format!(
        "run -d --name web --restart always {there} {HOSTNAME_SERVER}"
    ))?;
    cluster.assert_output("inspect -f {{.State.Running}} writer", "false")?;
    cluster.ok("start writer")?;
    // The only writer of a shared volume needs no label.
    cluster.ok("volume create --label com.flotilla.volume=shared all")?;
    let sharing =
        format!("--restart always --stop-signal KILL {there} -v all:/v busybox sleep 600");
    let engine_policy_becomes = |expected: &str| {
        let format = "{{.HostConfig.RestartPolicy.Name}}";
        wait::until_true("the engine's restart policy", SETTLE_TIMEOUT, || {
            Ok(host.docker(&["inspect", "-f", format, "only"])? == expected)
        })
    };
    cluster.ok(&format!("run -d --name only {sharing}"))?;
    engine_policy_becomes("no")?;
    cluster.ok(&format!("run -d --name second {sharing}"))?;
    engine_policy_becomes("always")?;
    cluster.ok("rm -f second")?;
    engine_policy_becomes("no")?;
    let plan = cluster
        .flotilla(&format!("plan --lose {}", host.name()))?
        .stdout;
    let waits = |line: &str| line.contains("only") && line.contains("confirm-lost");
    ensure!(plan.lines().any(waits), "{plan}");
    // The host is partitioned but still running.
    host.cut()?;
    runs_elsewhere(&cluster, "web", host)?;
    let why = format!(
        "it must not run twice, and node {} may still run it",
        host.name()
    );
    for line in [
        "ps -a --filter name=writer --format {{.Status}}",
        "inspect -f {{.State.Error}} writer",
        "inspect -f {{.State.Error}} only",
    ] {
        let output = cluster.ok(line)?;
        ensure!(output.contains(&why), "{line}: {output}");
    }
    let explained = cluster.flotilla("explain writer")?.ok()?;
    ensure!(explained.contains(&why), "{explained}");
    let warnings = cluster.run("info")?.stderr;
    ensure!(warnings.contains("writer"), "{warnings}");
    cluster.assert_error("rm -f writer", "must not run twice")?;
    let up = lab.hosts().iter().find(|one| one.name() != host.name());
    let up = up.context("another host")?.name();
    let refused = cluster
        .flotilla(&format!("node confirm-lost {up}"))?
        .error_text()?;
    ensure!(refused.contains("responds, so it is not lost"), "{refused}");
    host.power_off()?;
    let confirm = format!("node confirm-lost {}", host.name());
    cluster.flotilla(&confirm)?.ok()?;
    runs_elsewhere(&cluster, "writer", host)?;
    runs_elsewhere(&cluster, "only", host)?;
    cluster.ok("rm -f only")?;
    policies("on-failure:3")?;
    host.power_on()?;
    cluster.wait_until_ready(3)?;
    let left = host.ps(&["-a", "--format", "{{.Names}}"])?;
    ensure!(!left.contains("writer"), "{left}");
    // The old one is gone before the new one starts.
    let from = host_of(lab, &cluster, "writer")?;
    let drain = format!("node drain --wait {}", from.name());
    cluster.flotilla(&drain)?.ok()?;
    runs_elsewhere(&cluster, "writer", from)?;
    policies("on-failure:3")?;
    cluster
        .flotilla(&format!("node undrain {}", from.name()))?
        .ok()?;
    Ok(())
}
