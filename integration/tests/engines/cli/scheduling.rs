//! Scheduling strategies, placement preferences, and explanations of decisions.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{self, Case, case};
use integration::lab::Lab;

use crate::cli::contains;

/// Number of containers that end sequentially; `ENDS` overrides it.
const ENDS: u64 = 16;
/// Maximum time until an image has a copy on a second node.
const COPY_TIMEOUT: Duration = Duration::from_secs(40);
/// Number of clients that create containers at the same time.
const CLIENTS: usize = 16;
/// Number of containers; `CREATES` overrides it.
const CREATES: u64 = 96;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("binpack_can_be_configured", strategies),
        case("affinity_and_anti_affinity_are_honoured", affinities),
        case(
            "anti_affinity_holds_for_concurrent_creates",
            parting_at_once,
        ),
        case("a_decision_is_explained_and_planned", explained),
        case("a_node_loss_plan_classifies_containers", lost),
        case("create_options_survive_a_manager_restart", lost_unseen),
        case("an_explanation_belongs_to_its_container", told_apart),
        case("system_reserves_are_not_allocated", reserved),
        case(
            "overcommit_does_not_apply_to_a_single_container",
            beyond_the_machine,
        ),
        case("capacity_can_be_reserved_for_a_node_loss", survivable),
        case("concurrent_creates_never_overbook", never_overbooked),
        case("capacity_is_freed_on_exit", one_by_one),
    ]
}

fn strategies(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--strategy", "binpack"])?;
    let mut nodes = BTreeSet::new();
    for name in ["a1", "a2", "a3", "a4"] {
        cluster.ok(&format!("run -d --name={name} -m 16m busybox sleep 600"))?;
        nodes.insert(cluster.node_of(name)?);
    }
    ensure!(nodes.len() == 1, "packed onto {nodes:?}");
    contains(&cluster.ok("info")?, " Strategy: binpack\n")?;
    cluster.ok("run -d --name=b1 -l com.flotilla.strategy=spread busybox sleep 600")?;
    ensure!(
        !nodes.contains(&cluster.node_of("b1")?),
        "it was packed too"
    );
    cluster.ok("run -d --name=c1 -l com.flotilla.strategy=random busybox sleep 600")?;
    cluster.assert_error(
        "run -d -l com.flotilla.strategy=most busybox true",
        "label com.flotilla.strategy: `most` is not a valid strategy: use spread, binpack or random",
    )?;
    let settings = cluster.flotilla("settings strategy=spread slots=9")?.ok()?;
    let mut rows = settings.lines().map(|row| row.split_whitespace());
    ensure!(rows.any(|row| row.eq(["slots", "9"])), "{settings}");
    contains(&cluster.ok("info")?, " Strategy: spread\n")?;
    let refused = cluster.flotilla("settings slots=0")?.error_text()?;
    contains(&refused, "slots: `0` must be a number of containers")
}

