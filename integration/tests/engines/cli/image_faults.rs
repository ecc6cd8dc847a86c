//! Images while nodes are down or fail: a removal reaches all nodes or none, and running operations end.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use integration::cluster::Cluster;
use integration::counter::{Counter, Moment, WITHOUT_SAMPLING, Watcher};
use integration::harness::{Case, case};
use integration::lab::{Host, Lab};
use integration::registry::Registry;
use integration::{images, wait};

use crate::cli::{WAIT_TIMEOUT, contains, now};

/// Timeout for detecting a loss, and for any response meanwhile.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(12);
/// Timeout for reporting an interrupted build to the client.
const BUILD_ABORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time until an engine that responds again is ready.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("an_image_used_anywhere_is_removed_nowhere", in_use),
        case(
            "image_removal_on_a_down_node_is_deferred",
            removed_while_down,
        ),
        case(
            "forced_removal_does_not_report_kept_images_as_deleted",
            forced,
        ),
        case(
            "a_stale_tag_is_removed_when_its_node_returns",
            moved_while_down,
        ),
        case("an_image_of_a_dead_node_alone_can_be_removed", of_dead_node),
        case("an_image_used_anywhere_is_pruned_nowhere", pruned),
        case("operations_that_skip_a_lost_node_report_it", reported),
        case("registry_queries_use_a_node_that_reaches_it", registry),
        case("a_node_killed_during_a_pull_is_named", killed_in_pull),
        case("a_node_killed_during_a_load_is_named", killed_in_load),
        case("an_interrupted_removal_is_retried", killed_in_removal),
        case("a_node_killed_during_a_prune_is_named", killed_in_prune),
        case("a_node_killed_during_df_is_named", killed_in_df),
        case("a_node_killed_during_a_save_ends_it", killed_in_save),
        case(
            "a_node_killed_before_a_save_begins_is_replaced",
            saved_elsewhere,
        ),
        case("a_truncated_save_never_looks_complete", cut_short),
        case("a_node_killed_during_a_build_ends_it", killed_in_build),
        case(
            "a_node_lost_during_a_buildkit_build_ends_it",
            lost_in_buildkit,
        ),
    ]
}

/// Gives one node an image that no other has.
fn only_on(cluster: &Cluster, host: &Host, name: &str) -> Result<()> {
    images::create(host, name, 1 << 20)?;
    let id = host.docker(&["images", "-q", name])?;
    cluster.wait_for_output(&format!("images -q {name}"), &id, WAIT_TIMEOUT)
}

fn has(host: &Host, name: &str) -> Result<bool> {
    Ok(!host.docker(&["images", "-q", name])?.is_empty())
}

fn until_down(cluster: &Cluster, host: &Host) -> Result<()> {
    let marker = format!("WARNING: node {} is down", host.name());
    wait::until_true("the loss to be noticed", DETECTION_TIMEOUT, || {
        Ok(cluster.run("info")?.stderr.contains(&marker) || cluster.ok("info")?.contains(&marker))
    })
}

fn in_use(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("tag busybox some:1")?;
    only_on(&cluster, lab.host(0), "it:1")?;
    let node = lab.host(1).name();
    cluster.ok(&format!(
        "create --name=user -e constraint:node=={node} it:1 true"
    ))?;
    let id = cluster.ok("images -q --no-trunc it:1")?;
    let output = cluster.error_text("rmi it:1")?;
    contains(
        &output,
        "conflict: unable to remove repository reference \"it:1\" (must force) - container ",
    )?;
    contains(&output, &format!("on node {node}"))?;
    contains(
        &cluster.error_text(&format!("rmi {id}"))?,
        "(must be forced) - image is being used by stopped container",
    )?;
    for host in [lab.host(0), lab.host(1)] {
        ensure!(has(host, "it:1")?, "{} lost it", host.name());
    }
    // One of two names can be removed even if a container uses the image.
    cluster.assert_output("rmi some:1", "Untagged: some:1")?;
    cluster.ok("rm user")?;
    // A mounted image counts as used.
    cluster.ok(&format!(
        "create --name=user -e constraint:node=={node} --mount type=image,src=it:1,dst=/it busybox true"
    ))?;
    cluster.assert_error("rmi it:1", "is using its referenced image")?;
    cluster.assert_output("image prune -af", "Total reclaimed space: 0B")?;
    for host in [lab.host(0), lab.host(1)] {
        ensure!(has(host, "it:1")?, "{} lost it", host.name());
    }
    cluster.ok("rm user")?;
    contains(&cluster.ok("rmi it:1")?, "Untagged: it:1")?;
    for host in lab.hosts() {
        ensure!(!has(host, "it:1")?, "{} has it still", host.name());
    }
    Ok(())
}

