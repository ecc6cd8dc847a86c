//! Node and manager failures: the rest of the cluster keeps working, nothing hangs, and recovered nodes are used again.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::lab::{Host, Lab};
use integration::wait;
use integration::wire::{self, Wire};

use crate::cli::{WAIT_TIMEOUT, contains};

/// Timeout for detecting a loss: the timeout, the interval of probes, and some time for a busy machine.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(12);
/// Timeout for any command while a node is being lost.
const AT_ONCE: Duration = Duration::from_secs(2);
/// Timeout for a request to a node that was just lost. It may wait until the loss is detected.
const LOST_NODE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time until an engine that responds again is ready.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("a_hung_node_blocks_no_clients", |lab: &Lab| {
            lost(lab, Host::hang, true)
        }),
        case("a_partitioned_node_blocks_no_clients", |lab: &Lab| {
            lost(lab, Host::cut, true)
        }),
        case("a_killed_engine_blocks_no_clients", |lab: &Lab| {
            lost(lab, Host::kill_engine, false)
        }),
        case("a_powered_off_node_blocks_no_clients", |lab: &Lab| {
            lost(lab, Host::power_off, false)
        }),
        case("a_gracefully_stopped_node_rejoins", stopped),
        case("removal_on_a_lost_node_is_deferred", removed_while_down),
        case("a_name_on_a_lost_node_stays_taken", name_while_down),
        case("lists_work_with_all_nodes_lost", all_lost),
        case("a_manager_starts_before_its_engines", engines_late),
        case("out_of_band_changes_are_detected", out_of_band),
        case(
            "engines_with_the_same_hostname_are_distinguished",
            same_hostname,
        ),
        case("a_killed_manager_recovers_its_state", manager_killed),
        case(
            "a_manager_killed_during_creates_loses_none",
            manager_killed_during_creates,
        ),
        case("a_stopped_manager_lets_streams_finish", manager_stopped),
    ]
}

/// Starts one container on each node, never to be rescheduled. Returns the name of the one on `host`.
fn one_each(cluster: &Cluster, host: &Host) -> Result<String> {
    for number in 0..cluster.size() {
        cluster.ok(&format!(
            "run -d --restart=always -l com.flotilla.on-node-loss=hold --stop-signal=KILL --name=on-{number} busybox sh -c 'echo begun; exec sleep 600'"
        ))?;
    }
    let filter = format!("ps --filter node={} --format {{{{.Names}}}}", host.name());
    let name = cluster.ok(&filter)?;
    ensure!(
        name.starts_with("on-") && name.lines().count() == 1,
        "the node has {name:?}"
    );
    Ok(name)
}

/// Runs `docker <line>` and fails if it exceeds the limit.
fn quick(cluster: &Cluster, line: &str, limit: Duration) -> Result<integration::client::Output> {
    let output = cluster.run(line)?;
    ensure!(
        output.took < limit,
        "`docker {line}` took {:?}: {output:?}",
        output.took
    );
    Ok(output)
}

fn is_marked(cluster: &Cluster, name: &str) -> Result<bool> {
    let line = format!("ps -a --filter name={name} --format {{{{.Status}}}}");
    Ok(quick(cluster, &line, AT_ONCE)?
        .ok()?
        .starts_with("Host Down (last seen "))
}

