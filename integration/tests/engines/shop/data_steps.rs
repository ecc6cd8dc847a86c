//! The steps in which the developer works on a second project, whose data must be neither stale nor lost. The shop keeps running.

use anyhow::{Context as _, Result, ensure};
use integration::{protection, wait};

use super::expected::Expected;
use super::steps::TOOLS;
use super::tour::Tour;

const COMPOSE: &str = "compose -f notes.yaml";

/// Writes the project's file, in the styles that people use: an anchor, a merge key and flow mappings.
fn write_project(tour: &Tour<'_>, services: &str, rest: &str) -> Result<()> {
    let idle = format!(
        "{{image: '{TOOLS}', command: sleep 3600, stop_signal: KILL, restart: always, network_mode: none}}"
    );
    let file = format!("name: notes\nx-idle: &idle {idle}\nservices: {{{services}}}\n{rest}\n");
    tour.checkout.write("notes.yaml", &file)
}

fn compose(tour: &Tour<'_>, line: &str) -> Result<String> {
    tour.docker(&format!("{COMPOSE} {line}"))
}

/// Runs a script in a service's container, and compares its output.
fn assert_output(tour: &Tour<'_>, service: &str, script: &str, expected: &str) -> Result<()> {
    let output = compose(tour, &format!("exec -T {service} sh -c '{script}'"))?;
    ensure!(output == expected, "{script}: {output}");
    Ok(())
}

fn node_of(tour: &Tour<'_>, container: &str) -> Result<String> {
    tour.docker(&format!("inspect -f {{{{.Node.Name}}}} {container}"))
}

/// Docker's cleanups, on the cluster and on a host, spare the `./data` of a project that has no containers.
pub(super) fn cleanups(tour: &mut Tour<'_>) -> Result<Expected> {
    std::fs::create_dir(tour.checkout.dir().join("data"))?;
    write_project(tour, "app: {<<: *idle, volumes: ['./data:/data']}", "")?;
    compose(tour, "run --rm -T app sh -c 'echo kept >/data/note'")?;
    compose(tour, "down -v")?;

    let volume = tour.docker("volume ls -qf name=flotilla-data")?;
    tour.docker("volume prune -af")?;
    let removal = tour.docker(&format!("volume rm -f {volume}"));
    let refusal = removal.err().context("the volume was removed")?.to_string();
    ensure!(refusal.contains("flotilla files rm"), "{refusal}");
    let mut hosts = tour.cluster.lab.hosts().iter();
    let host = hosts.find(|it| it.docker(&["volume", "inspect", &volume]).is_ok());
    let host = host.context("no host has the volume")?;
    let filter = format!("volume={volume}");
    wait::until_true(
        "a container that holds the data",
        protection::TIMEOUT,
        || Ok(!host.docker(&["ps", "-q", "--filter", &filter])?.is_empty()),
    )?;
    // The shop needs its finished migration for the next release.
    let others = "label!=com.docker.compose.project";
    host.docker(&["container", "prune", "-f", "--filter", others])?;
    host.docker(&["volume", "prune", "-af"])?;

    let note = compose(tour, "run --rm -T app cat /data/note")?;
    ensure!(note == "kept", "{note}");
    compose(tour, "down")?;
    tour.flotilla("files rm -p notes")?;
    Ok(Expected::default())
}

/// A backup service that starts first sees the live data. The developer's edits arrive, or the command fails.
pub(super) fn bound_files(tour: &mut Tour<'_>) -> Result<Expected> {
    const READ: &str = "cd /jobs; cat *";
    let write = |file: &str, text: &str| tour.checkout.write(&format!("jobs/{file}"), text);
    std::fs::create_dir(tour.checkout.dir().join("jobs"))?;
    for (file, text) in [("old", "old-"), ("state", "seed-"), ("task", "one")] {
        write(file, text)?;
    }
    let services = "app: {<<: *idle, volumes: ['./jobs:/jobs']}, backup: {<<: *idle, volumes: ['./jobs/state:/state:ro']}";
    write_project(tour, services, "")?;
    compose(tour, "up -d backup")?;
    compose(tour, "up -d")?;
    compose(tour, "exec -T app sh -c 'printf paid- >/jobs/state'")?;
    assert_output(tour, "backup", "cat /state", "paid-")?;

    write("task", "two")?;
    std::fs::remove_file(tour.checkout.dir().join("jobs/old"))?;
    compose(tour, "up -d")?;
    assert_output(tour, "app", READ, "paid-two")?;
    write("task", "three")?;
    compose(tour, "restart app")?;
    assert_output(tour, "app", READ, "paid-three")?;

    write("task", "four")?;
    write("state", "conflict-")?;
    let refusal = compose(tour, "up -d")
        .err()
        .context("a conflict was deployed")?;
    let refusal = refusal.to_string();
    let is_explained = refusal.contains("./jobs/state") && refusal.contains("local-edits");
    ensure!(is_explained, "{refusal}");
    assert_output(tour, "app", READ, "paid-three")?;
    compose(tour, "down")?;
    tour.flotilla("files rm -p notes")?;
    Ok(Expected::default())
}

