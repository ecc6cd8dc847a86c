//! One catalogue of images: every node can run an image that any node has, and a tag refers to the same image
//! everywhere.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};

use anyhow::{Context, Result, bail, ensure};
use integration::counter::{Counter, Moment, Watcher};
use integration::fake_engine::{Fleet, Spec as Fake, Transport};
use integration::harness::{Case, case};
use integration::images;
use integration::lab::{Host, Lab};
use integration::pool::Pool;
use integration::registry::{self, Registry};

use crate::{WAIT_TIMEOUT, contains};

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

fn build(pool: &Pool, kit: bool, tag: &str, dir: &Path) -> Result<()> {
    let mut command = pool.docker().command()?;
    command
        .env("DOCKER_BUILDKIT", if kit { "1" } else { "0" })
        .args(["build", "-t", tag])
        .arg(dir);
    pool.docker().finish(&mut command, b"")?.ok().map(drop)
}

/// Runs the image on this node.
fn run_on(pool: &Pool, host: &Host, image: &str) -> Result<String> {
    pool.ok(&format!(
        "run --rm -e constraint:node=={} {image}",
        host.name()
    ))
}

fn assert_output_on_all(pool: &Pool, lab: &Lab, image: &str, expected: &str) -> Result<()> {
    for host in lab.hosts() {
        let output = run_on(pool, host, image)?;
        ensure!(output == expected, "on {} it says {output:?}", host.name());
    }
    Ok(())
}

/// Returns the ID of an image on the host's own engine; empty if it has none.
fn id_on(host: &Host, name: &str) -> Result<String> {
    host.docker(&["images", "-q", "--no-trunc", name])
}

fn built_runs(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    for (kit, word) in [(false, "classic"), (true, "kit")] {
        let name = format!("{word}:1");
        build(&pool, kit, &name, context(word)?.path())?;
        let id = pool.ok(&format!("image inspect -f {{{{.Id}}}} {name}"))?;
        // An image that is only mounted is also transferred to the container's node.
        let mounting = format!("--mount type=image,src={name},dst=/it busybox cat /it/word");
        assert_output_on_all(&pool, lab, &mounting, word)?;
        assert_output_on_all(&pool, lab, &name, word)?;
        pool.assert_output(&format!("images -q --no-trunc {word}"), &id)?;
        for host in lab.hosts() {
            ensure!(id_on(host, &name)? == id, "{} has another", host.name());
        }
        let removed = pool.ok(&format!("rmi {name}"))?;
        let untagged = removed.matches(&format!("Untagged: {name}")).count();
        ensure!(untagged == 1, "{removed}");
        for host in lab.hosts() {
            ensure!(id_on(host, &name)?.is_empty(), "{} has it", host.name());
        }
    }
    pool.ok("builder prune -af").map(drop)
}

/// Every node has the old image under this tag. The latest build wins.
fn rebuilt(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    build(&pool, true, "it:1", context("first")?.path())?;
    assert_output_on_all(&pool, lab, "it:1", "first")?;
    for host in lab.hosts() {
        let node = host.name();
        pool.ok(&format!(
            "create --name=old-{node} -e constraint:node=={node} it:1"
        ))?;
    }
    let old = pool.ok("image inspect -f {{.Id}} it:1")?;
    let shown = "ps -a --no-trunc --filter name=old --format {{.Image}}";
    pool.assert_output(shown, &["it:1"; 3].join("\n"))?;
    let mut former = old.clone();
    for (round, kit) in [(2, true), (3, true), (4, false), (5, true)] {
        let word = format!("turn{round}");
        build(&pool, kit, "it:1", context(&word)?.path())?;
        // A client that cleans up at once, as `compose watch` does, must not see the new image as dangling.
        let dangling = "images -q --no-trunc --filter dangling=true";
        let dangling = pool.ok(dangling)?;
        let built = pool.ok("images -q --no-trunc it:1")?;
        let is_there = built != former && !dangling.contains(&built);
        ensure!(is_there, "{built} is new, {dangling:?} dangling");
        former = built;
        // The new image is used on every node at once.
        assert_output_on_all(&pool, lab, "it:1", &word)?;
        // Containers of the old image show its ID, whatever the tag on their node refers to.
        pool.assert_output(shown, &[old.as_str(); 3].join("\n"))?;
        pool.assert_output("ps -aq --filter ancestor=it:1", "")?;
    }
    pool.ok("create --name=new it:1")?;
    let of_it = "ps -a --filter ancestor=it:1 --format {{.Names}}:{{.Image}}";
    pool.assert_output(of_it, "new:it:1")?;
    pool.ok("rm new old-host1 old-host2 old-host3")?;
    pool.ok("rmi it:1")?;
    pool.ok("image prune -f")?;
    pool.ok("builder prune -af").map(drop)
}