fn lost(lab: &Lab, break_it: fn(&Host) -> Result<()>, keeps_running: bool) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    let name = one_each(&cluster, host)?;
    // A wait is open once its headers have arrived, a log once it has shown something.
    let mut waiting = Wire::open(&cluster.manager.tcp())?;
    waiting.request("POST", &format!("/containers/{name}/wait"), &[], b"")?;
    let head = waiting.head()?;
    ensure!(head.status == 200, "{head:?}");
    let following = cluster.on_terminal(&format!("logs -f {name}"))?;
    following.expect("begun", WAIT_TIMEOUT)?;
    let started = Instant::now();
    break_it(host)?;
    let inspected = quick(
        &cluster,
        &format!("container inspect {name}"),
        LOST_NODE_TIMEOUT,
    )?;
    let output = format!("{}{}", inspected.stdout, inspected.stderr);
    contains(&output, "node host2 is not reachable")?;
    wait::until_true("the loss to be noticed", DETECTION_TIMEOUT, || {
        is_marked(&cluster, &name)
    })?;
    let noticed = started.elapsed();
    ensure!(noticed < DETECTION_TIMEOUT, "it took {noticed:?} to notice");
    let others = quick(&cluster, "ps --format {{.Names}}", AT_ONCE)?.ok()?;
    ensure!(
        others.lines().count() == 2 && !others.contains(&name),
        "{others}"
    );
    for line in ["logs", "stop -t 0", "exec -d", "top"] {
        let tail = if line.starts_with("exec") {
            " true"
        } else {
            ""
        };
        let refused = quick(&cluster, &format!("{line} {name}{tail}"), AT_ONCE)?.error_text()?;
        contains(&refused, "node host2")?;
    }
    let response = cluster.call("GET", &format!("/containers/{name}/json"), b"")?;
    let state = &response.json()?["State"];
    ensure!(
        state["Status"] == "dead" && state["ExitCode"] == 125,
        "{state}"
    );
    let listed = cluster.call("GET", "/containers/json?all=1", b"")?;
    for response in [response, listed] {
        let partial = response
            .header("x-cluster-partial")
            .context("nothing says that a node is missing")?;
        contains(partial, "host2")?;
    }
    let info = quick(&cluster, "info", AT_ONCE)?.ok()?;
    contains(&info, "└ Status: Down (")?;
    // New containers go to other nodes at once.
    for round in 0..4 {
        let started = Instant::now();
        cluster.ok(&format!("run -d --name=new-{round} busybox sleep 600"))?;
        ensure!(
            started.elapsed() < DETECTION_TIMEOUT,
            "a run took {:?}",
            started.elapsed()
        );
        ensure!(cluster.node_of(&format!("new-{round}"))? != host.name());
    }
    let waited = waiting.body(&head).context("a wait on the lost node")?;
    contains(&String::from_utf8_lossy(&waited), "node host2 lost")?;
    following
        .finish(WAIT_TIMEOUT)
        .context("`docker logs -f` on the lost node")?;
    host.recover()?;
    cluster.wait_until_ready(3)?;
    let line = format!("ps --filter name={name} --format {{{{.State}}}}");
    cluster.wait_for_output(&line, "running", RECOVERY_TIMEOUT)?;
    cluster.assert_output(&format!("exec {name} echo hi"), "hi")?;
    if keeps_running {
        let status = cluster.ok(&format!("inspect -f {{{{.RestartCount}}}} {name}"))?;
        ensure!(status == "0", "it was restarted: {status}");
    }
    ensure!(
        cluster.ok("ps -q")?.lines().count() == 7,
        "not all are listed"
    );
    cluster.ok(&format!("rm -f {name}")).map(drop)
}

fn stopped(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    let name = one_each(&cluster, host)?;
    host.stop_engine()?;
    wait::until_true("the loss to be noticed", DETECTION_TIMEOUT, || {
        is_marked(&cluster, &name)
    })?;
    host.start_engine()?;
    let line = format!("ps --filter name={name} --format {{{{.State}}}}");
    cluster.wait_for_output(&line, "running", RECOVERY_TIMEOUT)
}

fn removed_while_down(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    let name = one_each(&cluster, host)?;
    let id = cluster.ok(&format!("inspect -f {{{{.Id}}}} {name}"))?;
    host.cut()?;
    wait::until_true("the loss to be noticed", DETECTION_TIMEOUT, || {
        is_marked(&cluster, &name)
    })?;
    cluster.assert_error(&format!("rm {name}"), "node host2")?;
    quick(&cluster, &format!("rm -f {name}"), AT_ONCE)?.ok()?;
    cluster.assert_output(&format!("ps -a --filter name={name} -q"), "")?;
    // The name is free, and the next container with it is a new one.
    let next = cluster.ok(&format!("run -d --name={name} busybox sleep 600"))?;
    ensure!(next != id);
    host.heal()?;
    // Its engine still has the container for a while, but clients do not see it.
    let mut is_shown = false;
    wait::until_true("the removal", RECOVERY_TIMEOUT, || {
        let listed = cluster.call("GET", "/containers/json?all=1", b"")?.text();
        is_shown |= listed.contains(&id);
        Ok(!host.ps(&["-aq", "--no-trunc"])?.contains(&id))
    })?;
    ensure!(!is_shown, "it was listed again as its node came back");
    cluster.wait_until_ready(3)?;
    cluster.assert_output(&format!("ps -a --no-trunc --filter name={name} -q"), &next)
}

fn name_while_down(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let name = one_each(&cluster, lab.host(1))?;
    let id = cluster.ok(&format!("inspect -f {{{{.Id}}}} {name}"))?;
    lab.host(1).cut()?;
    wait::until_true("the loss to be noticed", DETECTION_TIMEOUT, || {
        is_marked(&cluster, &name)
    })?;
    let refused = quick(
        &cluster,
        &format!("run --name={name} busybox true"),
        AT_ONCE,
    )?;
    contains(
        &refused.error_text()?,
        &format!("is already in use by container \"{id}\""),
    )
}