/// A forced removal of a used image removes only its name.
fn forced(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run --name=made busybox touch /it")?;
    let id = cluster.ok("commit made it:1")?;
    for host in lab.hosts() {
        let node = host.name();
        cluster.ok(&format!(
            "create --name=on-{node} -e constraint:node=={node} it:1 sleep 600"
        ))?;
    }
    cluster.ok("rm made on-host1 on-host2")?;
    cluster.ok("start on-host3")?;
    cluster.assert_output("rmi -f it:1", "Untagged: it:1")?;
    cluster.assert_output("images -q --no-trunc --filter dangling=true", &id)?;
    cluster.ok("rm -f on-host3")?;
    contains(
        &cluster.ok(&format!("rmi {id}"))?,
        &format!("Deleted: {id}"),
    )?;
    cluster.assert_output("images -q --filter dangling=true", "")
}

fn moved_while_down(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    only_on(&cluster, lab.host(0), "old:1")?;
    cluster.ok("tag old:1 it:1")?;
    cluster.ok(&format!(
        "create --name=user -e constraint:node=={} it:1 true",
        host.name()
    ))?;
    let old = cluster.ok("images -q --no-trunc it:1")?;
    ensure!(has(host, "it:1")?, "it was not brought");
    host.cut()?;
    until_down(&cluster, host)?;
    cluster.ok("tag busybox it:1")?;
    host.heal()?;
    cluster.wait_until_ready(3)?;
    wait::until_true("the tag to go", RECOVERY_TIMEOUT, || {
        Ok(!has(host, "it:1")?)
    })?;
    // The image itself is kept.
    host.docker(&["image", "inspect", &old])?;
    cluster.assert_output("inspect -f {{.Image}} user", &old)?;
    cluster.ok("rm user")?;
    cluster.ok("rmi it:1 old:1")?;
    cluster.ok("image prune -f").map(drop)
}

fn removed_while_down(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    for name in ["some:1", "other:1", "again:1"] {
        cluster.ok(&format!("tag busybox {name}"))?;
    }
    host.cut()?;
    until_down(&cluster, host)?;
    cluster.assert_output("rmi some:1", "Untagged: some:1")?;
    cluster.ok("rmi again:1")?;
    cluster.ok("tag busybox again:1")?;
    let response = cluster.call("DELETE", "/images/other:1", b"")?;
    ensure!(
        (response.status, response.header("x-cluster-partial")) == (200, Some("host2=unreachable")),
        "{response:?}"
    );
    cluster.assert_error("image inspect some:1", "No such image: some:1")?;
    cluster.assert_error("rmi some:1", "No such image: some:1")?;
    host.heal()?;
    cluster.wait_until_ready(3)?;
    for name in ["some:1", "other:1"] {
        wait::until_true("the removal", RECOVERY_TIMEOUT, || Ok(!has(host, name)?))
            .with_context(|| name.to_owned())?;
        cluster.assert_output(&format!("images -q {name}"), "")?;
    }
    ensure!(has(host, "again:1")?, "what was wanted again is gone");
    cluster.ok("rmi again:1").map(drop)
}

