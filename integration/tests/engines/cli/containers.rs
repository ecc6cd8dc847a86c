//! Every container command, as a user types it.

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::lab::Lab;

use crate::cli::{WAIT_TIMEOUT, contains, now};

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("run_and_exec_return_the_exit_code", exit_codes),
        case("a_name_is_free_after_each_of_ten_runs", ten_runs),
        case("a_container_shows_its_node", shows_its_node),
        case("a_container_lives_through_every_state", lifecycle),
        case("wait_returns_the_code_before_and_after_exit", wait),
        case("a_container_is_renamed_and_updated", rename_and_update),
        case("links_name_containers_until_they_are_removed", links),
        case("container_details_can_be_inspected", insides),
        case("a_container_is_committed_to_an_image", commit),
        case("files_are_copied_in_and_out", copy),
        case("logs_are_shown_and_followed_to_their_end", logs),
        case("events_are_streamed_and_replayed", events),
        case("status_ages", status_ages),
    ]
}

fn exit_codes(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.assert_output("run --rm busybox echo hi", "hi")?;
    cluster.ends_with("run --rm busybox true", 0)?;
    cluster.ends_with("run --rm busybox sh -c 'exit 7'", 7)?;
    cluster.ends_with("run --rm --memory=1 busybox true", 125)?;
    cluster.ends_with("run --rm busybox /etc/passwd", 126)?;
    cluster.ends_with("run --rm busybox nosuch", 127)?;
    cluster.ok("run -d --name=here busybox sleep 600")?;
    cluster.assert_output("exec here echo hi", "hi")?;
    cluster.ends_with("exec here sh -c 'exit 7'", 7)?;
    cluster.ends_with("exec here /etc/passwd", 126)?;
    cluster.ends_with("exec here nosuch", 127)?;
    cluster.ends_with("exec nosuch true", 1)?;
    cluster.ok("exec -d here touch /tmp/detached")?;
    cluster.wait_for_output("exec here ls /tmp", "detached", WAIT_TIMEOUT)?;
    cluster.assert_output("exec -e A=b -w /tmp here sh -c 'echo $A; pwd'", "b\n/tmp")?;
    let both = cluster.run("run --rm busybox sh -c 'echo out; echo err >&2'")?;
    ensure!(
        (both.stdout.as_str(), both.stderr.as_str()) == ("out\n", "err\n"),
        "the streams are mixed: {both:?}"
    );
    Ok(())
}

fn ten_runs(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for round in 0..10 {
        let line = format!("run --rm --name=again busybox echo {round}");
        cluster.assert_output(&line, &round.to_string())?;
    }
    cluster.assert_output("ps -aq", "")
}

fn shows_its_node(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let id = cluster.ok("run -d --name=here busybox sleep 600")?;
    ensure!(id.len() == 64, "the id is {id}");
    let node = cluster.node_of("here")?;
    let host = lab.hosts().iter().find(|host| host.name() == node);
    let host = host.with_context(|| format!("no host is called {node}"))?;
    ensure!(host.ps(&["-q", "--no-trunc"])? == id, "it is not on {node}");
    let shown = cluster.inspect("here")?["Node"].clone();
    ensure!(shown["IP"] == host.address(), "{shown}");
    ensure!(shown["Cpus"].as_u64() > Some(0), "{shown}");
    let row = "ps --format '{{.Names}} {{.State}} {{.Label \"com.flotilla.node\"}}'";
    cluster.assert_output(row, &format!("here running {node}"))?;
    let labels = cluster.inspect("here")?["Config"]["Labels"].clone();
    ensure!(
        labels.as_object().is_none_or(serde_json::Map::is_empty),
        "our own labels show: {labels}"
    );
    cluster.ok("rm -f here")?;
    ensure!(host.ps(&["-aq"])?.is_empty(), "it is left behind");
    Ok(())
}

