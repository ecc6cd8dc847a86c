//! One catalogue of images: every node can run an image that any node has, and a tag refers to the same image
//! everywhere.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};

use anyhow::{Context, Result, bail, ensure};
use integration::cluster::Cluster;
use integration::counter::{Counter, Moment, Watcher};
use integration::fake_engine::{Fleet, Spec as Fake, Transport, WITHOUT_DISK_CHECKS};
use integration::harness::{Case, case};
use integration::images;
use integration::lab::{Host, Lab};
use integration::registry::{self, Registry};

use crate::cli::{WAIT_TIMEOUT, contains};

/// Timeout for the transfer of a small image, on a busy machine.
const TRANSFER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("a_built_image_runs_on_every_node", built_runs),
        case("a_buildkit_rebuild_replaces_the_image", rebuilt),
        case(
            "compose_builds_for_all_nodes_and_recreates_nothing",
            compose,
        ),
        case("an_unlisted_image_runs_by_id", unlisted),
        case("a_committed_image_runs_on_every_node", committed),
        case(
            "images_created_in_the_same_second_are_ordered",
            in_one_second,
        ),
        case("the_previous_image_of_a_tag_is_dangling", moved),
        case("builds_never_use_a_stale_tag", based),
        case("a_drifted_tag_is_corrected", drifted),
        case("concurrent_creates_transfer_an_image_once", once),
        case("an_interrupted_transfer_uses_another_source", broken_source),
        case("a_failed_transfer_reports_its_cause", not_brought),
        case("a_source_that_is_killed_is_replaced", killed_source),
        case(
            "a_manager_killed_during_a_transfer_leaks_nothing",
            manager_killed,
        ),
        case("registry_images_are_pulled_by_digest", pulled_by_digest),
        case("a_private_image_comes_from_a_node_at_once", private),
        case("a_pull_gives_all_nodes_the_same_image", pulled_the_same),
        case("many_nodes_pull_a_few_at_a_time", limited_pulls),
        case("an_image_of_few_nodes_runs_on_all", pulled_to_one),
        case(
            "images_of_different_nodes_are_saved_together",
            saved_together,
        ),
        case("an_image_in_use_is_not_pruned", pruned),
    ]
}

/// Returns a directory with a Dockerfile whose image prints `word`.
fn context(word: &str) -> Result<tempfile::TempDir> {
    let dir = tempfile::tempdir()?;
    let file = format!("FROM busybox\nRUN echo {word} >/word\nCMD [\"cat\", \"/word\"]\n");
    std::fs::write(dir.path().join("Dockerfile"), file)?;
    Ok(dir)
}

fn build(cluster: &Cluster, kit: bool, tag: &str, dir: &Path) -> Result<()> {
    let mut command = cluster.docker().command()?;
    command
        .env("DOCKER_BUILDKIT", if kit { "1" } else { "0" })
        .args(["build", "-t", tag])
        .arg(dir);
    cluster.docker().finish(&mut command, b"")?.ok().map(drop)
}

/// Runs the image on this node.
fn run_on(cluster: &Cluster, host: &Host, image: &str) -> Result<String> {
    cluster.ok(&format!(
        "run --rm -e constraint:node=={} {image}",
        host.name()
    ))
}

fn assert_output_on_all(cluster: &Cluster, lab: &Lab, image: &str, expected: &str) -> Result<()> {
    for host in lab.hosts() {
        let output = run_on(cluster, host, image)?;
        ensure!(output == expected, "on {} it says {output:?}", host.name());
    }
    Ok(())
}

/// Returns the ID of an image on the host's own engine; empty if it has none.
fn id_on(host: &Host, name: &str) -> Result<String> {
    host.docker(&["images", "-q", "--no-trunc", name])
}

fn built_runs(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for (kit, word) in [(false, "classic"), (true, "kit")] {
        let name = format!("{word}:1");
        build(&cluster, kit, &name, context(word)?.path())?;
        let id = cluster.ok(&format!("image inspect -f {{{{.Id}}}} {name}"))?;
        // An image that is only mounted is also transferred to the container's node.
        let mounting = format!("--mount type=image,src={name},dst=/it busybox cat /it/word");
        assert_output_on_all(&cluster, lab, &mounting, word)?;
        assert_output_on_all(&cluster, lab, &name, word)?;
        cluster.assert_output(&format!("images -q --no-trunc {word}"), &id)?;
        for host in lab.hosts() {
            ensure!(id_on(host, &name)? == id, "{} has another", host.name());
        }
        let removed = cluster.ok(&format!("rmi {name}"))?;
        let untagged = removed.matches(&format!("Untagged: {name}")).count();
        ensure!(untagged == 1, "{removed}");
        for host in lab.hosts() {
            ensure!(id_on(host, &name)?.is_empty(), "{} has it", host.name());
        }
    }
    cluster.ok("builder prune -af").map(drop)
}