fn of_dead_node(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    // A name in a registry that refuses connections at once.
    let used = "127.0.0.1:1/used:1";
    only_on(&cluster, host, "it:1")?;
    only_on(&cluster, host, used)?;
    cluster.ok(&format!(
        "create --name=user -e constraint:node=={} {used} true",
        host.name()
    ))?;
    host.kill_engine()?;
    until_down(&cluster, host)?;
    // If no ready node has the image, the client tries to pull it, though it may be in no registry.
    let error_text = cluster.error_text(&format!("run --rm {used} true"))?;
    contains(&error_text, "connection refused; the cluster's own image")?;
    contains(&error_text, "is on no other node: node host2 ")?;
    cluster.assert_output("rmi it:1", "Untagged: it:1")?;
    cluster.assert_error("image inspect it:1", "No such image: it:1")?;
    cluster.assert_error(&format!("rmi {used}"), "is using its referenced image")?;
    host.start_engine()?;
    host.wait_until_responsive()?;
    cluster.wait_until_ready(3)?;
    wait::until_true("the removal", RECOVERY_TIMEOUT, || Ok(!has(host, "it:1")?))?;
    cluster.ok("rm user")?;
    cluster.ok(&format!("rmi {used}")).map(drop)
}

fn pruned(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    only_on(&cluster, lab.host(0), "it:1")?;
    // Images of the same size would share a layer.
    images::create(lab.host(0), "unused:1", 2 << 20)?;
    wait::until_true("the image to be seen", WAIT_TIMEOUT, || {
        Ok(!cluster.ok("images -q unused:1")?.is_empty())
    })?;
    let node = lab.host(1).name();
    for (name, image) in [("user", "it:1"), ("keeper", "busybox")] {
        cluster.ok(&format!(
            "create --name={name} -e constraint:node=={node} {image} true"
        ))?;
    }
    cluster.assert_output(
        "image prune -af --filter label=nosuch",
        "Total reclaimed space: 0B",
    )?;
    let output = cluster.ok("image prune -af")?;
    contains(&output, "untagged: unused:1")?;
    ensure!(
        !output.contains("it:1") && !output.contains("reclaimed space: 0B"),
        "{output}"
    );
    for (host, name) in [(0, "it:1"), (1, "it:1"), (0, "busybox"), (2, "busybox")] {
        let host = lab.host(host);
        ensure!(has(host, name)?, "{} lost {name}", host.name());
    }
    ensure!(!has(lab.host(0), "unused:1")?);
    cluster.ok("rm user")?;
    contains(&cluster.ok("image prune -af")?, "untagged: it:1")?;
    ensure!(!has(lab.host(0), "it:1")? && !has(lab.host(1), "it:1")?);
    cluster.ok("rm keeper").map(drop)
}

fn reported(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let since = now();
    lab.host(1).cut()?;
    until_down(&cluster, lab.host(1))?;
    let mut started = Instant::now();
    for (method, path) in [
        ("POST", "/containers/prune"),
        ("POST", "/images/prune"),
        ("POST", "/build/prune"),
        ("POST", "/networks/prune"),
        ("POST", "/volumes/prune"),
        ("GET", "/system/df"),
        ("GET", "/system/df?type=image"),
        ("GET", "/images/json"),
    ] {
        let response = cluster.call(method, path, b"")?;
        ensure!(
            (response.status, response.header("x-cluster-partial"))
                == (200, Some("host2=unreachable")),
            "{path}: {response:?}"
        );
        ensure!(
            started.elapsed() < DETECTION_TIMEOUT,
            "{path} took {:?}",
            started.elapsed()
        );
        started = Instant::now();
    }
    let reported = cluster.ok(&format!(
        "events --since {since} --until {} --filter type=node --filter event=partial --format '{{{{.Actor.Attributes.name}}}} {{{{.Actor.Attributes.operation}}}}'",
        now()
    ))?;
    let expected = [
        "container prune",
        "image prune",
        "build prune",
        "network prune",
        "volume prune",
    ];
    let expected = expected
        .map(|operation| format!("host2 {operation}"))
        .join("\n");
    ensure!(reported == expected, "{reported:?}");
    contains(&cluster.ok("system df")?, "Images")
}