/// The classic builder keeps build steps as images that no list shows.
fn unlisted(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    build(&pool, false, "it:1", context("step")?.path())?;
    let history = pool.ok("history -q --no-trunc it:1")?;
    let id = history.lines().nth(1).context("it has one step")?;
    let listed = pool.ok("images -q --no-trunc")?;
    ensure!(!listed.contains(id), "{id} is in {listed}");
    for reference in [id, &id["sha256:".len()..][..12]] {
        let output = pool.ok(&format!("run --rm --pull never {reference} cat /word"))?;
        ensure!(output == "step", "{output:?}");
        pool.assert_output(&format!("image inspect -f {{{{.Id}}}} {reference}"), id)?;
    }
    let nobody = "f".repeat(12);
    pool.assert_error(&format!("create --pull never {nobody}"), "No such image")?;
    pool.ok("rmi it:1")?;
    pool.ok("image prune -f")?;
    pool.ok("builder prune -af").map(drop)
}

fn committed(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    pool.ok("run --name=one busybox sh -c 'echo committed >/word'")?;
    let id = pool.ok("commit one it:1")?;
    let output = "sh -c 'cat /word'";
    for host in lab.hosts() {
        ensure!(run_on(&pool, host, &format!("it:1 {output}"))? == "committed");
        // The ID works too, although it is not a name.
        ensure!(run_on(&pool, host, &format!("{id} {output}"))? == "committed");
    }
    pool.ok("rmi it:1").map(drop)
}

/// Commits a container of this node. Its file contains the node's name.
fn commit_on(pool: &Pool, host: &Host, name: &str) -> Result<String> {
    let node = host.name();
    pool.ok(&format!(
        "run --name=on-{node} -e constraint:node=={node} busybox sh -c 'echo {node} >/word'"
    ))?;
    let id = pool.ok(&format!("commit on-{node} {name}"))?;
    pool.ok(&format!("rm on-{node}"))?;
    Ok(id)
}

fn in_one_second(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    pool.ok("run --name=it busybox true")?;
    for number in 1..=4 {
        let response = pool.call(
            "POST",
            &format!("/commit?container=it&repo=quick&tag={number}"),
            b"",
        )?;
        ensure!(response.status == 201, "{response:?}");
    }
    let tags = |filter: &str| -> Result<Vec<String>> {
        let line = format!("images --format {{{{.Tag}}}} --filter {filter} quick");
        let mut tags: Vec<_> = pool.ok(&line)?.lines().map(str::to_owned).collect();
        tags.sort();
        Ok(tags)
    };
    ensure!(tags("since=quick:1")? == ["2", "3", "4"]);
    ensure!(tags("since=quick:3")? == ["4"]);
    ensure!(tags("before=quick:3")? == ["1", "2"]);
    ensure!(tags("before=quick:1")?.is_empty());
    pool.ok("rm it")?;
    pool.ok("rmi quick:1 quick:2 quick:3 quick:4").map(drop)
}