/// Every node has the old image under this tag. The latest build wins.
fn rebuilt(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    build(&cluster, true, "it:1", context("first")?.path())?;
    assert_output_on_all(&cluster, lab, "it:1", "first")?;
    for host in lab.hosts() {
        let node = host.name();
        cluster.ok(&format!(
            "create --name=old-{node} -e constraint:node=={node} it:1"
        ))?;
    }
    let old = cluster.ok("image inspect -f {{.Id}} it:1")?;
    let shown = "ps -a --no-trunc --filter name=old --format {{.Image}}";
    cluster.assert_output(shown, &["it:1"; 3].join("\n"))?;
    let mut former = old.clone();
    for (round, kit) in [(2, true), (3, true), (4, false), (5, true)] {
        let word = format!("turn{round}");
        build(&cluster, kit, "it:1", context(&word)?.path())?;
        // A client that cleans up at once, as `compose watch` does, must not see the new image as dangling.
        let dangling = "images -q --no-trunc --filter dangling=true";
        let dangling = cluster.ok(dangling)?;
        let built = cluster.ok("images -q --no-trunc it:1")?;
        let is_there = built != former && !dangling.contains(&built);
        ensure!(is_there, "{built} is new, {dangling:?} dangling");
        former = built;
        // The new image is used on every node at once.
        assert_output_on_all(&cluster, lab, "it:1", &word)?;
        // Containers of the old image show its ID, whatever the tag on their node refers to.
        cluster.assert_output(shown, &[old.as_str(); 3].join("\n"))?;
        cluster.assert_output("ps -aq --filter ancestor=it:1", "")?;
    }
    cluster.ok("create --name=new it:1")?;
    let of_it = "ps -a --filter ancestor=it:1 --format {{.Names}}:{{.Image}}";
    cluster.assert_output(of_it, "new:it:1")?;
    cluster.ok("rm new old-host1 old-host2 old-host3")?;
    cluster.ok("rmi it:1")?;
    cluster.ok("image prune -f")?;
    cluster.ok("builder prune -af").map(drop)
}

/// The classic builder keeps build steps as images that no list shows.
fn unlisted(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    build(&cluster, false, "it:1", context("step")?.path())?;
    let history = cluster.ok("history -q --no-trunc it:1")?;
    let id = history.lines().nth(1).context("it has one step")?;
    let listed = cluster.ok("images -q --no-trunc")?;
    ensure!(!listed.contains(id), "{id} is in {listed}");
    for reference in [id, &id["sha256:".len()..][..12]] {
        let output = cluster.ok(&format!("run --rm --pull never {reference} cat /word"))?;
        ensure!(output == "step", "{output:?}");
        cluster.assert_output(&format!("image inspect -f {{{{.Id}}}} {reference}"), id)?;
    }
    let nobody = "f".repeat(12);
    cluster.assert_error(&format!("create --pull never {nobody}"), "No such image")?;
    cluster.ok("rmi it:1")?;
    cluster.ok("image prune -f")?;
    cluster.ok("builder prune -af").map(drop)
}

fn committed(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run --name=one busybox sh -c 'echo committed >/word'")?;
    let id = cluster.ok("commit one it:1")?;
    let output = "sh -c 'cat /word'";
    for host in lab.hosts() {
        ensure!(run_on(&cluster, host, &format!("it:1 {output}"))? == "committed");
        // The ID works too, although it is not a name.
        ensure!(run_on(&cluster, host, &format!("{id} {output}"))? == "committed");
    }
    cluster.ok("rmi it:1").map(drop)
}

/// Commits a container of this node. Its file contains the node's name.
fn commit_on(cluster: &Cluster, host: &Host, name: &str) -> Result<String> {
    let node = host.name();
    cluster.ok(&format!(
        "run --name=on-{node} -e constraint:node=={node} busybox sh -c 'echo {node} >/word'"
    ))?;
    let id = cluster.ok(&format!("commit on-{node} {name}"))?;
    cluster.ok(&format!("rm on-{node}"))?;
    Ok(id)
}

