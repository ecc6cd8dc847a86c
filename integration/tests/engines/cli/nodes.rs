//! Nodes that join, leave and change while the manager runs, and the state that survives.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::lab::{Host, Lab};
use integration::wait;
use serde_json::Value;

use crate::cli::{WAIT_TIMEOUT, contains};

/// Timeout for detecting a loss: the timeout, the interval of probes, and some time for a busy machine.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(12);

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("nodes_are_added_listed_changed_and_removed", by_command),
        case("nodes_are_served_as_json", by_api),
        case("invalid_node_requests_are_explained", invalid_requests),
        case("paused_and_drained_nodes_take_no_new_work", paused),
        case("constraints_choose_the_node", constraints),
        case(
            "a_removed_node_keeps_its_containers",
            removed_with_containers,
        ),
        case(
            "a_removed_node_stays_out_until_it_is_added",
            removed_for_good,
        ),
        case(
            "a_rejoining_node_does_not_reclaim_a_reused_name",
            name_given_away,
        ),
        case("labels_and_availability_outlive_the_manager", restarted),
        case(
            "a_node_that_is_down_at_the_start_is_known",
            down_at_the_start,
        ),
        case("an_engine_that_has_not_joined_is_listed", not_joined),
    ]
}

/// Returns a cluster of the first hosts of a lab.
fn cluster_of(lab: &Lab, hosts: usize) -> Result<Cluster> {
    Cluster::of(&lab.endpoints()[..hosts], &[])
}

fn node(cluster: &Cluster, name: &str) -> Result<Value> {
    let path = format!("/flotilla/v1/nodes/{name}");
    cluster.call("GET", &path, b"")?.json()
}

fn state(cluster: &Cluster, name: &str) -> Result<String> {
    let state = node(cluster, name)?["Status"]["State"].clone();
    Ok(state.as_str().unwrap_or_default().to_owned())
}

/// Returns the memory that a node's containers use.
fn node_used(cluster: &Cluster, name: &str) -> Result<Value> {
    let nodes = cluster
        .call("GET", "/flotilla/v1/nodes?usage=1", b"")?
        .json()?;
    let mut nodes = nodes.as_array().into_iter().flatten();
    let node = nodes.find(|node| node["Spec"]["Name"] == name);
    Ok(node.context("no such node")?["UsedMemoryBytes"].clone())
}

/// Returns the line of a table that contains `what`, with single spaces between its words.
fn line_of(table: &str, what: &str) -> Result<String> {
    let line = table.lines().find(|line| line.contains(what));
    let line = line.with_context(|| format!("{what} is not in\n{table}"))?;
    Ok(line.split_whitespace().collect::<Vec<_>>().join(" "))
}