fn moved(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    let mut ids = Vec::new();
    for host in lab.hosts() {
        ids.push(commit_on(&pool, host, "it:1")?);
    }
    let [first, second, third] = ids.as_slice() else {
        bail!("not three hosts: {ids:?}");
    };
    let dangling = "images -q --no-trunc --filter dangling=true";
    let reported = pool.ok(dangling)?;
    ensure!(
        reported.contains(first) && reported.contains(second) && reported.lines().count() == 2,
        "{reported}"
    );
    for (host, id) in lab.hosts().iter().zip(&ids) {
        let expected = if id == third { &**id } else { "" };
        ensure!(id_on(host, "it:1")? == expected, "on {}", host.name());
        ensure!(&host.docker(&["image", "inspect", "-f", "{{.Id}}", id])? == id);
        let all = host.docker(&["images", "-aq"])?;
        ensure!(all.lines().count() == 2, "on {}: {all}", host.name());
    }
    let removed = pool.ok(&format!("rmi {first}"))?;
    contains(&removed, &format!("Deleted: {first}"))?;
    ensure!(!removed.contains("it:1"), "{removed}");
    let pruned = pool.ok("image prune -f")?;
    contains(&pruned, &format!("deleted: {second}"))?;
    ensure!(!pruned.contains("it:1"), "{pruned}");
    pool.assert_output(dangling, "")?;
    for host in lab.hosts() {
        let output = run_on(&pool, host, "it:1 cat /word")?;
        ensure!(
            output == lab.host(2).name(),
            "on {} {output:?}",
            host.name()
        );
    }
    pool.ok("rmi it:1").map(drop)
}

fn based(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    build(&pool, false, "it:1", context("first")?.path())?;
    let builder = pool
        .inspect("it:1")?
        .get("Nodes")
        .and_then(|nodes| nodes[0].as_str().map(str::to_owned))
        .context("the image is nowhere")?;
    let other = lab.hosts().iter().find(|host| host.name() != builder);
    let other = other.context("there is one host")?;
    commit_on(&pool, other, "it:1")?;
    let dir = tempfile::tempdir()?;
    std::fs::write(
        dir.path().join("Dockerfile"),
        "FROM it:1\nCMD [\"cat\", \"/word\"]\n",
    )?;
    for kit in [false, true] {
        let built = build(&pool, kit, "on-top:1", dir.path());
        ensure!(built.is_err(), "it was built on what the tag meant before");
    }
    // Creating a container there transfers the image.
    pool.ok(&format!(
        "create --name=bring -e constraint:node=={builder} it:1"
    ))?;
    for kit in [false, true] {
        build(&pool, kit, "on-top:1", dir.path())?;
        pool.assert_output("run --rm on-top:1", other.name())?;
    }
    pool.ok("rm bring")?;
    pool.ok("rmi on-top:1 it:1")?;
    pool.ok("image prune -f")?;
    pool.ok("builder prune -af").map(drop)
}

fn drifted(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    build(&pool, false, "it:1", context("right")?.path())?;
    build(&pool, false, "other:1", context("wrong")?.path())?;
    assert_output_on_all(&pool, lab, "other:1", "wrong")?;
    let right = pool.ok("image inspect -f {{.Id}} it:1")?;
    // Two of three nodes tag another image, not through the cluster.
    let away = pool
        .inspect("it:1")?
        .get("Nodes")
        .and_then(|nodes| nodes[0].as_str().map(str::to_owned));
    let home = away.context("the image is nowhere")?;
    for host in lab.hosts().iter().filter(|host| host.name() != home) {
        host.docker(&["tag", "other:1", "it:1"])?;
    }
    for host in lab.hosts() {
        pool.wait_for_output(
            &format!("images -q --no-trunc --filter node={} other", host.name()),
            &id_on(host, "other:1")?,
            WAIT_TIMEOUT,
        )?;
    }
    pool.assert_output("image inspect -f {{.Id}} it:1", &right)?;
    pool.assert_output("images -q --no-trunc it:1", &right)?;
    assert_output_on_all(&pool, lab, "it:1", "right")?;
    for host in lab.hosts() {
        ensure!(id_on(host, "it:1")? == right, "{} has another", host.name());
    }
    // A client that moves a tag changes it on every node.
    pool.ok("tag other:1 it:1")?;
    assert_output_on_all(&pool, lab, "it:1", "wrong")?;
    pool.ok("rmi it:1 other:1")?;
    // Two hosts built different images under one name. Removing that name must remove neither.
    for (host, bytes) in lab.hosts().iter().zip([1 << 10, 2 << 10]) {
        images::create(host, "own:1", bytes)?;
        let seen = format!("images -q --filter node={} own", host.name());
        pool.wait_for_output(&seen, &host.docker(&["images", "-q", "own"])?, WAIT_TIMEOUT)?;
    }
    pool.assert_error("rmi -f own:1", "use host1/own:1, host2/own:1 or an ID")?;
    let kept = id_on(lab.host(1), "own:1")?;
    pool.ok("rmi host1/own:1")?;
    ensure!(id_on(lab.host(0), "own:1")?.is_empty() && !kept.is_empty());
    pool.ok("rmi own:1")?;
    pool.ok("image prune -f").map(drop)
}