fn in_one_second(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run --name=it busybox true")?;
    for number in 1..=4 {
        let response = cluster.call(
            "POST",
            &format!("/commit?container=it&repo=quick&tag={number}"),
            b"",
        )?;
        ensure!(response.status == 201, "{response:?}");
    }
    let tags = |filter: &str| -> Result<Vec<String>> {
        let line = format!("images --format {{{{.Tag}}}} --filter {filter} quick");
        let mut tags: Vec<_> = cluster.ok(&line)?.lines().map(str::to_owned).collect();
        tags.sort();
        Ok(tags)
    };
    ensure!(tags("since=quick:1")? == ["2", "3", "4"]);
    ensure!(tags("since=quick:3")? == ["4"]);
    ensure!(tags("before=quick:3")? == ["1", "2"]);
    ensure!(tags("before=quick:1")?.is_empty());
    cluster.ok("rm it")?;
    cluster.ok("rmi quick:1 quick:2 quick:3 quick:4").map(drop)
}

fn moved(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let mut ids = Vec::new();
    for host in lab.hosts() {
        ids.push(commit_on(&cluster, host, "it:1")?);
    }
    let [first, second, third] = ids.as_slice() else {
        bail!("not three hosts: {ids:?}");
    };
    let dangling = "images -q --no-trunc --filter dangling=true";
    let reported = cluster.ok(dangling)?;
    ensure!(
        reported.contains(first) && reported.contains(second) && reported.lines().count() == 2,
        "{reported}"
    );
    for (host, id) in lab.hosts().iter().zip(&ids) {
        let expected = if id == third { &**id } else { "" };
        ensure!(id_on(host, "it:1")? == expected, "on {}", host.name());
        ensure!(&host.docker(&["image", "inspect", "-f", "{{.Id}}", id])? == id);
        let all = host.images(&["-a"])?;
        ensure!(all.len() == 2, "on {}: {all:?}", host.name());
    }
    let removed = cluster.ok(&format!("rmi {first}"))?;
    contains(&removed, &format!("Deleted: {first}"))?;
    ensure!(!removed.contains("it:1"), "{removed}");
    let pruned = cluster.ok("image prune -f")?;
    contains(&pruned, &format!("deleted: {second}"))?;
    ensure!(!pruned.contains("it:1"), "{pruned}");
    cluster.assert_output(dangling, "")?;
    for host in lab.hosts() {
        let output = run_on(&cluster, host, "it:1 cat /word")?;
        ensure!(
            output == lab.host(2).name(),
            "on {} {output:?}",
            host.name()
        );
    }
    cluster.ok("rmi it:1").map(drop)
}

fn based(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    build(&cluster, false, "it:1", context("first")?.path())?;
    let builder = cluster
        .inspect("it:1")?
        .get("Nodes")
        .and_then(|nodes| nodes[0].as_str().map(str::to_owned))
        .context("the image is nowhere")?;
    let other = lab.hosts().iter().find(|host| host.name() != builder);
    let other = other.context("there is one host")?;
    commit_on(&cluster, other, "it:1")?;
    let dir = tempfile::tempdir()?;
    std::fs::write(
        dir.path().join("Dockerfile"),
        "FROM it:1\nCMD [\"cat\", \"/word\"]\n",
    )?;
    for kit in [false, true] {
        let built = build(&cluster, kit, "on-top:1", dir.path());
        ensure!(built.is_err(), "it was built on what the tag meant before");
    }
    // Creating a container there transfers the image.
    cluster.ok(&format!(
        "create --name=bring -e constraint:node=={builder} it:1"
    ))?;
    for kit in [false, true] {
        build(&cluster, kit, "on-top:1", dir.path())?;
        cluster.assert_output("run --rm on-top:1", other.name())?;
    }
    cluster.ok("rm bring")?;
    cluster.ok("rmi on-top:1 it:1")?;
    cluster.ok("image prune -f")?;
    cluster.ok("builder prune -af").map(drop)
}