fn by_command(lab: &Lab) -> Result<()> {
    let cluster = cluster_of(lab, 2)?;
    let third = lab.host(2);
    let endpoint = third.tcp();
    let table = cluster.flotilla("node ls")?.ok()?;
    ensure!(table.lines().count() == 3, "{table}");
    contains(&line_of(&table, "NAME")?, "STATUS")?;
    contains(&line_of(&table, &lab.host(0).tcp())?, "host1 Ready active")?;
    let added = cluster.flotilla(&format!(
        "node add {endpoint} --name third --label zone=b --label rack=7"
    ))?;
    ensure!(added.ok()? == "third");
    // The node is schedulable immediately.
    cluster.ok(
        "run -d --name=on-third -e constraint:node==third -m 64m --cpus 0.5 busybox sleep 600",
    )?;
    ensure!(cluster.node_of("on-third")? == "third");
    let table = cluster.flotilla("node ls")?.ok()?;
    let line = line_of(&table, &endpoint)?;
    contains(&line, "third Ready active")?;
    contains(&line, "1 (1 running) 0.5 / ")?;
    contains(&line, "64MiB / ")?;
    // A container runs there, so some memory is in use.
    wait::until_true("a sample of the memory in use", WAIT_TIMEOUT, || {
        Ok(node_used(&cluster, "third")?.as_u64() > Some(0))
    })?;
    contains(&line, "rack=7,zone=b")?;
    let updated = cluster
        .flotilla("node update third --label-add zone=c --label-rm rack --address 192.0.2.7")?;
    ensure!(updated.ok()? == "third");
    let shown: Value = serde_json::from_str(&cluster.flotilla("node inspect third")?.ok()?)?;
    ensure!(
        shown[0]["Spec"]["Labels"] == serde_json::json!({"zone": "c"}),
        "{shown}"
    );
    ensure!(shown[0]["Status"]["Addr"] == "192.0.2.7", "{shown}");
    ensure!(
        shown[0]["Description"]["Hostname"] == third.name(),
        "{shown}"
    );
    // Published ports show the new address at once.
    cluster.ok("run -d --name=web -e constraint:node==third -p 8088:80 busybox sleep 600")?;
    cluster.assert_output(
        "ps --filter name=web --format {{.Ports}}",
        "192.0.2.7:8088->80/tcp",
    )?;
    let names = cluster
        .flotilla("node ls -q --filter status=ready --filter label=zone=c")?
        .ok()?;
    ensure!(names == "third", "{names}");
    let json = cluster.flotilla("node ls --format json")?.ok()?;
    ensure!(json.lines().count() == 3, "{json}");
    for line in json.lines() {
        let one: Value = serde_json::from_str(line)?;
        ensure!(one["Counted"] == true, "{one}");
    }
    cluster.ok("rm -f on-third web")?;
    let removed = cluster.flotilla("node rm third nosuch")?;
    ensure!(
        removed.code == 1 && removed.stdout == "third\n",
        "{removed:?}"
    );
    contains(&removed.stderr, "No such node: nosuch")?;
    ensure!(cluster.flotilla("node ls -q")?.ok()? == "host1\nhost2");
    let cpus = cluster.ok("info --format {{.NCPU}}")?;
    let two: u64 = json.lines().take(2).map(cpus_of).sum::<Result<u64>>()?;
    ensure!(cpus == two.to_string(), "{cpus} CPUs are left, not {two}");
    Ok(())
}

fn cpus_of(line: &str) -> Result<u64> {
    let node: Value = serde_json::from_str(line)?;
    let nanos = node["Description"]["Resources"]["NanoCPUs"].as_u64();
    Ok(nanos.context("no CPUs")? / 1_000_000_000)
}