fn registry(lab: &Lab) -> Result<()> {
    let registry = Registry::start(lab)?;
    let cluster = Cluster::over(lab)?;
    let name = format!("{}/some/it:1", registry.address());
    cluster.ok(&format!("tag busybox {name}"))?;
    cluster.ok(&format!("push {name}"))?;
    let path = format!("/distribution/{name}/json");
    let (_, port) = registry.address().rsplit_once(':').context("no port")?;
    for target in ["DROP", "REJECT"] {
        let rule = |action: &str| -> Result<()> {
            let mut command = lab.host(0).command("iptables")?;
            command.args([action, "OUTPUT", "-p", "tcp", "--dport", port, "-j", target]);
            ensure!(command.status()?.success(), "no rule");
            Ok(())
        };
        rule("-I")?;
        let started = Instant::now();
        let response = cluster.call("GET", &path, b"")?;
        rule("-D")?;
        ensure!(response.status == 200, "{response:?}");
        ensure!(
            started.elapsed() < Duration::from_secs(8),
            "{:?}",
            started.elapsed()
        );
    }
    // No request reaches the public registry.
    let started = Instant::now();
    let response = cluster.call("GET", "/images/search?term=busybox", b"")?;
    ensure!(response.status >= 500, "{response:?}");
    ensure!(started.elapsed() < WAIT_TIMEOUT, "{:?}", started.elapsed());
    cluster.ok(&format!("rmi {name}")).map(drop)
}

/// Runs `work` and kills the node that first got this request, among those that may fail. If it has responded already,
/// the response is lost. Returns the result and the index of the node.
fn killed_during<T: Send>(
    lab: &Lab,
    may_die: &[usize],
    request: &'static str,
    work: impl FnOnce(&Cluster) -> Result<T> + Send,
) -> Result<(Cluster, T, usize)> {
    killed_at(lab, Moment::Responded, may_die, request, work)
}

/// Like [`killed_during`], but at this moment of the request. One `*` in the request matches anything.
pub(crate) fn killed_at<T: Send>(
    lab: &Lab,
    at: Moment,
    may_die: &[usize],
    request: &'static str,
    work: impl FnOnce(&Cluster) -> Result<T> + Send,
) -> Result<(Cluster, T, usize)> {
    let (reported, stopped) = mpsc::channel();
    let (go_on, wait) = mpsc::channel::<()>();
    let once = Arc::new(Mutex::new(Some((reported, wait))));
    let counters = lab
        .hosts()
        .iter()
        .enumerate()
        .map(|(index, host)| {
            let once = Arc::clone(&once);
            let may_die = may_die.contains(&index);
            let watcher: Watcher = Arc::new(move |moment, sent: &str| {
                if may_die && moment == at && is_about(sent, request) {
                    let taken = once.lock().expect("no panic").take();
                    if let Some((reported, wait)) = taken {
                        // The test may have finished already.
                        let _ = reported.send(index);
                        let _ = wait.recv_timeout(WAIT_TIMEOUT);
                        return false;
                    }
                }
                true
            });
            Counter::watched(&host.tcp(), watcher)
        })
        .collect::<Result<Vec<_>>>()?;
    let engines: Vec<_> = counters.iter().map(Counter::endpoint).collect();
    let cluster = Cluster::of(&engines, &[])?;
    cluster.wait_until_measured()?;
    let (outcome, dead) = std::thread::scope(|scope| {
        let working = scope.spawn(|| work(&cluster));
        let dead = stopped.recv_timeout(WAIT_TIMEOUT);
        let dead = dead.with_context(|| format!("nobody was asked {request}"))?;
        lab.host(dead).kill_engine()?;
        let _ = go_on.send(());
        anyhow::Ok((working.join().expect("no panic")?, dead))
    })?;
    Ok((cluster, outcome, dead))
}