fn drifted(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    build(&cluster, false, "it:1", context("right")?.path())?;
    build(&cluster, false, "other:1", context("wrong")?.path())?;
    assert_output_on_all(&cluster, lab, "other:1", "wrong")?;
    let right = cluster.ok("image inspect -f {{.Id}} it:1")?;
    // Two of three nodes tag another image, not through the cluster.
    let away = cluster
        .inspect("it:1")?
        .get("Nodes")
        .and_then(|nodes| nodes[0].as_str().map(str::to_owned));
    let home = away.context("the image is nowhere")?;
    for host in lab.hosts().iter().filter(|host| host.name() != home) {
        host.docker(&["tag", "other:1", "it:1"])?;
    }
    for host in lab.hosts() {
        cluster.wait_for_output(
            &format!("images -q --no-trunc --filter node={} other", host.name()),
            &id_on(host, "other:1")?,
            WAIT_TIMEOUT,
        )?;
    }
    cluster.assert_output("image inspect -f {{.Id}} it:1", &right)?;
    cluster.assert_output("images -q --no-trunc it:1", &right)?;
    assert_output_on_all(&cluster, lab, "it:1", "right")?;
    for host in lab.hosts() {
        ensure!(id_on(host, "it:1")? == right, "{} has another", host.name());
    }
    // A client that moves a tag changes it on every node.
    cluster.ok("tag other:1 it:1")?;
    assert_output_on_all(&cluster, lab, "it:1", "wrong")?;
    cluster.ok("rmi it:1 other:1")?;
    // Two hosts built different images under one name. Removing that name must remove neither.
    for (host, bytes) in lab.hosts().iter().zip([1 << 10, 2 << 10]) {
        images::create(host, "own:1", bytes)?;
        let seen = format!("images -q --filter node={} own", host.name());
        cluster.wait_for_output(&seen, &host.docker(&["images", "-q", "own"])?, WAIT_TIMEOUT)?;
    }
    cluster.assert_error("rmi -f own:1", "use host1/own:1, host2/own:1 or an ID")?;
    let kept = id_on(lab.host(1), "own:1")?;
    cluster.ok("rmi host1/own:1")?;
    ensure!(id_on(lab.host(0), "own:1")?.is_empty() && !kept.is_empty());
    cluster.ok("rmi own:1")?;
    cluster.ok("image prune -f").map(drop)
}

/// Returns a cluster with a recording proxy in front of each engine.
fn watched(lab: &Lab, watcher: &Watcher) -> Result<(Cluster, Vec<Counter>)> {
    let counters = lab
        .hosts()
        .iter()
        .map(|host| Counter::watched(&host.tcp(), Arc::clone(watcher)))
        .collect::<Result<Vec<_>>>()?;
    let engines: Vec<_> = counters.iter().map(Counter::endpoint).collect();
    let cluster = Cluster::of(&engines, &[])?;
    cluster.wait_until_measured()?;
    Ok((cluster, counters))
}

fn once(lab: &Lab) -> Result<()> {
    let all: Watcher = Arc::new(|_, _| true);
    let (cluster, counters) = watched(lab, &all)?;
    images::create(lab.host(0), "large:1", 20 << 20)?;
    cluster.wait_for_output(
        "images -q large",
        &cluster_id(lab, "large:1")?,
        WAIT_TIMEOUT,
    )?;
    counters.iter().for_each(|counter| drop(counter.take()));
    let line = format!(
        "create -e constraint:node=={} large:1 sleep 1",
        lab.host(1).name()
    );
    std::thread::scope(|scope| {
        let creates: Vec<_> = (0..8).map(|_| scope.spawn(|| cluster.ok(&line))).collect();
        creates
            .into_iter()
            .try_for_each(|create| create.join().expect("no panic").map(drop))
    })?;
    let sent = counters[1].take();
    let loads = sent.iter().filter(|sent| *sent == "POST /images/load");
    ensure!(loads.count() == 1, "{sent:?}");
    let saved = counters[0].take();
    let saves = saved.iter().filter(|sent| sent.ends_with("/get"));
    ensure!(saves.count() == 1, "{saved:?}");
    let created = sent
        .iter()
        .filter(|sent| *sent == "POST /containers/create");
    ensure!(created.count() == 8, "{sent:?}");
    // If the node has the image, creating a container needs no request about images.
    cluster.ok(&line)?;
    let sent = counters[1].take();
    let of_images = sent.iter().filter(|sent| sent.contains("/images/"));
    ensure!(of_images.count() == 0, "{sent:?}");
    cluster.ok("rmi -f large:1").map(drop)
}

fn cluster_id(lab: &Lab, name: &str) -> Result<String> {
    lab.host(0).docker(&["images", "-q", name])
}

/// The first of two sources is cut off while it sends. The transfer continues from the second one.
fn broken_source(lab: &Lab) -> Result<()> {
    let cut = Arc::new(AtomicBool::new(true));
    let armed = Arc::clone(&cut);
    let watcher: Watcher = Arc::new(move |moment, sent: &str| {
        let is_save = sent.starts_with("GET /images/") && sent.ends_with("/get");
        !(is_save && moment == Moment::Responded && armed.swap(false, Ordering::AcqRel))
    });
    let (cluster, counters) = watched(lab, &watcher)?;
    images::create(lab.host(0), "large:1", 20 << 20)?;
    let id = cluster_id(lab, "large:1")?;
    cluster.wait_for_output("images -q large", &id, WAIT_TIMEOUT)?;
    // Copies the image to a second node.
    cut.store(false, Ordering::Release);
    cluster.ok(&format!(
        "create --name=first -e constraint:node=={} large:1 true",
        lab.host(1).name()
    ))?;
    counters.iter().for_each(|counter| drop(counter.take()));
    cut.store(true, Ordering::Release);
    cluster.ok(&format!(
        "create --name=second -e constraint:node=={} large:1 true",
        lab.host(2).name()
    ))?;
    ensure!(!cut.load(Ordering::Acquire), "nothing was cut");
    let saves: usize = counters
        .iter()
        .map(|counter| {
            let sent = counter.take();
            sent.iter().filter(|sent| sent.ends_with("/get")).count()
        })
        .sum();
    ensure!(saves == 2, "{saves} sources were asked");
    cluster.ok("rm first second")?;
    cluster.ok("rmi large:1").map(drop)
}