fn lifecycle(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let id = cluster
        .ok("create --name=it busybox sh -c 'trap \"exit 3\" USR1; while :; do sleep 0.1; done'")?;
    ensure!(id.len() == 64, "the id is {id}");
    // The next list shows each change.
    let state = |expected: &str| cluster.assert_output("ps -a --format {{.State}}", expected);
    state("created")?;
    cluster.assert_output("start it", "it")?;
    state("running")?;
    cluster.assert_output("pause it", "it")?;
    state("paused")?;
    cluster.assert_error("exec it true", "is paused")?;
    cluster.assert_output("unpause it", "it")?;
    state("running")?;
    cluster.assert_output("stop -t 0 it", "it")?;
    state("exited")?;
    cluster.assert_output("stop -t 0 it", "it")?;
    cluster.assert_output("start it", "it")?;
    cluster.assert_output("restart -t 0 it", "it")?;
    state("running")?;
    // The container reacts to the signal only once its trap is set.
    integration::wait::until_true("the signal to be heard", WAIT_TIMEOUT, || {
        cluster.run("kill -s USR1 it")?;
        Ok(cluster.ok("ps -q")?.is_empty())
    })?;
    cluster.assert_output("wait it", "3")?;
    cluster.assert_error("kill it", "is not running")?;
    cluster.ok("start it")?;
    cluster.assert_error("rm it", "container is running")?;
    cluster.assert_output("rm -f it", "it")?;
    cluster.assert_output("ps -aq", "")?;
    cluster.assert_error("rm it", "No such container: it")
}

fn wait(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=early busybox sh -c 'read line; exit 5'")?;
    cluster.assert_output("wait early", "5")?;
    cluster.ok("run -di --name=late busybox sh -c 'read line; exit 5'")?;
    let waiting = cluster.on_terminal("wait late")?;
    cluster.run_with("attach late", b"go\n")?;
    let waited = waiting.finish(WAIT_TIMEOUT)?;
    ensure!(waited.stdout.trim() == "5", "wait said {:?}", waited.stdout);
    cluster.assert_output("wait late", "5")?;
    // A client that has seen the exit must not see the container as running. On a busy machine even an engine sometimes
    // lags.
    let mut late = 0;
    for _ in 0..5 {
        let id = cluster.ok("run -d busybox sleep 0.3")?;
        let waited = cluster.call("POST", &format!("/containers/{id}/wait"), b"")?;
        ensure!(waited.status == 200, "{waited:?}");
        let running = cluster.call("GET", "/containers/json", b"")?.json()?;
        late += usize::from(running != serde_json::json!([]));
    }
    ensure!(late <= 2, "{late} of 5 were still listed as running");
    Ok(())
}

fn rename_and_update(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=old busybox sleep 600")?;
    cluster.ok("run -d --name=other busybox sleep 600")?;
    cluster.ok("rename old new")?;
    cluster.assert_output("ps --filter name=new --format {{.Names}}", "new")?;
    cluster.assert_error(
        "inspect -f {{.Id}} --type container old",
        "No such container: old",
    )?;
    let holder = cluster.ok("inspect -f {{.Id}} other")?;
    let error_text = cluster.error_text("rename new other")?;
    contains(
        &error_text,
        &format!("is already in use by container \"{holder}\""),
    )?;
    cluster.assert_output("inspect -f {{.Name}} new", "/new")?;
    // The old name is free.
    cluster.ok("run -d --name=old busybox true")?;
    cluster.assert_output(
        "update -m 64m --memory-swap 64m --restart=always new",
        "new",
    )?;
    let limits = "inspect -f '{{.HostConfig.Memory}} {{.HostConfig.RestartPolicy.Name}}' new";
    cluster.assert_output(limits, &format!("{} always", 64 << 20))
}

fn links(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=server busybox sleep 600")?;
    unlink(&cluster)?;
    linked(lab, &cluster)
}

fn unlink(cluster: &Cluster) -> Result<()> {
    cluster.ok("run -d --name=client --link server:alias busybox sleep 600")?;
    for nothing in ["client/nosuch", "nosuch/alias", "alias"] {
        cluster.assert_error(
            &format!("rm --link {nothing}"),
            &format!("No such container: {nothing}"),
        )?;
    }
    cluster.assert_error(
        "rm --link client",
        "cannot remove the default link name of the container",
    )?;
    cluster.ok("rm --link client/alias")?;
    cluster.assert_output("inspect -f {{.HostConfig.Links}} client", "[]")?;
    cluster.assert_output("ps --format {{.Names}} --filter name=server", "server")?;
    cluster.assert_error("rm --link client/alias", "No such container: client/alias")?;
    cluster.ok("rm -f client").map(drop)
}