/// Returns a cluster with a recording proxy in front of each engine.
fn watched(lab: &Lab, watcher: &Watcher) -> Result<(Pool, Vec<Counter>)> {
    let counters = lab
        .hosts()
        .iter()
        .map(|host| Counter::watched(&host.tcp(), Arc::clone(watcher)))
        .collect::<Result<Vec<_>>>()?;
    let engines: Vec<_> = counters.iter().map(Counter::endpoint).collect();
    Ok((Pool::of(&engines, &[])?, counters))
}

fn once(lab: &Lab) -> Result<()> {
    let all: Watcher = Arc::new(|_, _| true);
    let (pool, counters) = watched(lab, &all)?;
    images::create(lab.host(0), "large:1", 20 << 20)?;
    pool.wait_for_output("images -q large", &pool_id(lab, "large:1")?, WAIT_TIMEOUT)?;
    counters.iter().for_each(|counter| drop(counter.take()));
    let line = format!(
        "create -e constraint:node=={} large:1 sleep 1",
        lab.host(1).name()
    );
    std::thread::scope(|scope| {
        let creates: Vec<_> = (0..8).map(|_| scope.spawn(|| pool.ok(&line))).collect();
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
    pool.ok(&line)?;
    let sent = counters[1].take();
    let of_images = sent.iter().filter(|sent| sent.contains("/images/"));
    ensure!(of_images.count() == 0, "{sent:?}");
    pool.ok("rmi -f large:1").map(drop)
}

fn pool_id(lab: &Lab, name: &str) -> Result<String> {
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
    let (pool, counters) = watched(lab, &watcher)?;
    images::create(lab.host(0), "large:1", 20 << 20)?;
    let id = pool_id(lab, "large:1")?;
    pool.wait_for_output("images -q large", &id, WAIT_TIMEOUT)?;
    // Copies the image to a second node.
    cut.store(false, Ordering::Release);
    pool.ok(&format!(
        "create --name=first -e constraint:node=={} large:1 true",
        lab.host(1).name()
    ))?;
    counters.iter().for_each(|counter| drop(counter.take()));
    cut.store(true, Ordering::Release);
    pool.ok(&format!(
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
    pool.ok("rm first second")?;
    pool.ok("rmi large:1").map(drop)
}

fn not_brought(lab: &Lab) -> Result<()> {
    let watcher: Watcher =
        Arc::new(|moment, sent: &str| !(sent.ends_with("/get") && moment == Moment::Responded));
    let (pool, _counters) = watched(lab, &watcher)?;
    images::create(lab.host(0), "large:1", 1 << 20)?;
    let id = pool_id(lab, "large:1")?;
    pool.wait_for_output("images -q large", &id, WAIT_TIMEOUT)?;
    let node = lab.host(1).name();
    let error_text = pool.run(&format!(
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
    pool.ok("create --name=it large:1 true")?;
    ensure!(pool.node_of("it")? == lab.host(0).name());
    pool.ok("rm it")?;
    pool.ok("rmi large:1").map(drop)
}

fn large_on(pool: &Pool, lab: &Lab, index: usize, name: &str) -> Result<()> {
    images::create(lab.host(index), name, 1 << 20)?;
    let id = lab.host(index).docker(&["images", "-q", name])?;
    pool.wait_for_output(&format!("images -q {name}"), &id, WAIT_TIMEOUT)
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
    let (pool, counters) = watched(lab, &all)?;
    let name = format!("{}/some/it:1", registry.address());
    images::create(lab.host(0), "large:1", 1 << 20)?;
    push(lab.host(0), "large:1", &name)?;
    lab.host(0).docker(&["rmi", "large:1"])?;
    lab.host(0).docker(&["pull", &name])?;
    let id = lab.host(0).docker(&["images", "-q", &name])?;
    pool.wait_for_output(&format!("images -q {name}"), &id, WAIT_TIMEOUT)?;
    counters.iter().for_each(|counter| drop(counter.take()));
    pool.ok(&format!(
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
    pool.ok(&format!(
        "create --name=that -e constraint:node=={} {name} true",
        lab.host(2).name()
    ))?;
    let sent = counters[2].take();
    let count = |expected: &str| sent.iter().filter(|sent| *sent == expected).count();
    ensure!(count("POST /images/load") == 1, "{sent:?}");
    ensure!(lab.host(2).docker(&["images", "-q", &name])? == id);
    pool.ok("rm it that")?;
    pool.ok(&format!("rmi {name}")).map(drop)
}

fn private(lab: &Lab) -> Result<()> {
    let registry = Registry::private(lab)?;
    let pool = Pool::of(&lab.endpoints(), &["--pull-to=1"])?;
    let name = format!("{}/some/it:1", registry.address());
    large_on(&pool, lab, 0, "large:1")?;
    pool.ok(&format!("tag large:1 {name}"))?;
    pool.assert_error(&format!("push {name}"), "no basic auth credentials")?;
    pool.ok(&format!(
        "login -u {} -p {} {}",
        registry::USER,
        registry::PASSWORD,
        registry.address()
    ))?;
    pool.ok(&format!("push {name}"))?;
    pool.ok(&format!("rmi {name} large:1"))?;
    pool.ok(&format!("pull {name}"))?;
    pool.ok(&format!("logout {}", registry.address()))?;
    // The password was not kept, so no node can pull the image. The create must fail without waiting for that.
    for host in lab.hosts() {
        let line = format!("create -e constraint:node=={} {name} true", host.name());
        let created = pool.run(&line)?;
        ensure!(created.took < TRANSFER_TIMEOUT, "{created:?}");
        created.ok()?;
        let id = host.docker(&["images", "-q", &name])?;
        ensure!(!id.is_empty(), "{} has it not", host.name());
    }
    let log = pool.manager.log();
    ensure!(
        !log.contains(registry::PASSWORD),
        "the password is in the log"
    );
    let created = pool.ok("ps -aq")?;
    pool.ok(&format!("rm {}", created.replace('\n', " ")))?;
    pool.ok(&format!("rmi {name}"))?;
    pool.assert_error(&format!("pull {name}"), "no basic auth credentials")
}

fn pulled_the_same(lab: &Lab) -> Result<()> {
    let registry = Registry::start(lab)?;
    let all: Watcher = Arc::new(|_, _| true);
    let (pool, counters) = watched(lab, &all)?;
    let name = format!("{}/some/it:1", registry.address());
    // Two nodes have the image that the tag referred to before.
    push(lab.host(0), "busybox", &name)?;
    pool.ok(&format!("pull {name}"))?;
    images::create(lab.host(0), "large:1", 1 << 20)?;
    push(lab.host(0), "large:1", &name)?;
    let id = id_on(lab.host(0), "large:1")?;
    counters.iter().for_each(|counter| drop(counter.take()));
    let output = pool.ok(&format!("pull {name}"))?;
    contains(&output, "Status: Downloaded newer image for")?;
    contains(&output, "Digest: sha256:")?;
    ensure!(output.matches("Pulling from").count() == 1, "{output}");
    for (host, counter) in lab.hosts().iter().zip(&counters) {
        ensure!(id_on(host, &name)? == id, "{} has another", host.name());
        let sent = counter.take();
        let pulls = sent.iter().filter(|sent| *sent == "POST /images/create");
        ensure!(pulls.count() == 1, "{} was asked {sent:?}", host.name());
    }
    pool.assert_output(&format!("image inspect -f {{{{.Id}}}} {name}"), &id)?;
    pool.ok(&format!("rmi {name} large:1"))?;
    // No node has the image, so the client pulls it, once for each node.
    counters.iter().for_each(|counter| drop(counter.take()));
    push(lab.host(0), "busybox", &name)?;
    let run = pool.run(&format!("run --rm {name} echo hi"))?;
    ensure!(run.stdout == "hi\n", "{run:?}");
    for counter in &counters {
        let sent = counter.take();
        let pulls = sent.iter().filter(|sent| *sent == "POST /images/create");
        ensure!(pulls.count() == 1, "{sent:?}");
    }
    pool.ok(&format!("rmi {name}")).map(drop)
}

/// With more than sixteen nodes, eight pull at a time. Uses fake engines, because a machine cannot run that many.
fn limited_pulls(_: &Lab) -> Result<()> {
    for (engines, at_once) in [(16, 16), (20, 8)] {
        let fleet = Fleet::start(&Fake {
            transport: Transport::Tcp,
            ..Fake::sized(engines, 0)
        })?;
        let pool = Pool::of(fleet.endpoints(), &["--pull-to=all"])?;
        let output = pool.ok("pull some/it:1")?;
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
    let pool = Pool::of(&lab.endpoints(), &["--pull-to=1"])?;
    let name = format!("{}/some/it:1", registry.address());
    push(lab.host(0), "busybox", &name)?;
    pool.ok(&format!("pull {name}"))?;
    let holders = || -> Result<usize> {
        let mut count = 0;
        for host in lab.hosts() {
            count += usize::from(!id_on(host, &name)?.is_empty());
        }
        Ok(count)
    };
    ensure!(holders()? == 1, "{} nodes have it", holders()?);
    assert_output_on_all(&pool, lab, &format!("{name} echo hi"), "hi")?;
    ensure!(holders()? == 3, "{} nodes have it", holders()?);
    pool.ok(&format!("rmi {name}"))?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("it.tar");
    pool.ok("tag busybox it:1")?;
    pool.ok(&format!("save -o {} it:1", file.display()))?;
    pool.ok("rmi it:1")?;
    pool.ok(&format!("load -i {}", file.display()))?;
    assert_output_on_all(&pool, lab, "it:1 echo hi", "hi")?;
    pool.ok("rmi it:1").map(drop)
}

fn saved_together(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    for index in 0..3 {
        large_on(&pool, lab, index, &format!("large:{index}"))?;
    }
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("all.tar");
    let names = "large:0 large:1 large:2";
    pool.ok(&format!("save -o {} {names}", file.display()))?;
    pool.ok(&format!("rmi {names}"))?;
    pool.assert_output("images -q large", "")?;
    let output = pool.ok(&format!("load -i {}", file.display()))?;
    for index in 0..3 {
        contains(&output, &format!("Loaded image: large:{index}"))?;
    }
    pool.ok(&format!("rmi {names}")).map(drop)
}

fn pruned(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    large_on(&pool, lab, 0, "large:1")?;
    large_on(&pool, lab, 1, "unused:1")?;
    pool.ok(&format!(
        "create --name=it -e constraint:node=={} large:1 true",
        lab.host(1).name()
    ))?;
    let mut names = Vec::new();
    for host in lab.hosts() {
        let name = format!("on{}", host.name());
        pool.ok(&format!(
            "create --name={name} -e constraint:node=={} busybox true",
            host.name()
        ))?;
        names.push(name);
    }
    let output = pool.ok("image prune -af")?;
    contains(&output, "untagged: unused:1")?;
    ensure!(!output.contains("large:1"), "{output}");
    pool.assert_output("images --format {{.Tag}} large", "1")?;
    pool.assert_output("images -q unused", "")?;
    // The image is kept where a container uses it, and can be transferred from there.
    pool.ok(&format!(
        "create --name=that -e constraint:node=={} large:1 true",
        lab.host(0).name()
    ))?;
    pool.ok(&format!("rm it that {}", names.join(" ")))?;
    pool.ok("rmi large:1")?;
    // All other cases need this image.
    pool.assert_output("images --format {{.Repository}} busybox", "busybox")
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
    let (pool, counters) = watched(lab, &watcher)?;
    images::create(lab.host(0), "large:1", 20 << 20)?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("it.tar").display().to_string();
    lab.host(0).docker(&["save", "-o", &file, "large:1"])?;
    lab.host(1).docker(&["load", "-i", &file])?;
    let id = id_on(lab.host(0), "large:1")?;
    for host in &lab.hosts()[..2] {
        let line = format!("images -q --no-trunc --filter node={} large", host.name());
        pool.wait_for_output(&line, &id, WAIT_TIMEOUT)?;
    }
    let line = format!(
        "create --name=it -e constraint:node=={} large:1 true",
        lab.host(2).name()
    );
    std::thread::scope(|scope| {
        let create = scope.spawn(|| pool.ok(&line));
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
    ensure!(pool.node_of("it")? == lab.host(2).name());
    ensure!(id_on(lab.host(2), "large:1")? == id);
    lab.hosts().iter().try_for_each(Host::recover)?;
    pool.wait_until_ready(3)?;
    pool.ok("rm it")?;
    pool.ok("rmi large:1").map(drop)
}

fn manager_killed(lab: &Lab) -> Result<()> {
    let (watcher, stopped, go_on) = stopping();
    let (mut pool, _counters) = watched(lab, &watcher)?;
    images::create(lab.host(0), "large:1", 20 << 20)?;
    let id = id_on(lab.host(0), "large:1")?;
    pool.wait_for_output("images -q --no-trunc large", &id, WAIT_TIMEOUT)?;
    let node = lab.host(1).name().to_owned();
    let line = format!("create --name=it -e constraint:node=={node} large:1 true");
    let docker = integration::client::Docker::new(&pool.manager.tcp())?;
    std::thread::scope(|scope| {
        let words = integration::pool::words(&line);
        let create = scope.spawn(move || {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            docker.run(&words)
        });
        stopped
            .recv_timeout(WAIT_TIMEOUT)
            .context("nothing was sent")?;
        pool.manager.kill()?;
        let _ = go_on.send(());
        let output = create.join().expect("no panic")?;
        ensure!(output.code != 0, "{output:?}");
        Ok(())
    })?;
    pool.manager.start_again()?;
    pool.wait_until_ready(3)?;
    ensure!(id_on(lab.host(1), "large:1")?.is_empty(), "it came in part");
    // The name is free, and a second attempt works.
    pool.ok(&line)?;
    ensure!(pool.node_of("it")? == node);
    ensure!(id_on(lab.host(1), "large:1")? == id);
    pool.ok("rm it")?;
    pool.ok("rmi large:1").map(drop)
}

/// Runs one service per node, all with an image that compose builds.
fn compose(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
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
        let mut command = pool.docker().command()?;
        command.arg("compose").args(words).current_dir(&dir);
        let done = pool.docker().finish(&mut command, b"")?;
        let reported = done.stderr.clone();
        Ok(done.ok()? + &reported)
    };
    compose(&["-p", "it", "up", "-d"])?;
    let all = "ps -q --no-trunc --filter label=com.docker.compose.project=it";
    let first = pool.ok(all)?;
    ensure!(first.lines().count() == 3, "{first}");
    let reported = compose(&["-p", "it", "up", "-d"])?;
    let second = pool.ok(all)?;
    ensure!(second == first, "{first} became {second}: {reported}");
    for host in lab.hosts() {
        let line = format!("exec it-on-{}-1 cat /word", host.name());
        pool.assert_output(&line, "composed")?;
    }
    // After a new build, all containers are recreated from the new image.
    let file = "FROM busybox\nRUN echo again >/word\n";
    std::fs::write(dir.path().join("Dockerfile"), file)?;
    compose(&["-p", "it", "up", "-d", "--build"])?;
    for host in lab.hosts() {
        let line = format!("exec it-on-{}-1 cat /word", host.name());
        pool.assert_output(&line, "again")?;
    }
    compose(&["-p", "it", "down", "-t", "0", "--rmi", "all"])?;
    pool.assert_output("images -q it:1", "")?;
    pool.ok("image prune -f")?;
    pool.ok("builder prune -af").map(drop)
}