fn not_brought(lab: &Lab) -> Result<()> {
    let watcher: Watcher =
        Arc::new(|moment, sent: &str| !(sent.ends_with("/get") && moment == Moment::Responded));
    let (cluster, _counters) = watched(lab, &watcher)?;
    images::create(lab.host(0), "large:1", 1 << 20)?;
    let id = cluster_id(lab, "large:1")?;
    cluster.wait_for_output("images -q large", &id, WAIT_TIMEOUT)?;
    let node = lab.host(1).name();
    let error_text = cluster.run(&format!(
        "create --name=it -e constraint:node=={node} large:1 true"
    ))?;
    contains(
        &error_text.stderr,
        &format!(
            "image large:1 could not be transferred to node {node}: from {}: ",
            lab.host(0).name()
        ),
    )?;
    // The failed create leaves nothing: its name is free, and the container can be created on the image's node.
    cluster.ok("create --name=it large:1 true")?;
    ensure!(cluster.node_of("it")? == lab.host(0).name());
    cluster.ok("rm it")?;
    cluster.ok("rmi large:1").map(drop)
}

fn large_on(cluster: &Cluster, lab: &Lab, index: usize, name: &str) -> Result<()> {
    images::create(lab.host(index), name, 1 << 20)?;
    let id = lab.host(index).docker(&["images", "-q", name])?;
    cluster.wait_for_output(&format!("images -q {name}"), &id, WAIT_TIMEOUT)
}

/// Pushes an image to the registry from one host, which then no longer has that name.
fn push(host: &Host, image: &str, name: &str) -> Result<()> {
    host.docker(&["tag", image, name])?;
    host.docker(&["push", name])?;
    host.docker(&["rmi", name]).map(drop)
}

fn pulled_by_digest(lab: &Lab) -> Result<()> {
    let registry = Registry::start(lab)?;
    let all: Watcher = Arc::new(|_, _| true);
    let (cluster, counters) = watched(lab, &all)?;
    let name = format!("{}/some/it:1", registry.address());
    images::create(lab.host(0), "large:1", 1 << 20)?;
    push(lab.host(0), "large:1", &name)?;
    lab.host(0).docker(&["rmi", "large:1"])?;
    lab.host(0).docker(&["pull", &name])?;
    let id = lab.host(0).docker(&["images", "-q", &name])?;
    cluster.wait_for_output(&format!("images -q {name}"), &id, WAIT_TIMEOUT)?;
    counters.iter().for_each(|counter| drop(counter.take()));
    cluster.ok(&format!(
        "create --name=it -e constraint:node=={} {name} true",
        lab.host(1).name()
    ))?;
    let sent = counters[1].take();
    let count = |expected: &str| sent.iter().filter(|sent| *sent == expected).count();
    ensure!(count("POST /images/create") == 1, "{sent:?}");
    ensure!(count("POST /images/load") == 0, "{sent:?}");
    ensure!(lab.host(1).docker(&["images", "-q", &name])? == id);
    // Without the registry, the image comes from another node.
    drop(registry);
    cluster.ok(&format!(
        "create --name=that -e constraint:node=={} {name} true",
        lab.host(2).name()
    ))?;
    let sent = counters[2].take();
    let count = |expected: &str| sent.iter().filter(|sent| *sent == expected).count();
    ensure!(count("POST /images/load") == 1, "{sent:?}");
    ensure!(lab.host(2).docker(&["images", "-q", &name])? == id);
    cluster.ok("rm it that")?;
    cluster.ok(&format!("rmi {name}")).map(drop)
}