fn is_about(sent: &str, request: &str) -> bool {
    match request.split_once('*') {
        Some((before, after)) => sent.starts_with(before) && sent.ends_with(after),
        None => sent.starts_with(request),
    }
}

pub(crate) fn is_back(lab: &Lab, cluster: &Cluster, dead: usize) -> Result<()> {
    lab.host(dead).recover()?;
    cluster.wait_until_ready(3)
}

fn killed_in_pull(lab: &Lab) -> Result<()> {
    let registry = Registry::start(lab)?;
    let name = format!("{}/some/it:1", registry.address());
    images::create(lab.host(0), &name, 20 << 20)?;
    lab.host(0).docker(&["push", &name])?;
    lab.host(0).docker(&["rmi", &name])?;
    let line = format!("pull {name}");
    let (cluster, output, _) = killed_during(lab, &[1], "POST /images/create", |cluster| {
        cluster.run(&line)
    })?;
    ensure!(output.took < WAIT_TIMEOUT && output.code != 0, "{output:?}");
    contains(&format!("{}{}", output.stdout, output.stderr), "host2")?;
    ensure!(has(lab.host(0), &name)? && has(lab.host(2), &name)?);
    cluster.ok(&format!("create --name=it {name} true"))?;
    is_back(lab, &cluster, 1)?;
    cluster.ok("rm it")?;
    cluster.ok(&format!("rmi {name}")).map(drop)
}

fn killed_in_load(lab: &Lab) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("it.tar").display().to_string();
    images::create(lab.host(0), "it:1", 20 << 20)?;
    lab.host(0).docker(&["save", "-o", &file, "it:1"])?;
    lab.host(0).docker(&["rmi", "it:1"])?;
    let line = format!("load -i {file}");
    let (cluster, output, _) =
        killed_during(lab, &[1], "POST /images/load", |cluster| cluster.run(&line))?;
    ensure!(output.took < WAIT_TIMEOUT && output.code != 0, "{output:?}");
    contains(&format!("{}{}", output.stdout, output.stderr), "host2")?;
    ensure!(has(lab.host(0), "it:1")? && has(lab.host(2), "it:1")?);
    is_back(lab, &cluster, 1)?;
    cluster.ok("rmi it:1").map(drop)
}

fn killed_in_removal(lab: &Lab) -> Result<()> {
    lab.each(|host| host.docker(&["tag", "busybox", "some:1"]).map(drop))?;
    let (cluster, output, _) = killed_during(lab, &[1], "DELETE /images/some", |cluster| {
        cluster.run("rmi some:1")
    })?;
    ensure!(output.took < WAIT_TIMEOUT, "{output:?}");
    ensure!(output.ok()? == "Untagged: some:1");
    cluster.wait_for_output("images -q some:1", "", DETECTION_TIMEOUT)?;
    is_back(lab, &cluster, 1)?;
    wait::until_true("the removal", RECOVERY_TIMEOUT, || {
        Ok(!has(lab.host(1), "some:1")?)
    })?;
    cluster.assert_output("images -q some:1", "")
}

/// Checks that the response came in time and names the failed node.
fn is_partial(response: &integration::wire::RawResponse, started: Instant) -> Result<()> {
    ensure!(
        (response.status, response.header("x-cluster-partial")) == (200, Some("host2=unreachable")),
        "{response:?}"
    );
    ensure!(started.elapsed() < WAIT_TIMEOUT, "{:?}", started.elapsed());
    Ok(())
}

fn killed_in_prune(lab: &Lab) -> Result<()> {
    let started = Instant::now();
    let (cluster, response, _) = killed_during(lab, &[1], "POST /images/prune", |cluster| {
        cluster.call("POST", "/images/prune", b"")
    })?;
    is_partial(&response, started)?;
    is_back(lab, &cluster, 1)
}