fn affinities(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=db -l tier=back busybox sleep 600")?;
    let home = cluster.node_of("db")?;
    let id = cluster.ok("inspect -f {{.Id}} db")?;
    let same = |preference: &str, expected: bool| {
        cluster.ok(&format!("run -d --name=it {preference} busybox sleep 600"))?;
        let node = cluster.node_of("it")?;
        cluster.ok("rm -f it")?;
        ensure!(
            (node == home) == expected,
            "{preference}: it is on {node}, db on {home}"
        );
        Ok(())
    };
    // The handler script `affinities` has the other forms.
    same(&format!("-e affinity:container=={id}"), true)?;
    same("-e affinity:tier!=back", false)?;
    // An image that only one node has.
    lab.host(1).docker(&["tag", "busybox", "only:there"])?;
    let probe = || {
        let output = cluster.run("create --name=z1 -e affinity:image==only busybox true")?;
        Ok(output.code == 0)
    };
    let seen = integration::wait::until_true("the tag is seen", crate::cli::WAIT_TIMEOUT, probe);
    lab.host(1).docker(&["rmi", "only:there"])?;
    seen?;
    ensure!(cluster.node_of("z1")? == "host2", "it is on another node");
    let output = cluster.run("create --name=r1 -e reschedule:on-node-failure busybox true")?;
    ensure!(output.stderr.is_empty(), "{output:?}");
    // The affinity becomes a label and is removed from the container's environment.
    cluster.ok("run -d --name=y1 -e affinity:container==db busybox sleep 600")?;
    let labels = cluster.ok("inspect -f '{{json .Config.Labels}} {{json .Config.Env}}' y1")?;
    contains(
        &labels,
        r#""com.docker.swarm.affinities":"[\"container==db\"]""#,
    )?;
    contains(&labels, r#"["affinity:container==db""#)?;
    let inside = cluster.ok("exec y1 env")?;
    ensure!(!inside.contains("affinity:container"), "{inside}");
    Ok(())
}

fn parting_at_once(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let line = "run -d -l app=web -e affinity:app!=web busybox sleep 600";
    let outputs = std::thread::scope(|scope| {
        let runs: Vec<_> = (0..5).map(|_| scope.spawn(|| cluster.run(line))).collect();
        let ended = runs.into_iter().map(|run| run.join().expect("no panic"));
        ended.collect::<Result<Vec<_>>>()
    })?;
    let ran = outputs.iter().filter(|output| output.code == 0).count();
    ensure!(ran == 3, "{ran} of five ran: {outputs:?}");
    let nodes = cluster.ok("ps -f label=app=web --format '{{.Label \"com.flotilla.node\"}}'")?;
    let nodes: BTreeSet<&str> = nodes.lines().collect();
    ensure!(nodes.len() == 3, "they are on {nodes:?}");
    cluster.assert_error(line, "excluded by affinity app!=web (have it)")
}

fn explained(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster
        .flotilla("node update host2 --label-add zone=b")?
        .ok()?;
    cluster
        .ok("run -d --name=web -m 64m --restart=always -e constraint:zone==b busybox sleep 600")?;
    let output = cluster.flotilla("explain web")?.ok()?;
    contains(&output, "web goes to host2")?;
    contains(
        &output,
        "host1, host3 excluded by constraint zone==b (zone is unset)",
    )?;
    cluster.error_text("run -d --name=big -m 999g busybox true")?;
    let output = cluster.flotilla("explain big")?.ok()?;
    contains(&output, "big fits nowhere")?;
    contains(&output, "lack memory (need 999GiB")?;
    let error_text = cluster.flotilla("explain nosuch")?.error_text()?;
    contains(&error_text, "No such container, service or task: nosuch")?;
    let json = cluster
        .call("GET", "/flotilla/v1/decisions/web", b"")?
        .json()?;
    ensure!(json["Node"] == "host2" && json["Fit"] == 1, "{json}");

    let before = cluster.ok("ps -aq")?;
    let output = cluster
        .flotilla("plan --count 2 --memory 1m --constraint zone==b")?
        .ok()?;
    contains(&output, "2 of 2 would fit: host2 2")?;
    // Every container of the plan is placed at random.
    let output = cluster
        .flotilla("plan --count 40 --strategy random")?
        .ok()?;
    for node in ["40 of 40 would fit: host1", "host2", "host3"] {
        contains(output.lines().next().unwrap_or_default(), node)?;
    }
    let output = cluster.flotilla("plan --memory 999g")?.ok()?;
    contains(&output, "0 of 1 would fit")?;
    contains(&output, "lack memory")?;
    let options = "--restart=always --label x=y -e constraint:node==host2";
    cluster.ok(&format!("run -d --name=free {options} busybox sleep 600"))?;
    let output = cluster.flotilla("plan --lose host2")?.ok()?;
    contains(
        &output,
        "Without host2, 0 of its 2 containers could run elsewhere",
    )?;
    contains(
        &output,
        "web: no node fits: host1, host3 excluded by constraint zone==b",
    )?;
    contains(
        &output,
        "free: no node fits: host1, host3 excluded by constraint node==host2",
    )?;
    cluster.ok("rm -f free")?;
    // Containers that are planned for the node are lost with it.
    let output = cluster
        .flotilla("plan --memory 1m --constraint zone==b --lose host2")?
        .ok()?;
    contains(&output, "0 of its 2 containers could run elsewhere")?;
    contains(
        &output,
        "(planned): no node fits: host1, host3 excluded by constraint zone==b",
    )?;
    cluster.assert_output("ps -aq", &before)?;
    lab.host(0)
        .docker(&["create", "--name=own", "busybox", "true"])?;
    cluster.wait_for_output(
        "ps -a -f name=own --format {{.Names}}",
        "own",
        crate::cli::WAIT_TIMEOUT,
    )?;
    contains(
        &cluster.flotilla("explain own")?.error_text()?,
        "own was not scheduled by the cluster: it was created directly on node host1",
    )
}

/// Returns the plan's result for a container of the lost node: `on NODE`, or the reason why it could not run.
fn planned_outcome(output: &str, container: &str) -> Result<String> {
    let lines = output.lines().map(str::trim_start);
    let found = lines.filter_map(|line| line.strip_prefix(container));
    let mut found = found.map(|rest| rest.trim_start_matches([':', ' ']));
    let planned_outcome = found
        .next()
        .with_context(|| format!("{container} is not in: {output}"))?;
    ensure!(
        found.next().is_none(),
        "{container} is there twice: {output}"
    );
    Ok(planned_outcome.to_owned())
}

fn lost(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let run = |name: &str, options: &str| {
        let home = "-e constraint:node==~host1";
        cluster.ok(&format!(
            "run -d --restart=always --name={name} {home} {options} busybox sleep 600"
        ))?;
        ensure!(cluster.node_of(name)? == "host1", "{name} is elsewhere");
        Ok(())
    };
    let lose = || cluster.flotilla("plan --lose host1")?.ok();
    let own = lab.host(0);
    own.docker(&["run", "-d", "--name=own", "busybox", "sleep", "600"])?;
    own.docker(&[
        "commit",
        "--change=LABEL com.flotilla.constraint=zone==nowhere",
        "own",
        "labelled",
    ])?;
    run("web", "")?;
    run("side", "--network=container:web")?;
    run("peek", "--pid=container:web")?;
    run("anon", "-v /data")?;
    run("from", "--volumes-from=anon")?;
    run("db", "-v data:/data")?;
    run("app", "--link=db")?;
    run("near", "-m 64m -e affinity:container==web")?;
    cluster.ok("run -d --name=job -e constraint:node==~host1 busybox sleep 600")?;
    cluster.ok("create --name=idle -e constraint:node==~host1 busybox true")?;
    // Other containers have the port on both other nodes. A port that is only exposed does not prevent the move.
    let exposing = "--network=host --expose=9072";
    run("hint", exposing)?;
    for node in ["host2", "host3"] {
        let options = format!("{exposing} -e constraint:node=={node}");
        cluster.ok(&format!("run -d {options} busybox sleep 600"))?;
    }
    let image = || Ok(cluster.run("image inspect labelled")?.code == 0);
    integration::wait::until_true("the image is seen", crate::cli::WAIT_TIMEOUT, image)?;
    let options = "--restart=always -e constraint:node==~host1";
    cluster.ok(&format!(
        "run -d --name=wanted {options} labelled sleep 600"
    ))?;
    // Its image is copied to a second node before long.
    integration::wait::until_true("the image to have a second copy", COPY_TIMEOUT, || {
        Ok(planned_outcome(&lose()?, "wanted")?.starts_with("on host"))
    })?;
    cluster.wait_for_output(
        "ps -f name=own --format {{.Names}}",
        "own",
        crate::cli::WAIT_TIMEOUT,
    )?;
    let output = lose()?;
    for (container, expected) in [
        ("anon", "an anonymous volume is on that node only"),
        ("from", "an anonymous volume is on that node only"),
        ("db", "volume data is on that node only"),
        ("app", "it stays with db: volume data is on that node only"),
        ("own", "it was created directly on that node"),
        ("job", "it has no restart policy"),
    ] {
        let planned_outcome = planned_outcome(&output, container)?;
        ensure!(
            planned_outcome.starts_with(expected),
            "{container}: {planned_outcome}"
        );
    }
    for container in ["web", "side", "peek", "near", "hint", "wanted"] {
        let planned_outcome = planned_outcome(&output, container)?;
        ensure!(
            planned_outcome.starts_with("on host"),
            "{container}: {planned_outcome}"
        );
    }
    ensure!(
        planned_outcome(&output, "idle").is_err(),
        "what does not run is lost"
    );
    for beside in ["side", "peek", "near"] {
        ensure!(
            planned_outcome(&output, beside)? == planned_outcome(&output, "web")?,
            "{output}"
        );
    }
    cluster.ok("stop -t 0 web")?;
    let planned_outcome = planned_outcome(&lose()?, "side")?;
    ensure!(
        planned_outcome == "it needs web, which does not run",
        "{planned_outcome}"
    );
    own.docker(&["rm", "-f", "own"])?;
    cluster.ok("rm -f wanted")?;
    own.docker(&["rmi", "labelled"])?;
    // The same in a cluster without another node.
    drop(cluster);
    let alone = Cluster::of(&[lab.host(1).tcp()], &[])?;
    alone.ok("run -d --restart=always --name=web busybox sleep 600")?;
    let name = alone.node_of("web")?;
    let output = alone.flotilla(&format!("plan --lose {name}"))?.ok()?;
    contains(&output, "web: no node would be left")
}

fn lost_unseen(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    let options = "--restart=always -e constraint:node==host1";
    cluster.ok(&format!("run -d --name=pinned {options} busybox sleep 600"))?;
    let options = "--restart=always -e constraint:node==~host1";
    cluster.ok(&format!(
        "run -d --name=anon -v /data {options} busybox sleep 600"
    ))?;
    lab.host(0).power_off()?;
    cluster.manager.stop()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(2)?;
    let output = cluster.flotilla("plan --lose host1")?.ok()?;
    contains(
        &output,
        "pinned: no node fits: host2, host3 excluded by constraint node==host1",
    )?;
    contains(&output, "anon: an anonymous volume is on that node only")?;
    lab.host(0).power_on()?;
    cluster.wait_until_ready(3)
}

fn told_apart(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=web -e constraint:node==host2 busybox sleep 600")?;
    cluster.ok("rm -f web")?;
    contains(&cluster.flotilla("explain web")?.ok()?, "web goes to host2")?;
    lab.host(0)
        .docker(&["create", "--name=web", "busybox", "true"])?;
    cluster.wait_for_output(
        "ps -a -f name=web --format {{.Names}}",
        "web",
        crate::cli::WAIT_TIMEOUT,
    )?;
    contains(
        &cluster.flotilla("explain web")?.error_text()?,
        "web was not scheduled by the cluster: it was created directly on node host1",
    )?;
    // Ports exposed on the host's network are only hints, so no container is refused for them.
    for name in ["h1", "h2", "h3", "h4"] {
        let options = "--network=host --expose=9071";
        cluster.ok(&format!("run -d --name={name} {options} busybox sleep 600"))?;
    }
    let output = cluster.flotilla("explain h4")?.ok()?;
    contains(
        &output,
        "it runs anyway, because exposed ports are only a hint",
    )?;
    ensure!(!output.contains("has to wait"), "{output}");
    let json = cluster
        .call("GET", "/flotilla/v1/decisions/h4", b"")?
        .json()?;
    ensure!(
        json["ExposedTaken"].is_string() && json["PortsTaken"].is_null(),
        "{json}"
    );
    Ok(())
}

fn reserved(lab: &Lab) -> Result<()> {
    let memory = {
        let cluster = Cluster::over(lab)?;
        cluster.call("GET", "/info", b"")?.json()?["MemTotal"].as_u64()
    };
    // On each node 200 MiB remain, and containers may reserve half as much again.
    let keep = (memory.unwrap_or_default() / 3)
        .saturating_sub(200 << 20)
        .to_string();
    let settings = [
        "--reserve-memory",
        &keep,
        "--overcommit",
        "0.5",
        "--default-memory",
        "140m",
    ];
    let cluster = Cluster::of(&lab.endpoints(), &settings)?;
    for name in ["a1", "a2", "a3", "a4", "a5", "a6"] {
        cluster.ok(&format!("run -d --name={name} busybox sleep 600"))?;
    }
    cluster.assert_error(
        "run -d busybox true",
        "lack memory (need 140MiB; 20MiB, 20MiB, 20MiB free of 300MiB)",
    )?;
    cluster.assert_error(
        "update -m 170m --memory-swap 400m a1",
        "lacks memory for container a1 to claim 170MiB (need 30MiB more, 20MiB free of 300MiB)",
    )?;
    contains(&cluster.ok("info")?, "└ Reserved Memory: 280MiB / 300MiB\n")?;
    // The memory reservation counts, even after the limit changes.
    cluster.ok("rm -f a6")?;
    cluster.ok("run -d --name=b6 -m 60m --memory-reservation 20m busybox sleep 600")?;
    cluster.ok("update -m 90m --memory-swap 400m b6")?;
    let reserved = |mib: &str| {
        let shown = cluster.ok("info")?;
        contains(&shown, &format!("└ Reserved Memory: {mib}MiB / 300MiB\n"))
    };
    reserved("160")?;
    cluster.ok("update --memory-reservation 30m b6")?;
    reserved("170")?;
    // The same for a change on the node itself, which the manager cannot refuse.
    let host = lab.host_named(&cluster.node_of("b6")?)?;
    for (amount, expected) in [("40m", "180"), ("80m", "220")] {
        host.docker(&["update", "--memory-reservation", amount, "b6"])?;
        integration::wait::until_true("the update is counted", crate::cli::WAIT_TIMEOUT, || {
            Ok(reserved(expected).is_ok())
        })?;
    }
    cluster.assert_error("run -d busybox true", "lack memory (need 140MiB; ")?;
    cluster.ok("rm -f b6")?;
    cluster.ok("run -d --name=a6 busybox sleep 600")?;
    // Unmanaged containers count too, also when a stopped container starts again.
    cluster.ok("stop -t 0 a1")?;
    let node = cluster.node_of("a1")?;
    let host = lab.host_named(&node)?;
    host.docker(&[
        "run",
        "-d",
        "--name=unmanaged",
        "-m",
        "100m",
        "busybox",
        "sleep",
        "600",
    ])?;
    let started = || Ok(cluster.run("start a1")?.code != 0);
    integration::wait::until_true(
        "the unmanaged container is counted",
        crate::cli::WAIT_TIMEOUT,
        || {
            cluster.ok("stop -t 0 a1")?;
            started()
        },
    )?;
    cluster.assert_error(
        "start a1",
        &format!("node {node} lacks memory (need 140MiB, 60MiB free of 300MiB)"),
    )?;
    host.docker(&["rm", "-f", "unmanaged"])?;
    integration::wait::until_true(
        "the unmanaged container is gone",
        crate::cli::WAIT_TIMEOUT,
        || Ok(!started()?),
    )
}

/// A cluster with capacity for one container, and a client that creates the next one as soon as the last one has ended.
fn beyond_the_machine(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--overcommit", "1"])?;
    let memory = cluster.call("GET", "/info", b"")?.json()?["MemTotal"].as_u64();
    let machine = memory.unwrap_or_default() / 3;
    cluster.ok(&format!(
        "run -d --name=it -m {} --memory-swap -1 busybox sleep 600",
        machine - (1 << 20)
    ))?;
    let larger = machine + (1 << 20);
    cluster.assert_error(
        &format!("run -d -m {larger} busybox true"),
        "no node fits: host1, host2, host3 lack memory",
    )?;
    cluster.assert_error(
        &format!("update -m {larger} --memory-swap -1 it"),
        "lacks memory for container it to claim ",
    )?;
    cluster.ok(&format!("update -m {machine} --memory-swap -1 it"))?;
    // The same when it acquires its resources again.
    cluster.ok("stop -t 0 it")?;
    cluster.ok(&format!("update -m {larger} --memory-swap -1 it"))?;
    cluster.assert_error("start it", " lacks memory (need ")
}

fn one_by_one(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&[lab.host(0).tcp()], &[])?;
    let memory = cluster.call("GET", "/info", b"")?.json()?["MemTotal"].as_u64();
    let more_than_half = memory.context("no memory")? / 100 * 60;
    for round in 0..harness::number("ENDS", ENDS)? {
        let (end, seconds) = if round % 2 == 0 {
            ("wait", "0.2")
        } else {
            ("kill", "600")
        };
        let body = serde_json::json!({
            "Image": "busybox", "Cmd": ["sleep", seconds], "HostConfig": { "Memory": more_than_half },
        });
        let created = cluster.call("POST", "/containers/create", body.to_string().as_bytes())?;
        ensure!(created.status == 201, "round {round}: {}", created.text());
        let id = created.json()?["Id"].as_str().context("no id")?.to_owned();
        for change in ["start", end] {
            let response = cluster.call("POST", &format!("/containers/{id}/{change}"), b"")?;
            ensure!(response.status < 300, "round {round}: {}", response.text());
        }
    }
    Ok(())
}