fn all_lost(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let name = one_each(&cluster, lab.host(1))?;
    lab.each(Host::cut)?;
    wait::until_true("the loss to be noticed", DETECTION_TIMEOUT, || {
        Ok(quick(&cluster, "ps -q", AT_ONCE)?.ok()?.is_empty())
    })?;
    ensure!(quick(&cluster, "ps -aq", AT_ONCE)?.ok()?.lines().count() == 3);
    quick(&cluster, "info", AT_ONCE)?.ok()?;
    quick(&cluster, "version", AT_ONCE)?.ok()?;
    quick(&cluster, "images", AT_ONCE)?.ok()?;
    let refused = quick(&cluster, "run busybox true", AT_ONCE)?.error_text()?;
    for host in lab.hosts() {
        contains(&refused, host.name())?;
    }
    let inspected = quick(&cluster, &format!("inspect {name}"), AT_ONCE)?.ok()?;
    contains(&inspected, "is not reachable (last seen ")?;
    lab.each(Host::heal)?;
    cluster.wait_until_ready(3)?;
    cluster.ok("run --rm busybox true").map(drop)
}

fn engines_late(lab: &Lab) -> Result<()> {
    lab.host(1).hang()?;
    lab.host(2).kill_engine()?;
    let manager = integration::flotilla::Flotilla::start(&lab.endpoints(), &[])?;
    let docker = manager.docker()?;
    let run = docker.run(&["run", "-d", "--name=early", "busybox", "sleep", "600"])?;
    ensure!(
        run.took < Duration::from_secs(15),
        "the run took {:?}",
        run.took
    );
    run.ok()?;
    let info = docker.run(&["info"])?.ok()?;
    contains(&info, "└ Status: Joining (")?;
    lab.host(1).resume()?;
    lab.host(2).start_engine()?;
    wait::until_true("all nodes to join", RECOVERY_TIMEOUT, || {
        let info = docker.run(&["info"])?.ok()?;
        Ok(info.matches("└ Status: Ready").count() == 3)
    })
}

fn out_of_band(lab: &Lab) -> Result<()> {
    const BOUND: Duration = Duration::from_secs(5);
    let cluster = Cluster::over(lab)?;
    let host = lab.host(2);
    let mut worst = Duration::ZERO;
    let mut step = |arguments: &[&str], filter: &str, expected: &str| -> Result<()> {
        host.docker(arguments)?;
        let done = Instant::now();
        let filter = filter
            .replace('"', "%22")
            .replace('{', "%7B")
            .replace('}', "%7D");
        let path = format!("/containers/json?all=1&filters={filter}");
        wait::until_true(&format!("{arguments:?} to show"), BOUND, || {
            let list = wire::call(&cluster.manager.tcp(), "GET", &path, b"")?.json()?;
            let state = list[0]["State"].as_str().unwrap_or("none");
            Ok(state == expected)
        })?;
        worst = worst.max(done.elapsed());
        Ok(())
    };
    let old = r#"{"name":["^/theirs$"]}"#;
    let new = r#"{"name":["^/renamed$"]}"#;
    step(
        &["create", "--name=theirs", "busybox", "sleep", "600"],
        old,
        "created",
    )?;
    step(&["start", "theirs"], old, "running")?;
    step(&["pause", "theirs"], old, "paused")?;
    step(&["unpause", "theirs"], old, "running")?;
    step(&["rename", "theirs", "renamed"], new, "running")?;
    step(&["kill", "renamed"], new, "exited")?;
    step(&["rm", "renamed"], new, "none")?;
    println!("the slowest change showed after {worst:?}");
    Ok(())
}

fn same_hostname(lab: &Lab) -> Result<()> {
    let name = |host: &Host, name: &str| -> Result<()> {
        let status = host.command("hostname")?.arg(name).status()?;
        ensure!(status.success(), "the host keeps its name");
        Ok(())
    };
    name(lab.host(1), "host1")?;
    let outcome = (|| {
        let cluster = Cluster::over(lab)?;
        let rows = cluster.call("GET", "/info", b"")?.json()?["SystemStatus"].clone();
        let endpoints = lab.endpoints();
        let nodes: Vec<String> = rows
            .as_array()
            .into_iter()
            .flatten()
            .filter(|row| endpoints.iter().any(|endpoint| row[1] == **endpoint))
            .filter_map(|row| Some(row[0].as_str()?.trim().to_owned()))
            .collect();
        let mut distinct = nodes.clone();
        distinct.sort();
        distinct.dedup();
        ensure!(
            nodes.len() == 3 && distinct.len() == 3,
            "the nodes are {nodes:?}"
        );
        for number in 0..3 {
            cluster.ok(&format!("run -d --name=on-{number} busybox sleep 600"))?;
        }
        for node in &distinct {
            let there = cluster.ok(&format!("ps -q --filter node={node}"))?;
            ensure!(there.lines().count() == 1, "{node} has {there:?}");
        }
        Ok(())
    })();
    name(lab.host(1), "host2")?;
    outcome
}