fn private(lab: &Lab) -> Result<()> {
    let registry = Registry::private(lab)?;
    let cluster = Cluster::of(&lab.endpoints(), &["--pull-to=1"])?;
    let name = format!("{}/some/it:1", registry.address());
    large_on(&cluster, lab, 0, "large:1")?;
    cluster.ok(&format!("tag large:1 {name}"))?;
    cluster.assert_error(&format!("push {name}"), "no basic auth credentials")?;
    cluster.ok(&format!(
        "login -u {} -p {} {}",
        registry::USER,
        registry::PASSWORD,
        registry.address()
    ))?;
    cluster.ok(&format!("push {name}"))?;
    cluster.ok(&format!("rmi {name} large:1"))?;
    cluster.ok(&format!("pull {name}"))?;
    cluster.ok(&format!("logout {}", registry.address()))?;
    // The password was not kept, so no node can pull the image. The create must fail without waiting for that.
    for host in lab.hosts() {
        let line = format!("create -e constraint:node=={} {name} true", host.name());
        let created = cluster.run(&line)?;
        ensure!(created.took < TRANSFER_TIMEOUT, "{created:?}");
        created.ok()?;
        let id = host.docker(&["images", "-q", &name])?;
        ensure!(!id.is_empty(), "{} has it not", host.name());
    }
    let log = cluster.manager.log();
    ensure!(
        !log.contains(registry::PASSWORD),
        "the password is in the log"
    );
    let created = cluster.ok("ps -aq")?;
    cluster.ok(&format!("rm {}", created.replace('\n', " ")))?;
    cluster.ok(&format!("rmi {name}"))?;
    cluster.assert_error(&format!("pull {name}"), "no basic auth credentials")
}

fn pulled_the_same(lab: &Lab) -> Result<()> {
    let registry = Registry::start(lab)?;
    let all: Watcher = Arc::new(|_, _| true);
    let (cluster, counters) = watched(lab, &all)?;
    let name = format!("{}/some/it:1", registry.address());
    // Two nodes have the image that the tag referred to before.
    push(lab.host(0), "busybox", &name)?;
    cluster.ok(&format!("pull {name}"))?;
    images::create(lab.host(0), "large:1", 1 << 20)?;
    push(lab.host(0), "large:1", &name)?;
    let id = id_on(lab.host(0), "large:1")?;
    counters.iter().for_each(|counter| drop(counter.take()));
    let output = cluster.ok(&format!("pull {name}"))?;
    contains(&output, "Status: Downloaded newer image for")?;
    contains(&output, "Digest: sha256:")?;
    ensure!(output.matches("Pulling from").count() == 1, "{output}");
    for (host, counter) in lab.hosts().iter().zip(&counters) {
        ensure!(id_on(host, &name)? == id, "{} has another", host.name());
        let sent = counter.take();
        let pulls = sent.iter().filter(|sent| *sent == "POST /images/create");
        ensure!(pulls.count() == 1, "{} was asked {sent:?}", host.name());
    }
    cluster.assert_output(&format!("image inspect -f {{{{.Id}}}} {name}"), &id)?;
    cluster.ok(&format!("rmi {name} large:1"))?;
    // No node has the image, so the client pulls it, once for each node.
    counters.iter().for_each(|counter| drop(counter.take()));
    push(lab.host(0), "busybox", &name)?;
    let run = cluster.run(&format!("run --rm {name} echo hi"))?;
    ensure!(run.stdout == "hi\n", "{run:?}");
    for counter in &counters {
        let sent = counter.take();
        let pulls = sent.iter().filter(|sent| *sent == "POST /images/create");
        ensure!(pulls.count() == 1, "{sent:?}");
    }
    cluster.ok(&format!("rmi {name}")).map(drop)
}

/// With more than sixteen nodes, eight pull at a time. Uses fake engines, because a machine cannot run that many.
fn limited_pulls(_: &Lab) -> Result<()> {
    for (engines, at_once) in [(16, 16), (20, 8)] {
        let fleet = Fleet::start(&Fake {
            transport: Transport::Tcp,
            ..Fake::sized(engines, 0)
        })?;
        let cluster = Cluster::of(fleet.endpoints(), &["--pull-to=all", WITHOUT_DISK_CHECKS])?;
        let output = cluster.ok("pull some/it:1")?;
        ensure!(
            fleet.pulls() == (engines as u64, at_once),
            "of {engines}: {:?}",
            fleet.pulls()
        );
        let lines = |expected: &str| {
            output
                .lines()
                .filter(|line| line.ends_with(expected))
                .count()
        };
        ensure!(lines("1ayer: Pull complete") == 1, "{output}");
        ensure!(lines(": Pull complete") == engines + 1, "{output}");
        let waited = if engines > 16 { engines - 8 } else { 0 };
        ensure!(lines(": Waiting for other nodes") == waited, "{output}");
        ensure!(lines(": Pulling") == waited, "{output}");
        contains(&output, "Status: Downloaded newer image for some/it:1")?;
    }
    Ok(())
}