fn survivable(lab: &Lab) -> Result<()> {
    let memory = {
        let cluster = Cluster::over(lab)?;
        cluster.call("GET", "/info", b"")?.json()?["MemTotal"].as_u64()
    };
    // Each node has 200 MiB for containers. If one node may be lost, two nodes' worth can be used.
    let keep = (memory.unwrap_or_default() / 3)
        .saturating_sub(200 << 20)
        .to_string();
    let settings =
        |word| ["--reserve-memory", &keep, "--survive-node-loss", word].map(str::to_owned);
    let begin = |word| {
        let settings = settings(word);
        Cluster::of(&lab.endpoints(), &settings.each_ref().map(String::as_str))
    };
    {
        let cluster = begin("refuse")?;
        let text = cluster.flotilla("plan --count 6 --memory 100m")?.ok()?;
        contains(&text, "4 of 6 would fit")?;
        contains(&text, "The next one would not: with this container on host")?;
        for name in ["a1", "a2", "a3", "a4"] {
            cluster.ok(&format!(
                "run -d --restart=always --name={name} -m 100m busybox sleep 600"
            ))?;
        }
        let error_text = cluster.error_text("run -d -m 100m busybox true")?;
        contains(
            &error_text,
            "would not fit elsewhere if that node was lost (on host",
        )?;
        contains(&error_text, "this container")?;
        contains(&error_text, "survive-node-loss=refuse forbids that")?;
        let text = cluster.flotilla("plan --memory 100m")?.ok()?;
        contains(&text, "0 of 1 would fit\nThe next one would not: ")?;
        contains(&text, "survive-node-loss=refuse forbids that")?;
        cluster.ok("run -d --restart=always --name=b1 busybox sleep 600")?;
        // Updates and starts are checked too. Here a container is alone on its node, which has capacity.
        let homes = ["a1", "a2", "a3", "a4"].into_iter();
        let homes = homes.map(|name| Ok((name, cluster.node_of(name)?)));
        let homes: Vec<(&str, String)> = homes.collect::<Result<_>>()?;
        let alone = homes.iter().find(|(_, home)| {
            let here = homes.iter().filter(|(_, other)| other == home);
            here.count() == 1
        });
        let (alone, home) = alone.context("no container is alone")?;
        let update = |amount: &str| format!("update -m {amount} --memory-swap {amount} {alone}");
        let no_capacity = "would not fit elsewhere if that node was lost";
        cluster.assert_error(&update("150m"), no_capacity)?;
        cluster.ok(&update("90m"))?;
        cluster.ok(&update("100m"))?;
        cluster.ok(&format!("stop -t 0 {alone}"))?;
        cluster.ok(&format!(
            "run -d --name=a5 -m 100m -e constraint:node=={home} busybox sleep 600"
        ))?;
        cluster.assert_error(&format!("start {alone}"), no_capacity)?;
        cluster.ok("rm -f a5")?;
        cluster.ok(&format!("start {alone}"))?;
        let text = cluster.flotilla("plan --lose host1")?.ok()?;
        ensure!(!text.contains("could no longer run"), "{text}");
        cluster.ok("rm -f a1 a2 a3 a4 b1")?;
        // On the empty node, the third container would leave no capacity for the second one. Next to the first one it
        // does.
        for (name, claim) in [("s1", 100), ("s2", 110), ("s3", 100)] {
            cluster.ok(&format!(
                "run -d --name={name} -m {claim}m busybox sleep 600"
            ))?;
        }
        ensure!(cluster.node_of("s3")? == cluster.node_of("s1")?);
        cluster.assert_error(
            "run -d --name=s4 -m 100m busybox true",
            "would not fit elsewhere",
        )?;
        contains(
            &cluster.flotilla("explain s4")?.ok()?,
            "would not fit elsewhere",
        )?;
        cluster.ok("rm -f s1 s2 s3")?;
        // GPUs count like CPU and memory: the second of two is kept for the loss of the first.
        for name in ["host1", "host2"] {
            let line = format!("node update {name} --label-add com.flotilla.resource.gpu=1");
            cluster.flotilla(&line)?.ok()?;
        }
        let gpu = "-l com.flotilla.resource.gpu=1 busybox sleep 600";
        cluster.ok(&format!("run -d --name=g1 {gpu}"))?;
        cluster.assert_error(
            &format!("run -d {gpu}"),
            "would not fit elsewhere if that node was lost",
        )?;
        cluster.ok("rm -f g1")?;
        // A container with a volume on its node cannot move, so it needs no capacity elsewhere.
        for name in ["v1", "v2", "v3"] {
            cluster.ok(&format!(
                "run -d --name={name} -m 150m -v /data busybox sleep 600"
            ))?;
        }
        cluster.ok("run -d --name=v4 -m 40m busybox sleep 600")?;
        let text = cluster.flotilla("plan --lose host1")?.ok()?;
        contains(&text, "an anonymous volume is on that node only")?;
        cluster.ok("rm -f v1 v2 v3 v4")?;
    }
    let cluster = begin("warn")?;
    for name in ["a1", "a2", "a3", "a4"] {
        let output = cluster.run(&format!("run -d --name={name} -m 100m busybox sleep 600"))?;
        ensure!(
            output.code == 0 && !output.stderr.contains("WARNING"),
            "{output:?}"
        );
    }
    let text = cluster.flotilla("plan --memory 100m")?.ok()?;
    contains(&text, "\nWith a warning: with this container on host")?;
    let output = cluster.run("run -d --name=a5 -m 100m busybox sleep 600")?;
    ensure!(output.code == 0, "{output:?}");
    contains(
        &output.stderr,
        "would not fit elsewhere if that node was lost",
    )
}