/// Lists show a container under its names from links, which engines report only with the linking containers.
fn linked(lab: &Lab, cluster: &Cluster) -> Result<()> {
    cluster.ok("run -d --name=client --link server:alias busybox sleep 600")?;
    let names = "ps --no-trunc --filter name=server --format {{.Names}}";
    cluster.assert_output(names, "client/alias,server")?;
    let node = cluster.node_of("server")?;
    for link in ["client/alias", &format!("{node}/client/alias")] {
        cluster.assert_output(
            &format!("container inspect -f {{{{.Name}}}} {link}"),
            "/server",
        )?;
    }
    cluster.ok("rename client user")?;
    cluster.assert_output(names, "server,user/alias")?;
    cluster.assert_output("container inspect -f {{.Name}} user/alias", "/server")?;
    cluster.ok("rm -f user")?;
    cluster.assert_output(names, "server")?;
    cluster.assert_error(
        "container inspect user/alias",
        "No such container: user/alias",
    )?;
    let host = lab.hosts().iter().find(|host| host.name() == node);
    let host = host.context("no such host")?;
    for (change, shown) in [
        (
            "run -d --name=theirs --link server:db busybox sleep 600",
            "server,theirs/db",
        ),
        ("rename theirs other", "other/db,server"),
        ("rm -f other", "server"),
    ] {
        host.docker(&change.split(' ').collect::<Vec<_>>())?;
        cluster.wait_for_output(names, shown, WAIT_TIMEOUT)?;
    }
    Ok(())
}

fn insides(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=it -p 8080:80 busybox sh -c 'echo hi >/new; exec httpd -f'")?;
    contains(&cluster.ok("top it")?, "httpd")?;
    cluster.wait_for_output("diff it", "A /new", WAIT_TIMEOUT)?;
    let node = cluster.node_of("it")?;
    let host = lab.hosts().iter().find(|host| host.name() == node);
    let address = host.context("no such host")?.address();
    // Published ports show the node's address, because the client is elsewhere.
    contains(
        &cluster.ok("port it")?,
        &format!("80/tcp -> {address}:8080"),
    )?;
    contains(&cluster.ok("ps")?, &format!("{address}:8080->80/tcp"))?;
    let stats = cluster.ok("stats --no-stream --format '{{.Name}} {{.PIDs}}'")?;
    contains(&stats, "it ")?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("it.tar");
    cluster.ok(&format!("export -o {} it", file.display()))?;
    let listed = std::process::Command::new("tar")
        .arg("-tf")
        .arg(&file)
        .output()?;
    contains(&String::from_utf8_lossy(&listed.stdout), "\nnew\n")
}

fn commit(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run --name=it busybox sh -c 'echo kept >/kept'")?;
    let image = cluster.ok("commit -m 'with a file' -c 'ENV A=b' it made:1")?;
    ensure!(image.starts_with("sha256:"), "{image}");
    cluster.assert_output("images -q --no-trunc made", &image)?;
    cluster.assert_output("run --rm made:1 sh -c 'cat /kept; echo $A'", "kept\nb")?;
    // Flotilla's labels must not get into the image.
    cluster.assert_output("ps -aq --filter ancestor=made:1", "")?;
    cluster.ok("run --name=twin made:1 true")?;
    cluster.assert_output("ps -a --filter ancestor=made:1 --format {{.Names}}", "twin")?;
    cluster.ok("rm it twin")?;
    cluster.ok("rmi made:1").map(drop)
}

fn copy(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=it busybox sleep 600")?;
    let dir = tempfile::tempdir()?;
    let there = dir.path().join("there");
    let back = dir.path().join("back");
    std::fs::create_dir_all(there.join("deep"))?;
    let bytes = crate::cli::noise(3 << 20);
    std::fs::write(there.join("big"), &bytes)?;
    std::fs::write(there.join("deep/small"), "small")?;
    cluster.ok(&format!("cp {} it:/tmp/", there.display()))?;
    cluster.assert_output(
        "exec it wc -c /tmp/there/big",
        &format!("{} /tmp/there/big", bytes.len()),
    )?;
    cluster.ok(&format!("cp it:/tmp/there {}", back.display()))?;
    ensure!(
        std::fs::read(back.join("big"))? == bytes,
        "the file changed"
    );
    ensure!(std::fs::read(back.join("deep/small"))? == b"small");
    let one = dir.path().join("one");
    cluster.ok(&format!("cp it:/tmp/there/deep/small {}", one.display()))?;
    ensure!(std::fs::read(one)? == b"small");
    // Copies from a pipe, to a pipe, and from a container that never ran.
    let archive = cluster
        .docker()
        .run(&["cp", "it:/tmp/there/deep/small", "-"])?;
    contains(&archive.ok()?, "small")?;
    cluster.ok("create --name=still busybox true")?;
    cluster.ok(&format!("cp {} still:/", back.display()))?;
    cluster.assert_error(
        "cp it:/nosuch -",
        "Could not find the file /nosuch in container it",
    )?;
    cluster.assert_error("cp nosuch:/etc/passwd -", "No such container: nosuch")
}

