//! Placement of containers, and the messages when no node fits.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::lab::Lab;

use crate::cli::contains;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("nine_containers_spread_over_three_nodes", spread),
        case("nine_containers_at_once_spread_too", spread_at_once),
        case("a_name_in_use_names_its_holder", conflict),
        case("only_one_concurrent_create_gets_a_name", race),
        case("a_published_port_moves_the_next_container", ports),
        case("resources_are_counted", resources),
        case("engine_errors_are_passed_through", engine_messages),
    ]
}

fn counts(cluster: &Cluster) -> Result<BTreeMap<String, usize>> {
    let nodes = cluster.ok("ps --format '{{.Label \"com.flotilla.node\"}}'")?;
    let mut counts = BTreeMap::new();
    for node in nodes.lines() {
        *counts.entry(node.to_owned()).or_default() += 1;
    }
    Ok(counts)
}

fn even(cluster: &Cluster, each: usize) -> Result<()> {
    let counts = counts(cluster)?;
    ensure!(
        counts.len() == cluster.size() && counts.values().all(|&count| count == each),
        "the spread is {counts:?}"
    );
    Ok(())
}

fn spread(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for _ in 0..9 {
        cluster.ok("run -d busybox sleep 600")?;
    }
    even(&cluster, 3)
}

fn spread_at_once(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    std::thread::scope(|scope| {
        let runs: Vec<_> = (0..9)
            .map(|_| scope.spawn(|| cluster.ok("run -d busybox sleep 600")))
            .collect();
        let mut ended = runs.into_iter().map(|run| run.join().expect("no panic"));
        ended.try_for_each(|run| run.map(drop))
    })?;
    even(&cluster, 3)
}

fn conflict(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let holder = cluster.ok("run -d --name=web busybox sleep 600")?;
    for _ in 0..4 {
        let error_text = cluster.error_text("run -d --name=web busybox sleep 600")?;
        contains(
            &error_text,
            &format!(
                "Conflict. The container name \"/web\" is already in use by container \"{holder}\". You have to remove (or rename) that container to be able to reuse that name."
            ),
        )?;
    }
    cluster.ok("rm -f web")?;
    cluster.ok("run -d --name=web busybox sleep 600").map(drop)
}

fn race(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let body = br#"{"Image":"busybox","Cmd":["true"]}"#;
    let responses = std::thread::scope(|scope| {
        let requests: Vec<_> = (0..12)
            .map(|_| scope.spawn(|| cluster.call("POST", "/containers/create?name=only", body)))
            .collect();
        let ended = requests
            .into_iter()
            .map(|call| call.join().expect("no panic"));
        ended.collect::<Result<Vec<_>>>()
    })?;
    let created: Vec<_> = responses
        .iter()
        .filter(|response| response.status == 201)
        .collect();
    ensure!(created.len() == 1, "{} were made", created.len());
    let id = created[0].json()?["Id"].clone();
    let id = id.as_str().unwrap_or_default();
    for response in responses.iter().filter(|response| response.status != 201) {
        ensure!(response.status == 409, "{response:?}");
        contains(
            &response.message()?,
            &format!("in use by container \"{id}\""),
        )?;
    }
    cluster.assert_output("ps -aq --no-trunc", id)?;
    let there = lab.hosts().iter().map(|host| host.ps(&["-aq"]));
    let there: Vec<String> = there.collect::<Result<_>>()?;
    ensure!(there.concat().len() == 12, "the engines have {there:?}");
    Ok(())
}

fn ports(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for name in ["a1", "a2", "a3"] {
        cluster.ok(&format!(
            "run -d --name={name} -p 8080:80 busybox sleep 600"
        ))?;
    }
    even(&cluster, 1)?;
    // As with one engine, the container is created, and its start is refused while the port is taken.
    let error_text = cluster.error_text("run -d --name=a4 -p 8080:80 busybox sleep 600")?;
    contains(&error_text, "port is already allocated (on node host")?;
    contains(&error_text, "port 8080/tcp is taken by container a")?;
    contains(
        &cluster.flotilla("explain a4")?.ok()?,
        "has to wait for them: host1, host2, host3 have port 8080/tcp taken (by a1, a2, a3)",
    )?;
    cluster.assert_output("ps -a --filter name=a4 --format {{.Status}}", "Created")?;
    cluster.ok("rm a4")?;
    cluster.ok("run -d -p 8080:80/udp busybox sleep 600")?;
    let node = cluster.node_of("a2")?;
    cluster.ok("rm -f a2")?;
    cluster.ok("run -d --name=a4 -p 8080:80 busybox sleep 600")?;
    ensure!(cluster.node_of("a4")? == node, "it is on another node");
    Ok(())
}

fn resources(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let memory = cluster.call("GET", "/info", b"")?.json()?["MemTotal"].as_u64();
    let most = memory.unwrap_or_default() / 3 / 10 * 7;
    for name in ["a1", "a2", "a3"] {
        cluster.ok(&format!("run -d --name={name} -m {most} busybox sleep 600"))?;
    }
    even(&cluster, 1)?;
    let line = format!("run -d --name=a4 -m {most} busybox sleep 600");
    cluster.assert_error(&line, "host1, host2, host3 lack memory")?;
    // A container that has ended holds no resources.
    cluster.ok("stop -t 0 a3")?;
    let node = cluster.node_of("a3")?;
    cluster.ok(&line)?;
    ensure!(cluster.node_of("a4")? == node, "it is on another node");
    let error_text = cluster.error_text("start a3")?;
    contains(&error_text, &node)?;
    cluster.ok("rm -f a4")?;
    cluster.ok("start a3").map(drop)
}

fn engine_messages(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for line in [
        "run --memory=1 busybox true",
        "run --name=! busybox true",
        "run --network=nosuch busybox true",
        "run --rm --restart=always busybox true",
        "run --pull=never nosuch true",
        "run -v x:relative busybox true",
        "run --cap-add=NOSUCH busybox true",
        "run --device=/dev/nosuch busybox true",
    ] {
        let actual = cluster.run(line)?;
        let words: Vec<&str> = line.split(' ').collect();
        let reference = lab.host(0).client().run(&words)?;
        ensure!(
            actual.code == reference.code,
            "docker {line}: {actual:?}; an engine: {reference:?}"
        );
        let known = |text: &str| text.lines().next().unwrap_or_default().to_owned();
        ensure!(
            known(&actual.stderr) == known(&reference.stderr),
            "docker {line}: {:?}; an engine: {:?}",
            actual.stderr,
            reference.stderr
        );
    }
    Ok(())
}