fn by_api(lab: &Lab) -> Result<()> {
    let cluster = cluster_of(lab, 2)?;
    let endpoint = lab.host(2).tcp();
    let body = format!(r#"{{"Endpoint":"{endpoint}","Labels":{{"zone":"b"}}}}"#);
    let added = cluster.call("POST", "/flotilla/v1/nodes", body.as_bytes())?;
    ensure!(added.status == 201, "{added:?}");
    let added = added.json()?;
    ensure!(
        added["Spec"]["Name"] == "host3" && added["Status"]["State"] == "ready",
        "{added}"
    );
    let id = added["ID"].as_str().context("no id")?;
    let body = br#"{"AddLabels":{"disk":"ssd"},"Availability":"pause"}"#;
    let updated = cluster.call("POST", &format!("/flotilla/v1/nodes/{id}/update"), body)?;
    ensure!(updated.status == 200, "{updated:?}");
    let list = cluster.call("GET", "/flotilla/v1/nodes", b"")?;
    ensure!(list.header("api-version").is_some(), "{list:?}");
    let list = list.json()?;
    ensure!(
        list.as_array().is_some_and(|list| list.len() == 3),
        "{list}"
    );
    let last = &list[2];
    ensure!(last["ID"] == id && last["LastSeen"].is_string(), "{last}");
    ensure!(
        last["Spec"]["Availability"] == "pause" && last["Spec"]["Labels"]["zone"] == "b",
        "{last}"
    );
    ensure!(last["Spec"]["Labels"]["disk"] == "ssd", "{last}");
    let removed = cluster.call("DELETE", &format!("/flotilla/v1/nodes/{id}"), b"")?;
    ensure!(removed.status == 204, "{removed:?}");
    let again = cluster.call("DELETE", &format!("/flotilla/v1/nodes/{id}"), b"")?;
    ensure!(again.status == 404, "{again:?}");
    Ok(())
}

fn invalid_requests(lab: &Lab) -> Result<()> {
    let cluster = cluster_of(lab, 2)?;
    let taken = lab.host(0).tcp();
    let call = |method: &str, path: &str, body: &str, status: u16, output: &str| -> Result<()> {
        let path = format!("/flotilla/v1/{path}");
        let response = cluster.call(method, &path, body.as_bytes())?;
        ensure!(
            response.status == status,
            "{method} {path} {body}: {response:?}"
        );
        contains(&response.message()?, output)
    };
    // The handler script `node_requests` has the requests that need no connection.
    let itself = format!(r#"{{"Endpoint":"{}"}}"#, cluster.manager.unix());
    call("POST", "nodes", &itself, 409, "it is this cluster itself")?;
    let nobody = r#"{"Endpoint":"tcp://127.0.0.1:1"}"#;
    call(
        "POST",
        "nodes",
        nobody,
        503,
        "the engine at tcp://127.0.0.1:1 cannot be reached: connection refused by 127.0.0.1:1: is the engine running",
    )?;
    // A second endpoint for the same engine is refused.
    let other_way = format!(r#"{{"Endpoint":"{}"}}"#, lab.host(0).unix());
    call(
        "POST",
        "nodes",
        &other_way,
        409,
        "its engine id is that of node host1",
    )?;
    ensure!(
        cluster.flotilla("node ls -q")?.ok()? == "host1\nhost2",
        "something changed"
    );
    // A server that is not a manager gives another error than a manager that refuses.
    let refused = cluster.flotilla(&format!("node ls -H {taken}"))?;
    contains(&refused.error_text()?, "is not a Flotilla manager")?;
    let refused = cluster.flotilla("node ls -H tcp://127.0.0.1:1")?;
    contains(
        &refused.error_text()?,
        "no manager responds at tcp://127.0.0.1:1: Connection refused",
    )
}

fn paused(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=stays -e constraint:node==host1 busybox sleep 600")?;
    cluster
        .flotilla("node update host1 --availability pause")?
        .ok()?;
    cluster
        .flotilla("node update host2 --availability drain")?
        .ok()?;
    for _ in 0..3 {
        let name = cluster.ok("run -d busybox sleep 600")?;
        ensure!(cluster.node_of(&name)? == "host3");
    }
    let error_text = cluster.error_text("run -d -e constraint:node!=host3 busybox true")?;
    contains(
        &error_text,
        "host1 is paused; host2 is drained; host3 excluded by constraint node!=host3",
    )?;
    contains(
        &cluster.ok("info")?,
        "└ Status: Ready (paused: it takes no new containers)",
    )?;
    // Its containers stay, and can be stopped and started.
    cluster.assert_output("exec stays echo hi", "hi")?;
    cluster.ok("stop -t 0 stays")?;
    cluster.ok("start stays")?;
    cluster
        .flotilla("node update host1 --availability active")?
        .ok()?;
    cluster
        .ok("run -d -e constraint:node==host1 busybox sleep 600")
        .map(drop)
}

fn constraints(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for (name, zone) in [("host1", "a"), ("host2", "b"), ("host3", "b")] {
        let line = format!("node update {name} --label-add zone={zone} --label-add own={name}");
        cluster.flotilla(&line)?.ok()?;
    }
    let lands = |flags: &str, expected: &[&str]| -> Result<()> {
        for _ in 0..2 {
            let id = cluster.ok(&format!("run -d {flags} busybox sleep 600"))?;
            let node = cluster.node_of(&id)?;
            ensure!(
                expected.contains(&node.as_str()),
                "{flags}: it is on {node}"
            );
        }
        Ok(())
    };
    // The handler script `constraints` has the other forms.
    lands(
        "-e constraint:storagedriver==overlay2 -e constraint:node.hostname==HOST2",
        &["host2"],
    )?;
    let address = lab.host(2).address();
    lands(&format!("-e constraint:node.ip=={address}/32"), &["host3"])?;
    // The constraint stays visible in an inspect, also as a label, and does not appear in the container's environment.
    cluster.ok("run -d --name=seen -e constraint:zone==a -e A=b busybox sleep 600")?;
    let seen = cluster.inspect("seen")?;
    let env = &seen["Config"]["Env"];
    // The docker CLI sends its `-e` options in random order. The image's variables follow them.
    let mut sent = [env[0].as_str(), env[1].as_str()];
    sent.sort_unstable();
    ensure!(sent == [Some("A=b"), Some("constraint:zone==a")], "{env}");
    let inside = cluster.ok("exec seen env")?;
    ensure!(!inside.contains("constraint"), "{inside}");
    ensure!(
        seen["Config"]["Labels"]["com.docker.swarm.constraints"] == r#"["zone==a"]"#,
        "{seen}"
    );
    ensure!(seen["Node"]["Labels"]["zone"] == "a", "{seen}");
    // Containers with the same published port are separated among the nodes that constraints allow.
    for expected in [["host2", "host3"], ["host2", "host3"]] {
        let id = cluster.ok("run -d -p 8089:80 -e constraint:zone==b busybox sleep 600")?;
        let node = cluster.node_of(&id)?;
        ensure!(expected.contains(&node.as_str()));
    }
    cluster.assert_error(
        "run -d -p 8089:80 -e constraint:zone==b busybox sleep 600",
        "port is already allocated",
    )
}

/// One container on each of these nodes, named after it.
fn one_on_each(cluster: &Cluster, nodes: &[&str]) -> Result<()> {
    for node in nodes {
        cluster.ok(&format!(
            "run -d --name=on-{node} -m 64m -e constraint:node=={node} busybox sleep 600"
        ))?;
    }
    Ok(())
}

fn engine_has(host: &Host, name: &str) -> Result<bool> {
    let filter = format!("name=^{name}$");
    let running = host.ps(&["--filter", &filter, "--format", "{{.Names}}"])?;
    Ok(running.trim() == name)
}

fn removed_with_containers(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    one_on_each(&cluster, &["host2", "host3"])?;
    let refused = cluster.flotilla("node rm host3")?;
    ensure!(refused.code == 1, "{refused:?}");
    contains(
        &refused.error_text()?,
        "node host3 has 1 container of the cluster: remove it, or force it",
    )?;
    let following = cluster.on_terminal("logs -f on-host3")?;
    cluster.flotilla("node rm --force host3")?.ok()?;
    following
        .finish(WAIT_TIMEOUT)
        .context("`docker logs -f` on a node that left")?;
    ensure!(cluster.flotilla("node ls -q")?.ok()? == "host1\nhost2");
    // Its container keeps running, but no longer belongs to the cluster.
    ensure!(engine_has(lab.host(2), "on-host3")?, "it was stopped");
    cluster.assert_output("ps -a --filter name=on-host3 -q", "")?;
    cluster.assert_error("inspect on-host3", "o such object: on-host3")?;
    let info = cluster.ok("info")?;
    ensure!(!info.contains("host3"), "{info}");
    // Its name is free.
    cluster.ok("run -d --name=on-host3 busybox sleep 600")?;
    ensure!(cluster.node_of("on-host3")? != "host3");
    cluster.assert_output("exec on-host2 echo hi", "hi")
}

fn removed_for_good(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    one_on_each(&cluster, &["host1", "host3"])?;
    let id = cluster.ok("inspect -f {{.Id}} on-host3")?;
    cluster.flotilla("node rm --force host3")?.ok()?;
    cluster.manager.stop()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(2)?;
    ensure!(cluster.flotilla("node ls -q")?.ok()? == "host1\nhost2");
    let endpoint = lab.host(2).tcp();
    contains(
        &cluster.manager.log(),
        &format!(
            "engine {endpoint} stays out: it was removed as node host3. `flotilla node add {endpoint}` brings it back"
        ),
    )?;
    ensure!(engine_has(lab.host(2), "on-host3")?, "it was stopped");
    ensure!(cluster.flotilla(&format!("node add {endpoint}"))?.ok()? == "host3");
    cluster.assert_output(
        "ps -a --no-trunc --filter name=on-host3 --format {{.ID}}",
        &id,
    )?;
    ensure!(cluster.node_of("on-host3")? == "host3");
    // The container belongs to the cluster again: its name is taken, and its resources count.
    cluster.assert_error(
        "create --name=on-host3 busybox true",
        "is already in use by container",
    )?;
    ensure!(node(&cluster, "host3")?["Reserved"]["MemoryBytes"] == 64 << 20);
    let refused = cluster.flotilla("node rm host3")?;
    contains(
        &refused.error_text()?,
        "node host3 has 1 container of the cluster",
    )?;
    cluster.ok("rm -f on-host3")?;
    cluster.manager.stop()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)
}

fn name_given_away(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    one_on_each(&cluster, &["host3"])?;
    let old = cluster.ok("inspect -f {{.Id}} on-host3")?;
    cluster.flotilla("node rm --force host3")?.ok()?;
    let new = cluster.ok("run -d --name=on-host3 -e constraint:node==host1 busybox sleep 600")?;
    let endpoint = lab.host(2).tcp();
    let added = cluster.flotilla(&format!("node add {endpoint}"))?;
    contains(
        &added.stderr,
        "container on-host3.superseded: on-host3 is on host1 now",
    )?;
    ensure!(added.ok()? == "host3");
    cluster.assert_output("inspect -f {{.Id}} on-host3", &new)?;
    cluster.assert_output("inspect -f {{.Id}} on-host3.superseded", &old)?;
    let output = cluster
        .flotilla("explain on-host3.superseded")?
        .error_text()?;
    contains(&output, "another container took the place of on-host3")?;
    // A user may start it to look at it. Its resources count then.
    let running = "ps --filter label=com.flotilla.superseded --format {{.Names}}";
    cluster.wait_for_output(running, "", WAIT_TIMEOUT)?;
    cluster.ok("start on-host3.superseded")?;
    cluster.assert_output(running, "on-host3.superseded")?;
    wait::until_true("what it claims to be counted", WAIT_TIMEOUT, || {
        Ok(node(&cluster, "host3")?["Reserved"]["MemoryBytes"] == 64 << 20)
    })?;
    // It does not prevent the node from being removed.
    cluster.flotilla("node rm host3")?.ok()?;
    ensure!(
        engine_has(lab.host(2), "on-host3.superseded")?,
        "it was stopped"
    );
    Ok(())
}

fn restarted(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    cluster
        .flotilla("node update host1 --label-add zone=a --availability drain")?
        .ok()?;
    cluster
        .flotilla("node update host2 --label-add zone=b --label-add disk=ssd --address 192.0.2.9")?
        .ok()?;
    cluster
        .flotilla("node update host2 --label-rm disk")?
        .ok()?;
    let before = node(&cluster, "host2")?;
    cluster.manager.kill()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    let after = node(&cluster, "host2")?;
    for field in ["ID", "Spec", "Endpoint", "Description"] {
        ensure!(
            before[field] == after[field],
            "{field} was {}, is {}",
            before[field],
            after[field]
        );
    }
    ensure!(after["Status"]["Addr"] == "192.0.2.9", "{after}");
    ensure!(node(&cluster, "host1")?["Spec"]["Availability"] == "drain");
    let id = cluster.ok("run -d -e constraint:zone==b busybox sleep 600")?;
    ensure!(cluster.node_of(&id)? == "host2");
    cluster.assert_error(
        "run -d -e constraint:zone==a busybox true",
        "host1 is drained",
    )
}

fn down_at_the_start(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    one_on_each(&cluster, &["host2", "host3"])?;
    let id = cluster.ok("inspect -f {{.Id}} on-host3")?;
    cluster.manager.kill()?;
    lab.host(2).stop_engine()?;
    cluster.manager.start_again()?;
    wait::until_true("the others to be ready", WAIT_TIMEOUT, || {
        Ok(state(&cluster, "host1")? == "ready" && state(&cluster, "host2")? == "ready")
    })?;
    let shown = node(&cluster, "host3")?;
    ensure!(shown["Status"]["State"] == "down", "{shown}");
    ensure!(
        shown["Containers"] == 1 && shown["Reserved"]["MemoryBytes"] == 64 << 20,
        "{shown}"
    );
    let table = cluster.flotilla("node ls")?.ok()?;
    let line = line_of(&table, "host3")?;
    contains(&line, " ago: ")?;
    contains(&line, "Down ")?;
    // Reservations there remain, and are shown as far as they are known.
    cluster.assert_output(
        "ps -a --no-trunc --filter name=on-host3 --format '{{.ID}} {{.Label \"com.flotilla.node\"}}'",
        &format!("{id} host3"),
    )?;
    cluster.assert_error(
        "create --name=on-host3 busybox true",
        &format!("is already in use by container \"{id}\""),
    )?;
    cluster.assert_output("container inspect -f {{.State.Status}} on-host3", "dead")?;
    cluster.assert_error("rm on-host3", "node host3 is not reachable")?;
    cluster.ok("rm -f on-host3")?;
    let next = cluster.ok("run -d --name=on-host3 busybox sleep 600")?;
    lab.host(2).start_engine()?;
    cluster.wait_until_ready(3)?;
    wait::until_true("the removal", WAIT_TIMEOUT, || {
        Ok(!lab.host(2).ps(&["-aq", "--no-trunc"])?.contains(&id))
    })?;
    cluster.assert_output(
        "ps -a --no-trunc --filter name=on-host3 --format {{.ID}}",
        &next,
    )?;
    cluster.assert_output(
        "ps -a --filter name=on-host2 --format {{.State}}",
        "running",
    )
}

fn not_joined(lab: &Lab) -> Result<()> {
    let late = lab.host(2);
    late.stop_engine()?;
    let mut cluster = Cluster::begun(&lab.endpoints(), &[])?;
    wait::until_true("the others to be ready", DETECTION_TIMEOUT, || {
        Ok(state(&cluster, "host1")? == "ready" && state(&cluster, "host2")? == "ready")
    })?;
    let table = cluster.flotilla("node ls")?.ok()?;
    contains(
        &line_of(&table, &late.tcp())?,
        "Joining: connection refused by ",
    )?;
    let list = cluster.call("GET", "/flotilla/v1/nodes", b"")?.json()?;
    ensure!(
        list[2]["Status"]["State"] == "joining" && list[2]["ID"].is_null(),
        "{list}"
    );
    let refused = cluster.flotilla(&format!("node inspect {}", late.tcp()))?;
    contains(
        &refused.error_text()?,
        "has not joined yet (connection refused by ",
    )?;
    let refused = cluster.flotilla(&format!("node add {}", late.tcp()))?;
    contains(
        &refused.error_text()?,
        "cannot be reached: connection refused by",
    )?;
    // An engine that was removed before it joined stays out, even when it responds, and after a restart.
    cluster.flotilla(&format!("node rm {}", late.tcp()))?.ok()?;
    late.start_engine()?;
    cluster.manager.stop()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(2)?;
    cluster
        .flotilla(&format!("node add {}", late.tcp()))?
        .ok()?;
    ensure!(cluster.flotilla("node ls -q")?.ok()? == "host1\nhost2\nhost3");
    // A cluster without nodes tells the user what to do.
    cluster.flotilla("node rm host1 host2 host3")?.ok()?;
    let what_to_do = "the cluster has no nodes: add one with `flotilla node add ENDPOINT`";
    contains(&cluster.flotilla("node ls")?.stderr, what_to_do)?;
    contains(&cluster.run("info")?.stderr, what_to_do)?;
    cluster.assert_error("run busybox true", what_to_do)?;
    cluster.assert_error("pull busybox", what_to_do)
}