/// A volume keeps its data when it gets the labels of the README, is removed by mistake, and moves. So does a container its own file.
pub(super) fn kept_data(tour: &mut Tour<'_>) -> Result<Expected> {
    const APP: &str = "app: {<<: *idle, volumes: ['data:/data']}";
    write_project(tour, APP, "volumes: {data: }")?;
    compose(tour, "up -d")?;
    compose(tour, "exec -T app sh -c 'echo kept >/data/note'")?;
    let labelled = "volumes: {data: {labels: {com.flotilla.replica: 5s}}}";
    write_project(tour, APP, labelled)?;
    compose(tour, "up -d --yes")?;
    assert_output(tour, "app", "cat /data/note", "kept")?;

    let node = node_of(tour, "notes-app-1")?;
    compose(tour, "down -v")?;
    tour.docker("volume prune -af")?;
    tour.docker(&format!("volume create {node}/notes_data"))?;
    write_project(tour, APP, "volumes: {data: }")?;
    compose(tour, "up -d")?;
    assert_output(tour, "app", "cat /data/note", "kept")?;

    compose(tour, "exec -T app sh -c 'echo own >/report'")?;
    let mut others = tour.cluster.lab.hosts().iter().map(|it| it.name());
    let other = others.find(|it| *it != node).context("one host")?;
    tour.flotilla(&format!("volume move notes_data {other}"))?;
    assert_output(tour, "app", "cat /data/note", "kept")?;
    tour.docker("container prune -f --filter label=com.docker.compose.project=notes")?;
    wait::until_true("the original's new name", protection::TIMEOUT, || {
        Ok(!tour
            .docker("ps -aqf name=notes-app-1.superseded")?
            .is_empty())
    })?;
    tour.docker("cp notes-app-1.superseded:/report report")?;
    let report = std::fs::read_to_string(tour.checkout.dir().join("report"))?;
    ensure!(report == "own\n", "{report}");
    tour.docker("rm notes-app-1.superseded")?;
    compose(tour, "down -v")?;
    Ok(Expected::default())
}

/// The only writer of a shared volume cannot be started by a host that returns, and the plan says that it would wait.
pub(super) fn only_writer(tour: &mut Tour<'_>) -> Result<Expected> {
    let shared = "volumes: {ledger: {labels: {com.flotilla.volume: shared}}}";
    write_project(
        tour,
        "app: {<<: *idle, volumes: ['ledger:/ledger']}",
        shared,
    )?;
    compose(tour, "up -d")?;
    let node = node_of(tour, "notes-app-1")?;
    let host = tour.cluster.lab.host_named(&node)?;
    wait::until_true("the engine's restart policy", protection::TIMEOUT, || {
        let format = "{{.HostConfig.RestartPolicy.Name}}";
        Ok(host.docker(&["inspect", "-f", format, "notes-app-1"])? == "no")
    })?;
    // The command fails, because work would be stranded.
    let plan = tour.flotilla(&format!("plan --lose {node}"));
    let plan = plan.unwrap_or_else(|error| error.to_string());
    let waits = |line: &str| line.contains("notes-app-1") && line.contains("confirm-lost");
    ensure!(plan.lines().any(waits), "{plan}");
    compose(tour, "down -v")?;
    Ok(Expected::default())
}

/// Two containers get different GPUs, and none gets a node of another platform. The hosts have no driver, so nothing starts.
pub(super) fn own_devices(tour: &mut Tour<'_>) -> Result<Expected> {
    let host = tour.cluster.lab.host(0);
    let update = format!("node update {}", host.name());
    tour.flotilla(&format!("{update} --label-add com.flotilla.resource.gpu=2"))?;
    let devices = |name: &str| {
        tour.docker(&format!("create --name {name} --gpus 1 {TOOLS}"))?;
        let format = "{{(index .HostConfig.DeviceRequests 0).DeviceIDs}}";
        host.docker(&["inspect", "-f", format, name])
    };
    let both = [devices("first")?, devices("second")?];
    ensure!(both == ["[0]", "[1]"], "{both:?}");
    ensure!(devices("third").is_err(), "a GPU is shared");
    let foreign = tour.docker(&format!(
        "create --pull never --platform linux/s390x {TOOLS}"
    ));
    ensure!(foreign.is_err(), "the platform was dropped");
    tour.docker("rm first second")?;
    tour.flotilla(&format!("{update} --label-rm com.flotilla.resource.gpu"))?;
    Ok(Expected::default())
}