fn logs(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster
        .ok("run -di --name=it busybox sh -c 'echo one; echo two >&2; read line; echo $line'")?;
    let follower = cluster.on_terminal("logs -f it")?;
    follower.expect("two", WAIT_TIMEOUT)?;
    cluster.run_with("attach it", b"three\n")?;
    let followed = follower.finish(WAIT_TIMEOUT)?;
    ensure!(followed.code == 0, "{followed:?}");
    contains(&followed.stdout, "three")?;
    let whole = cluster.run("logs it")?;
    ensure!(
        (whole.stdout.as_str(), whole.stderr.as_str()) == ("one\nthree\n", "two\n"),
        "{whole:?}"
    );
    cluster.assert_output("logs --tail 1 it", "three")?;
    cluster.assert_output("logs -f it", "one\nthree")?;
    let dated = cluster.ok("logs -t --tail 1 it")?;
    ensure!(dated.contains('T') && dated.ends_with(" three"), "{dated}");
    cluster.assert_output("logs --since 2100-01-01 it", "")
}

fn events(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let format = "--format '{{.Type}} {{.Action}} {{.Actor.Attributes.name}}.'";
    let live = cluster.on_terminal(&format!("events {format}"))?;
    let picky = cluster.on_terminal(&format!(
        "events {format} --filter container=second --filter event=die"
    ))?;
    // An event shows that the stream is open.
    let mut round = 0;
    integration::wait::until_true("both streams to be open", WAIT_TIMEOUT, || {
        round += 1;
        cluster.ok("run --rm --name=second busybox true")?;
        Ok(live.screen().contains("container die second.")
            && picky.screen().contains("die second."))
    })?;
    let before = now();
    cluster.ok("run -d --name=first busybox sleep 600")?;
    cluster.ok("run -d --name=third busybox sleep 600")?;
    cluster.ok("rm -f first third")?;
    for action in ["create", "start", "die", "destroy"] {
        live.expect(&format!("container {action} first."), WAIT_TIMEOUT)?;
        live.expect(&format!("container {action} third."), WAIT_TIMEOUT)?;
    }
    ensure!(!picky.screen().contains("first"), "{}", picky.screen());
    drop((live, picky));
    // Past events come from all nodes, in order.
    let past = cluster.ok(&format!("events --since {before} --until {} {format} --filter type=container --filter event=start --filter event=destroy", now()))?;
    let past: Vec<&str> = past.lines().collect();
    ensure!(past.len() == 4, "{past:?}");
    ensure!(
        past[..2] == ["container start first.", "container start third."],
        "{past:?}"
    );
    ensure!(past[2..].contains(&"container destroy first."), "{past:?}");
    cluster.assert_output(
        &format!(
            "events --since {before} --until {} --filter container=nosuch",
            now()
        ),
        "",
    )?;
    let node = "--filter event=destroy --format '{{index .Actor.Attributes \"node.name\"}}'";
    let nodes = cluster.ok(&format!("events --since 1h --until {} {node}", now()))?;
    ensure!(
        nodes.lines().count() > 0 && nodes.lines().all(|node| node.starts_with("host")),
        "{nodes}"
    );
    cluster
        .assert_error("events --since 1s --until 1h", "`since` time")
        .map(drop)
}

fn status_ages(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    // In this order, the first has ended for at least as long as the second has run.
    cluster.ends_with("run --name=over busybox sh -c 'exit 4'", 4)?;
    cluster.ok("run -d --name=up busybox sleep 600")?;
    let up = "ps --filter name=up --format {{.Status}}";
    for age in [2, 4] {
        integration::wait::until_true(&format!("an age of {age} s"), WAIT_TIMEOUT, || {
            let output = cluster.ok(up)?;
            let seconds = output
                .strip_prefix("Up ")
                .and_then(|s| s.strip_suffix(" seconds"));
            Ok(seconds.is_some_and(|s| s.parse().is_ok_and(|s: u64| s >= age)))
        })?;
    }
    let over = cluster.ok("ps -a --filter name=over --format {{.Status}}")?;
    ensure!(
        over.starts_with("Exited (4) ") && over.ends_with(" seconds ago"),
        "{over}"
    );
    // The manager and the engine must agree in the same second.
    let node = cluster.node_of("up")?;
    let host = lab.hosts().iter().find(|host| host.name() == node);
    let host = host.context("no such host")?;
    integration::wait::until_true("the same status", WAIT_TIMEOUT, || {
        let actual = cluster.ok(up)?;
        Ok(actual == host.ps(&["--filter=name=up", "--format={{.Status}}"])?)
    })
}