fn never_overbooked(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let memory = cluster.call("GET", "/info", b"")?.json()?["MemTotal"].as_u64();
    let creates = usize::try_from(harness::number("CREATES", CREATES)?)?.next_multiple_of(CLIENTS);
    // Two thirds of them fit.
    let each = memory.unwrap_or_default() / u64::try_from(creates * 2 / 3)?;
    let body = format!(
        r#"{{"Image":"busybox","Cmd":["true"],"HostConfig":{{"Memory":{each},"MemoryReservation":{each}}}}}"#
    );
    let statuses = std::thread::scope(|scope| {
        let client = || {
            let requests = (0..creates / CLIENTS)
                .map(|_| cluster.call("POST", "/containers/create", body.as_bytes()));
            let responses = requests.collect::<Result<Vec<_>>>()?;
            Ok(responses
                .iter()
                .map(|response| response.status)
                .collect::<Vec<_>>())
        };
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(client)).collect();
        let ended = clients
            .into_iter()
            .map(|client| client.join().expect("no panic"));
        ended.collect::<Result<Vec<_>>>()
    })?
    .concat();
    let created = statuses.iter().filter(|status| **status == 201).count();
    let refused = statuses.iter().filter(|status| **status == 409).count();
    ensure!(created + refused == creates && refused > 0, "{statuses:?}");
    let nodes = cluster.call("GET", "/flotilla/v1/nodes", b"")?.json()?;
    let mut reserved = 0;
    for node in nodes.as_array().into_iter().flatten() {
        let reservations = node["Reserved"]["MemoryBytes"].as_u64().unwrap_or(u64::MAX);
        let has = node["Description"]["Resources"]["MemoryBytes"]
            .as_u64()
            .unwrap_or_default();
        ensure!(reservations <= has, "overbooked: {node}");
        ensure!(
            has - reservations < each,
            "it could have taken one more: {node}"
        );
        reserved += reservations;
    }
    ensure!(
        reserved == each * u64::try_from(created)?,
        "{created} were made, {reserved} is reserved"
    );
    Ok(())
}