fn pulled_to_one(lab: &Lab) -> Result<()> {
    let registry = Registry::start(lab)?;
    let cluster = Cluster::of(&lab.endpoints(), &["--pull-to=1"])?;
    let name = format!("{}/some/it:1", registry.address());
    push(lab.host(0), "busybox", &name)?;
    cluster.ok(&format!("pull {name}"))?;
    let holders = || -> Result<usize> {
        let mut count = 0;
        for host in lab.hosts() {
            count += usize::from(!id_on(host, &name)?.is_empty());
        }
        Ok(count)
    };
    ensure!(holders()? == 1, "{} nodes have it", holders()?);
    assert_output_on_all(&cluster, lab, &format!("{name} echo hi"), "hi")?;
    ensure!(holders()? == 3, "{} nodes have it", holders()?);
    cluster.ok(&format!("rmi {name}"))?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("it.tar");
    cluster.ok("tag busybox it:1")?;
    cluster.ok(&format!("save -o {} it:1", file.display()))?;
    cluster.ok("rmi it:1")?;
    cluster.ok(&format!("load -i {}", file.display()))?;
    assert_output_on_all(&cluster, lab, "it:1 echo hi", "hi")?;
    cluster.ok("rmi it:1").map(drop)
}

fn saved_together(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for index in 0..3 {
        large_on(&cluster, lab, index, &format!("large:{index}"))?;
    }
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("all.tar");
    let names = "large:0 large:1 large:2";
    cluster.ok(&format!("save -o {} {names}", file.display()))?;
    cluster.ok(&format!("rmi {names}"))?;
    cluster.assert_output("images -q large", "")?;
    let output = cluster.ok(&format!("load -i {}", file.display()))?;
    for index in 0..3 {
        contains(&output, &format!("Loaded image: large:{index}"))?;
    }
    cluster.ok(&format!("rmi {names}")).map(drop)
}

fn pruned(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    large_on(&cluster, lab, 0, "large:1")?;
    large_on(&cluster, lab, 1, "unused:1")?;
    cluster.ok(&format!(
        "create --name=it -e constraint:node=={} large:1 true",
        lab.host(1).name()
    ))?;
    let mut names = Vec::new();
    for host in lab.hosts() {
        let name = format!("on{}", host.name());
        cluster.ok(&format!(
            "create --name={name} -e constraint:node=={} busybox true",
            host.name()
        ))?;
        names.push(name);
    }
    let output = cluster.ok("image prune -af")?;
    contains(&output, "untagged: unused:1")?;
    ensure!(!output.contains("large:1"), "{output}");
    cluster.assert_output("images --format {{.Tag}} large", "1")?;
    cluster.assert_output("images -q unused", "")?;
    // The image is kept where a container uses it, and can be transferred from there.
    cluster.ok(&format!(
        "create --name=that -e constraint:node=={} large:1 true",
        lab.host(0).name()
    ))?;
    cluster.ok(&format!("rm it that {}", names.join(" ")))?;
    cluster.ok("rmi large:1")?;
    // All other cases need this image.
    cluster.assert_output("images --format {{.Repository}} busybox", "busybox")
}

/// Returns a watcher that stops the first export of an image before any data passes. It reports that, and continues
/// when told to.
fn stopping() -> (Watcher, mpsc::Receiver<()>, mpsc::Sender<()>) {
    let (reported, stopped) = mpsc::channel();
    let (go_on, wait) = mpsc::channel();
    let once = Mutex::new(Some((reported, wait)));
    let watcher: Watcher = Arc::new(move |moment, sent: &str| {
        let is_save = sent.starts_with("GET /images/") && sent.ends_with("/get");
        if is_save && moment == Moment::Responded {
            let taken = once.lock().expect("no panic").take();
            if let Some((reported, wait)) = taken {
                // The test may have finished already.
                let _ = reported.send(());
                let _ = wait.recv_timeout(WAIT_TIMEOUT);
            }
        }
        true
    });
    (watcher, stopped, go_on)
}