fn killed_in_df(lab: &Lab) -> Result<()> {
    let started = Instant::now();
    let (cluster, response, _) = killed_during(lab, &[1], "GET /system/df", |cluster| {
        cluster.call("GET", "/system/df", b"")
    })?;
    is_partial(&response, started)?;
    is_back(lab, &cluster, 1)
}

fn killed_in_save(lab: &Lab) -> Result<()> {
    images::create(lab.host(1), "it:1", 20 << 20)?;
    let dir = tempfile::tempdir()?;
    let line = format!("save -o {} it:1", dir.path().join("it.tar").display());
    let (cluster, output, _) =
        killed_during(lab, &[1], "GET /images/get", |cluster| cluster.run(&line))?;
    ensure!(output.took < WAIT_TIMEOUT && output.code != 0, "{output:?}");
    contains(&output.stderr, "host2")?;
    is_back(lab, &cluster, 1)?;
    cluster.ok(&line)?;
    cluster.ok("rmi it:1").map(drop)
}

/// Gives two nodes the same image.
fn on_two(lab: &Lab, name: &str) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("it.tar").display().to_string();
    images::create(lab.host(0), name, 20 << 20)?;
    lab.host(0).docker(&["save", "-o", &file, name])?;
    lab.host(1).docker(&["load", "-i", &file]).map(drop)
}

fn saved_elsewhere(lab: &Lab) -> Result<()> {
    on_two(lab, "it:1")?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("it.tar").display().to_string();
    let line = format!("save -o {file} it:1");
    let (cluster, output, dead) = killed_during(lab, &[0, 1], "GET /images/get", |cluster| {
        cluster.run(&line)
    })?;
    ensure!(output.took < WAIT_TIMEOUT, "{output:?}");
    output.ok()?;
    lab.host(2).docker(&["load", "-i", &file])?;
    ensure!(has(lab.host(2), "it:1")?, "it was no whole image");
    lab.host(2).docker(&["rmi", "it:1"])?;
    is_back(lab, &cluster, dead)?;
    drop(cluster);
    // Older clients put the name into the path.
    let (cluster, response, dead) = killed_during(lab, &[0, 1], "GET /images/it", |cluster| {
        cluster.call("GET", "/images/it:1/get", b"")
    })?;
    ensure!(
        response.status == 200 && response.body.len() > 20 << 20,
        "{} with {} bytes",
        response.status,
        response.body.len()
    );
    is_back(lab, &cluster, dead)?;
    cluster.ok("rmi it:1").map(drop)
}

fn cut_short(lab: &Lab) -> Result<()> {
    on_two(lab, "it:1")?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("it.tar");
    let line = format!("save -o {} it:1", file.display());
    let (cluster, output, dead) = killed_at(
        lab,
        Moment::Returned,
        &[0, 1],
        "GET /images/get",
        |cluster| cluster.run(&line),
    )?;
    // The client keeps the incomplete file, as with a single engine.
    ensure!(output.took < WAIT_TIMEOUT && output.code != 0, "{output:?}");
    contains(&output.stderr, "unexpected EOF")?;
    // The next request uses the other node.
    cluster.ok(&line)?;
    is_back(lab, &cluster, dead)?;
    cluster.ok("rmi it:1").map(drop)
}

fn killed_in_build(lab: &Lab) -> Result<()> {
    let dir = tempfile::tempdir()?;
    std::fs::write(dir.path().join("Dockerfile"), "FROM busybox\nRUN sleep 1\n")?;
    let build = |cluster: &Cluster| {
        let mut command = cluster.docker().command()?;
        command
            .env("DOCKER_BUILDKIT", "0")
            .args(["build", "-t", "it:1"])
            .arg(dir.path());
        cluster.docker().finish(&mut command, b"")
    };
    let (cluster, output, dead) = killed_during(lab, &[0, 1, 2], "POST /build", build)?;
    ensure!(output.took < WAIT_TIMEOUT && output.code != 0, "{output:?}");
    contains(&output.stderr, lab.host(dead).name())?;
    // Another node now builds for this client.
    build(&cluster)?.ok()?;
    cluster.ok("run --rm it:1 true")?;
    is_back(lab, &cluster, dead)?;
    cluster.ok("rmi it:1").map(drop)
}