fn manager_killed(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    for number in 0..3 {
        cluster.ok(&format!(
            "run -d --name=run-{number} -l n={number} busybox sleep 600"
        ))?;
    }
    cluster.ok("create --name=made busybox true")?;
    cluster.ends_with("run --name=over busybox sh -c 'exit 3'", 3)?;
    let format = "ps -a --no-trunc --format '{{.ID}} {{.Names}} {{.State}} {{.Label \"com.flotilla.node\"}}'";
    let before = cluster.ok(format)?;
    cluster.manager.kill()?;
    // Containers keep running meanwhile.
    let node = before
        .lines()
        .find(|line| line.contains("run-1"))
        .and_then(|line| line.rsplit(' ').next());
    let host = lab
        .hosts()
        .iter()
        .find(|host| Some(host.name()) == node)
        .context("no such host")?;
    host.docker(&["rm", "-f", "run-1"])?;
    host.docker(&["run", "-d", "--name=theirs", "busybox", "sleep", "600"])?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    let after = cluster.ok(format)?;
    for line in before.lines().filter(|line| !line.contains("run-1")) {
        contains(&after, line)?;
    }
    ensure!(!after.contains("run-1"), "{after}");
    contains(&after, " theirs running ")?;
    for name in ["run-0", "run-2", "made", "over", "theirs"] {
        cluster.assert_error(
            &format!("create --name={name} busybox true"),
            "is already in use by container",
        )?;
    }
    cluster.ok("create --name=run-1 busybox true")?;
    cluster.assert_output("stop -t 0 run-0", "run-0")?;
    cluster.ok("start made over run-0")?;
    cluster.ok("rm -f run-0 run-1 run-2 made over theirs")?;
    cluster.assert_output("ps -aq", "")?;
    cluster.ok("create --name=run-0 busybox true").map(drop)
}

fn manager_killed_during_creates(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    let endpoint = cluster.manager.tcp();
    let acknowledged = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..4)
            .map(|client| {
                let endpoint = endpoint.clone();
                scope.spawn(move || {
                    let mut created = Vec::new();
                    for number in 0.. {
                        let path = format!("/containers/create?name=c-{client}-{number}");
                        let body = br#"{"Image":"busybox","Cmd":["true"]}"#;
                        // The manager is stopped during the loop. After that no container is created.
                        let Ok(response) = wire::call(&endpoint, "POST", &path, body) else {
                            break;
                        };
                        let id = response
                            .json()
                            .ok()
                            .and_then(|body| Some(body["Id"].as_str()?.to_owned()));
                        created.extend(id.map(|id| (format!("/c-{client}-{number}"), id)));
                    }
                    created
                })
            })
            .collect();
        let enough = wait::until_true("some containers", WAIT_TIMEOUT, || {
            let list = wire::call(&endpoint, "GET", "/containers/json?all=1", b"")?.json()?;
            Ok(list.as_array().is_some_and(|list| list.len() >= 12))
        });
        let killed = cluster.manager.kill();
        let created = clients
            .into_iter()
            .flat_map(|client| client.join().expect("no panic"));
        let created: Vec<(String, String)> = created.collect();
        enough.and(killed).map(|()| created)
    })?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    let list = cluster.call("GET", "/containers/json?all=1", b"")?.json()?;
    let list = list.as_array().cloned().unwrap_or_default();
    for (name, id) in &acknowledged {
        let found = list.iter().find(|item| item["Id"] == **id);
        let found = found.with_context(|| {
            format!(
                "{name} is lost; {} of {} are there",
                list.len(),
                acknowledged.len()
            )
        })?;
        ensure!(found["Names"][0] == **name, "{found}");
    }
    let mut names: Vec<_> = list
        .iter()
        .map(|item| item["Names"][0].to_string())
        .collect();
    names.sort();
    let all = names.len();
    names.dedup();
    ensure!(names.len() == all, "a name is there twice");
    Ok(())
}

fn manager_stopped(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=it busybox sh -c 'echo begun; sleep 2; echo ended'")?;
    let follower = cluster.on_terminal("logs -f it")?;
    follower.expect("begun", WAIT_TIMEOUT)?;
    cluster.manager.stop()?;
    let followed = follower.finish(WAIT_TIMEOUT)?;
    ensure!(
        followed.code == 0 && followed.stdout.contains("ended"),
        "the stream was cut off: {followed:?}"
    );
    Ok(())
}