fn killed_source(lab: &Lab) -> Result<()> {
    let (watcher, stopped, go_on) = stopping();
    let (cluster, counters) = watched(lab, &watcher)?;
    images::create(lab.host(0), "large:1", 20 << 20)?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("it.tar").display().to_string();
    lab.host(0).docker(&["save", "-o", &file, "large:1"])?;
    lab.host(1).docker(&["load", "-i", &file])?;
    let id = id_on(lab.host(0), "large:1")?;
    for host in &lab.hosts()[..2] {
        let line = format!("images -q --no-trunc --filter node={} large", host.name());
        cluster.wait_for_output(&line, &id, WAIT_TIMEOUT)?;
    }
    let line = format!(
        "create --name=it -e constraint:node=={} large:1 true",
        lab.host(2).name()
    );
    std::thread::scope(|scope| {
        let create = scope.spawn(|| cluster.ok(&line));
        stopped
            .recv_timeout(WAIT_TIMEOUT)
            .context("nothing was sent")?;
        let sends = |counter: &&Counter| counter.take().iter().any(|sent| sent.ends_with("/get"));
        let mut sources = lab.hosts().iter().zip(&counters);
        let source = sources.find(|(_, counter)| sends(counter));
        source.context("nobody sends")?.0.kill_engine()?;
        let _ = go_on.send(());
        create.join().expect("no panic").map(drop)
    })?;
    ensure!(cluster.node_of("it")? == lab.host(2).name());
    ensure!(id_on(lab.host(2), "large:1")? == id);
    lab.hosts().iter().try_for_each(Host::recover)?;
    cluster.wait_until_ready(3)?;
    cluster.ok("rm it")?;
    cluster.ok("rmi large:1").map(drop)
}

fn manager_killed(lab: &Lab) -> Result<()> {
    let (watcher, stopped, go_on) = stopping();
    let (mut cluster, _counters) = watched(lab, &watcher)?;
    images::create(lab.host(0), "large:1", 20 << 20)?;
    let id = id_on(lab.host(0), "large:1")?;
    cluster.wait_for_output("images -q --no-trunc large", &id, WAIT_TIMEOUT)?;
    let node = lab.host(1).name().to_owned();
    let line = format!("create --name=it -e constraint:node=={node} large:1 true");
    let docker = integration::client::Docker::new(&cluster.manager.tcp())?;
    std::thread::scope(|scope| {
        let words = integration::cluster::words(&line);
        let create = scope.spawn(move || {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            docker.run(&words)
        });
        stopped
            .recv_timeout(WAIT_TIMEOUT)
            .context("nothing was sent")?;
        cluster.manager.kill()?;
        let _ = go_on.send(());
        let output = create.join().expect("no panic")?;
        ensure!(output.code != 0, "{output:?}");
        Ok(())
    })?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    ensure!(id_on(lab.host(1), "large:1")?.is_empty(), "it came in part");
    // The name is free, and a second attempt works.
    cluster.ok(&line)?;
    ensure!(cluster.node_of("it")? == node);
    ensure!(id_on(lab.host(1), "large:1")? == id);
    cluster.ok("rm it")?;
    cluster.ok("rmi large:1").map(drop)
}

/// Runs one service per node, all with an image that compose builds.
fn compose(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let dir = context("composed")?;
    let mut file = String::from("services:\n");
    for (number, host) in lab.hosts().iter().enumerate() {
        let node = host.name();
        // One service builds; the others are of the same image.
        let build = if number == 0 { "build: .\n    " } else { "" };
        file += &format!(
            "  on-{node}:\n    {build}image: it:1\n    network_mode: bridge\n    command: [sleep, '600']\n    \
             environment: ['constraint:node=={node}']\n"
        );
    }
    std::fs::write(dir.path().join("compose.yaml"), file)?;
    let compose = |words: &[&str]| -> Result<String> {
        let mut command = cluster.docker().command()?;
        command.arg("compose").args(words).current_dir(&dir);
        let done = cluster.docker().finish(&mut command, b"")?;
        let reported = done.stderr.clone();
        Ok(done.ok()? + &reported)
    };
    compose(&["-p", "it", "up", "-d"])?;
    let all = "ps -q --no-trunc --filter label=com.docker.compose.project=it";
    let first = cluster.ok(all)?;
    ensure!(first.lines().count() == 3, "{first}");
    let reported = compose(&["-p", "it", "up", "-d"])?;
    let second = cluster.ok(all)?;
    ensure!(second == first, "{first} became {second}: {reported}");
    for host in lab.hosts() {
        let line = format!("exec it-on-{}-1 cat /word", host.name());
        cluster.assert_output(&line, "composed")?;
    }
    // After a new build, all containers are recreated from the new image.
    let file = "FROM busybox\nRUN echo again >/word\n";
    std::fs::write(dir.path().join("Dockerfile"), file)?;
    compose(&["-p", "it", "up", "-d", "--build"])?;
    for host in lab.hosts() {
        let line = format!("exec it-on-{}-1 cat /word", host.name());
        cluster.assert_output(&line, "again")?;
    }
    compose(&["-p", "it", "down", "-t", "0", "--rmi", "all"])?;
    cluster.assert_output("images -q it:1", "")?;
    cluster.ok("image prune -f")?;
    cluster.ok("builder prune -af").map(drop)
}