/// BuildKit uses hijacked connections, whose content the manager does not read.
fn lost_in_buildkit(lab: &Lab) -> Result<()> {
    lost_building(lab, Host::kill_engine).context("killed")?;
    lost_building(lab, Host::hang).context("hung")?;
    lost_building(lab, Host::power_off).context("without power")
}

fn lost_building(lab: &Lab, lose: fn(&Host) -> Result<()>) -> Result<()> {
    let hosts = lab.hosts();
    let counters = hosts.iter().map(|host| Counter::before(&host.tcp()));
    let counters: Vec<_> = counters.collect::<Result<_>>()?;
    let engines: Vec<_> = counters.iter().map(Counter::endpoint).collect();
    let mut cluster = Cluster::of(&engines, WITHOUT_SAMPLING)?;
    let dir = tempfile::tempdir()?;
    let dockerfile = dir.path().join("Dockerfile");
    std::fs::write(&dockerfile, "FROM busybox\nRUN echo begun-it; sleep 600\n")?;
    let build = |output: &Path| -> Result<Command> {
        let output = std::fs::File::create(output)?;
        let mut command = cluster.docker().command()?;
        command
            .env("DOCKER_BUILDKIT", "1")
            .args(["build", "--progress=plain", "-t", "it:1"])
            .arg(dir.path())
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        Ok(command)
    };
    let builder = || {
        let mut sent = counters.iter().map(Counter::take);
        let is_of_buildkit = |request: &String| request == "POST /grpc";
        sent.position(|requests| requests.iter().any(is_of_buildkit))
    };
    let outside = tempfile::tempdir()?;
    let file = outside.path().join("said");
    let output = || std::fs::read_to_string(&file).unwrap_or_default();
    let mut building = build(&file)?.spawn()?;
    let outcome = (|| {
        wait::until_true("the build to be in its middle", WAIT_TIMEOUT, || {
            // Do not match the line that prints the command.
            Ok(output().lines().any(|line| line.ends_with(" begun-it")))
        })?;
        let dead = builder().context("nobody builds")?;
        lose(lab.host(dead))?;
        let status = wait::until("the client to end", BUILD_ABORT_TIMEOUT, || {
            Ok(building.try_wait()?)
        })?;
        ensure!(!status.success(), "it was told that all is well");
        Ok(dead)
    })();
    // Normally the process has already exited.
    drop(building.kill());
    drop(building.wait());
    let dead = outcome.with_context(output)?;
    contains(&output(), "ERROR")?;
    // Another node now builds for this client.
    std::fs::write(&dockerfile, "FROM busybox\nRUN echo done\n")?;
    let status = build(&file)?.status()?;
    ensure!(status.success(), "{}", output());
    ensure!(builder().is_some_and(|next| next != dead), "the same node");
    cluster.ok("run --rm it:1 true")?;
    is_back(lab, &cluster, dead)?;
    // A client that is the first to hit the failure must also fail over to the next node. After an unexplained
    // connection error it would assume that the engine lacks BuildKit.
    lose(lab.host(dead))?;
    cluster.ok("builder prune -f")?;
    is_back(lab, &cluster, dead)?;
    cluster.ok("rmi it:1")?;
    // No remains of the build may delay the stop.
    let started = Instant::now();
    cluster.manager.stop()?;
    ensure!(
        started.elapsed() < DETECTION_TIMEOUT,
        "{:?}",
        started.elapsed()
    );
    Ok(())
}
