//! A cluster of engines with different sizes, labels and GPUs: placement, and the messages of errors.
//!
//! | host | CPUs | memory | labels | GPUs |
//! | --- | --- | --- | --- | --- |
//! | host1 | 1 | 1 GiB | disk=ssd zone=a | `gpu=2` |
//! | host2 | all | 2 GiB | disk=hdd zone=a | three by name |
//! | host3 | all | 4 GiB | disk=ssd zone=b | none |

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, Suite, case};
use integration::lab::{HostSpec, Lab, Spec};
use integration::wait;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn suite() -> Suite {
    let gpus = |names: &[&str]| {
        let flags = names
            .iter()
            .map(|name| format!("--node-generic-resource=gpu={name}"));
        flags.fold(HostSpec::default(), |spec, flag| spec.flag(&flag))
    };
    let hosts = vec![
        gpus(&["2"])
            .cpus(1)
            .memory_mib(1024)
            .label("disk=ssd")
            .label("zone=a"),
        gpus(&["UUID1", "UUID2", "UUID3"])
            .memory_mib(2048)
            .label("disk=hdd")
            .label("zone=a"),
        HostSpec::default()
            .memory_mib(4096)
            .label("disk=ssd")
            .label("zone=b"),
    ];
    Suite::new("sizes", Spec { hosts, keep: false }, cases())
}

fn cases() -> Vec<Case> {
    vec![
        case("spread_fills_by_share_and_not_by_number", spread),
        case("binpack_fills_the_smallest_node_first", binpack),
        case(
            "a_placement_error_shows_the_capacity_of_each_node",
            refusals,
        ),
        case("labels_of_unequal_engines_narrow_the_choice", constraints),
        case(
            "a_decision_over_unequal_nodes_is_explained_and_planned",
            explained,
        ),
        case("system_reserves_differ_by_node", reserved),
        case("gpus_are_reserved_exclusively", gpus),
        case("many_creates_at_once_get_no_gpu_twice", gpus_at_once),
        case("a_stopped_container_releases_its_gpus", gpus_of_the_stopped),
        case("gpus_of_unmanaged_containers_count", unmanaged_gpus),
        case("a_label_declares_node_resources", stated),
        case("undeclared_gpus_are_left_to_the_engines", unstated),
        case("containers_are_found_again_with_their_gpus", adopted),
        case(
            "host_network_containers_spread_by_exposed_ports",
            host_networks,
        ),
        case("a_create_for_a_host_network_publishes_nothing", unpublished),
    ]
}

/// Returns the number of containers on each node.
fn by_node(cluster: &Cluster) -> Result<BTreeMap<String, usize>> {
    let nodes = cluster.ok("ps -a --format '{{.Label \"com.flotilla.node\"}}'")?;
    let mut counts = BTreeMap::new();
    for node in nodes.lines() {
        *counts.entry(node.to_owned()).or_default() += 1;
    }
    Ok(counts)
}

fn are_on(cluster: &Cluster, expected: &[(&str, usize)]) -> Result<()> {
    let counts = by_node(cluster)?;
    let expected: BTreeMap<_, _> = expected
        .iter()
        .map(|(node, count)| ((*node).to_owned(), *count))
        .collect();
    ensure!(counts == expected, "{counts:?}, not {expected:?}");
    Ok(())
}

fn contains(text: &str, expected: &str) -> Result<()> {
    ensure!(text.contains(expected), "{expected:?} is not in {text:?}");
    Ok(())
}

fn spread(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    // Memory is the scarcer resource here: 128 MiB are an eighth, a sixteenth and a thirty-second of the nodes.
    for number in 0..14 {
        cluster.ok(&format!(
            "run -d --name=s{number} -m 128m busybox sleep 600"
        ))?;
    }
    are_on(&cluster, &[("host1", 2), ("host2", 4), ("host3", 8)])?;
    let node = cluster
        .call("GET", "/flotilla/v1/nodes/host2", b"")?
        .json()?;
    ensure!(node["Reserved"]["MemoryBytes"] == 512 << 20, "{node}");
    ensure!(
        node["Description"]["Resources"]["MemoryBytes"] == 2_u64 << 30,
        "{node}"
    );
    Ok(())
}

fn binpack(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--strategy", "binpack"])?;
    for number in 0..4 {
        cluster.ok(&format!(
            "run -d --name=b{number} -m 500m --cpus 0.25 busybox sleep 600"
        ))?;
    }
    // Two of them fill host1 except for 24 MiB. Then the next smallest node is used.
    are_on(&cluster, &[("host1", 2), ("host2", 2)])?;
    cluster.ok("run -d --name=large -m 3g busybox sleep 600")?;
    ensure!(cluster.node_of("large")? == "host3");
    // A container that still fits on the smallest node goes there.
    cluster.ok("run -d --name=small -m 20m busybox sleep 600")?;
    ensure!(cluster.node_of("small")? == "host1");
    Ok(())
}

fn refusals(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=m1 -m 1g -e constraint:node==host1 busybox sleep 600")?;
    cluster.ok("run -d --name=m3 -m 512m -e constraint:node==host3 busybox sleep 600")?;
    cluster.assert_error(
        "run -d -m 5g busybox true",
        "no node fits: host1 lacks memory (need 5GiB, 0B free of 1GiB); host2 lacks memory (need 5GiB, 2GiB free of 2GiB); \
         host3 lacks memory (need 5GiB, 3.5GiB free of 4GiB)",
    )?;
    let cpus = lab.host(1).docker(&["info", "--format", "{{.NCPU}}"])?;
    if cpus != "1" {
        cluster.ok("run -d --name=c1 --cpus 1 -e constraint:node==host1 busybox sleep 600")?;
        cluster.ok(&format!(
            "run -d --name=c2 --cpus {cpus} -e constraint:node==host2 busybox sleep 600"
        ))?;
        cluster.ok(&format!(
            "run -d --name=c3 --cpus {cpus} -e constraint:node==host3 busybox sleep 600"
        ))?;
        cluster.assert_error(
            "run -d --cpus 1 busybox true",
            &format!(
                "no node fits: host1 lacks CPU (need 1 CPU, 0 free of 1); \
                 host2, host3 lack CPU (need 1 CPU; 0, 0 free of {cpus})"
            ),
        )?;
    }
    cluster.ok("rm -f m1 m3")?;
    cluster.ok("run -d --name=m3 -m 3g busybox sleep 600")?;
    ensure!(cluster.node_of("m3")? == "host3");
    Ok(())
}

fn constraints(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let goes_to = |rules: &str, node: &str| {
        cluster.ok(&format!("run -d --name=it {rules} busybox sleep 600"))?;
        let found = cluster.node_of("it")?;
        cluster.ok("rm -f it")?;
        ensure!(found == node, "{rules}: it is on {found}");
        Ok(())
    };
    goes_to("-e constraint:disk==ssd -e constraint:zone==a", "host1")?;
    goes_to("-e constraint:zone==b", "host3")?;
    goes_to("-e constraint:disk!=ssd", "host2")?;
    goes_to("-m 900m -e constraint:zone==a", "host2")?;
    goes_to(
        "-l 'com.docker.swarm.constraints=[\"disk==ssd\",\"zone==a\"]'",
        "host1",
    )?;
    goes_to("-l 'com.flotilla.constraint=disk==ssd; zone==b'", "host3")?;
    // A soft constraint is ignored if no node satisfies it, a hard one is not.
    goes_to("-m 3g -e constraint:zone==~a", "host3")?;
    cluster.assert_error(
        "run -d -m 3g -e constraint:zone==a busybox true",
        "no node fits: host1 lacks memory (need 3GiB, 1GiB free of 1GiB); host2 lacks memory (need 3GiB, 2GiB free of 2GiB); \
         host3 excluded by constraint zone==a (zone is b)",
    )?;
    cluster.assert_error(
        "run -d -e constraint:disk==nvme busybox true",
        "no node fits: host1, host2, host3 excluded by constraint disk==nvme (disk is ssd, hdd, ssd)",
    )
}

fn explained(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=web --restart=always -m 1g busybox sleep 600")?;
    let output = cluster.flotilla("explain web")?.ok()?;
    contains(&output, "web goes to host3")?;
    contains(&output, "host3: 75.0% left after placing")?;
    contains(&output, "host2: 50.0% left after placing")?;
    contains(&output, "host1: 0.0% left after placing")?;
    let output = cluster.flotilla("plan --count 9 --memory 1g")?.ok()?;
    contains(&output, "6 of 9 would fit: host1 1, host2 2, host3 3")?;
    let output = cluster
        .flotilla("plan --count 3 --memory 1g --strategy binpack")?
        .ok()?;
    contains(&output, "3 of 3 would fit: host1 1, host3 2")?;
    cluster.ok("run -d --name=large --restart=always -m 3g busybox sleep 600")?;
    let output = cluster.flotilla("plan --lose host3")?.ok()?;
    contains(
        &output,
        "Without host3, 1 of its 2 containers could run elsewhere",
    )?;
    // The cluster's strategy chooses the node.
    contains(&output, "web on host2")?;
    contains(
        &output,
        "large: no node fits: host1 lacks memory (need 3GiB, 1GiB free of 1GiB); host2 lacks memory",
    )
}

fn reserved(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--reserve-memory", "768m"])?;
    cluster.assert_error(
        "run -d -m 300m -e constraint:zone==a -e constraint:disk==ssd busybox true",
        "host1 lacks memory (need 300MiB, 256MiB free of 256MiB)",
    )?;
    cluster.assert_error(
        "run -d -m 4g busybox true",
        "host1 lacks memory (need 4GiB, 256MiB free of 256MiB); host2 lacks memory (need 4GiB, 1.2GiB free of 1.2GiB); \
         host3 lacks memory (need 4GiB, 3.2GiB free of 3.2GiB)",
    )
}

/// An engine without GPUs creates a container that requests some, but cannot start it. So `create` is enough to show
/// the reservations.
fn gpus(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let table = cluster.flotilla("node ls")?.ok()?;
    contains(&table, "gpu 0 / 2")?;
    contains(&table, "gpu 0 / 3")?;
    let info = cluster.call("GET", "/info", b"")?.json()?;
    ensure!(
        info["GenericResources"][0]["DiscreteResourceSpec"]["Value"] == 5,
        "{info}"
    );
    cluster.ok("create --name=g1 --gpus 2 -e constraint:node==host2 busybox true")?;
    cluster.assert_error(
        "create --gpus 3 busybox true",
        "no node fits: host1 lacks gpu (need 3, 2 free of 2); host2 lacks gpu (need 3, 1 free of 3); host3 has no gpu",
    )?;
    // Only one node has all of its GPUs free.
    cluster.ok("create --name=g2 --gpus all busybox true")?;
    ensure!(cluster.node_of("g2")? == "host1");
    let output = cluster.flotilla("explain g2")?.ok()?;
    contains(&output, "It requests all gpu")?;
    contains(&output, "host2 lacks gpu (need all, 1 free of 3)")?;
    contains(&output, "host3 has no gpu")?;
    let planned = cluster.flotilla("plan --count 3 --gpus 1")?.ok()?;
    contains(&planned, "1 of 3 would fit: host2 1")?;
    contains(&planned, "host1 lacks gpu (need 1, 0 free of 2)")?;
    cluster.ok("create --name=g3 --gpus '\"device=0\"' busybox true")?;
    ensure!(cluster.node_of("g3")? == "host2");
    cluster.assert_error(
        "create -l com.flotilla.resource.gpu=1 busybox true",
        "no node fits: host1 lacks gpu (need 1, 0 free of 2); host2 lacks gpu (need 1, 0 free of 3); host3 has no gpu",
    )?;
    cluster.assert_error(
        "create -l com.flotilla.resource.gpu=some busybox true",
        "label com.flotilla.resource.gpu: \"some\" is not a valid amount: expected a number or all",
    )?;
    // A label lets containers share a GPU.
    cluster.ok("create --name=g4 --gpus 1 -l com.flotilla.resource.gpu=0 -e constraint:node==host2 busybox true")?;
    cluster.ok("rm g1")?;
    cluster.ok("create --name=g5 --gpus 2 busybox true")?;
    ensure!(cluster.node_of("g5")? == "host2");
    // g3 has the first device. Only the engine shows which ones were chosen.
    let format = "{{(index .HostConfig.DeviceRequests 0).DeviceIDs}}";
    let chosen = lab.host(1).docker(&["inspect", "-f", format, "g5"])?;
    contains(&chosen, "[UUID2 UUID3]")?;
    cluster.assert_output(
        "inspect -f '{{(index .HostConfig.DeviceRequests 0).Count}}' g5",
        "2",
    )?;
    Ok(())
}

fn gpus_at_once(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let line = "run -d -l com.flotilla.resource.gpu=1 busybox sleep 600";
    let outputs = std::thread::scope(|scope| {
        let runs: Vec<_> = (0..8).map(|_| scope.spawn(|| cluster.run(line))).collect();
        let ended = runs.into_iter().map(|run| run.join().expect("no panic"));
        ended.collect::<Result<Vec<_>>>()
    })?;
    for output in outputs.iter().filter(|output| output.code != 0) {
        contains(
            &output.stderr,
            "no node fits: host1 lacks gpu (need 1, 0 free of 2); host2 lacks gpu (need 1, 0 free of 3); host3 has no gpu",
        )?;
    }
    are_on(&cluster, &[("host1", 2), ("host2", 3)])
}

fn gpus_of_the_stopped(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let line = |name: &str, count: u32| {
        format!(
            "run -d --name={name} -l com.flotilla.resource.gpu={count} -e constraint:node==host2 busybox sleep 600"
        )
    };
    cluster.ok(&line("a1", 2))?;
    let refused = cluster.error_text(&line("b1", 2))?;
    contains(&refused, "host2 lacks gpu (need 2, 1 free of 3)")?;
    cluster.ok("update --cpus 0.5 a1")?;
    cluster.ok("stop -t 0 a1")?;
    cluster.ok(&line("b1", 2))?;
    cluster.assert_error("start a1", "node host2 lacks gpu (need 2, 1 free of 3)")?;
    cluster.ok("rm -f b1")?;
    cluster.ok("start a1")?;
    let refused = cluster.error_text(&line("b1", 2))?;
    contains(&refused, "host2 lacks gpu (need 2, 1 free of 3)")
}

/// With a CDI description, an engine gives devices to containers, even if they are not real.
fn unmanaged_gpus(lab: &Lab) -> Result<()> {
    let devices = r#"{"cdiVersion":"0.5.0","kind":"lab.example/gpu","devices":[
        {"name":"0","containerEdits":{"env":["HAS_GPU=0"]}},{"name":"1","containerEdits":{"env":["HAS_GPU=1"]}}]}"#;
    let host = lab.host(0);
    let script = format!("mkdir -p /etc/cdi && cat > /etc/cdi/lab.json <<'END'\n{devices}\nEND");
    let status = host.command("sh")?.args(["-c", &script]).status()?;
    ensure!(status.success(), "no description of devices: {status}");
    let cluster = Cluster::over(lab)?;
    let output = cluster.ok(
        "run --rm --device lab.example/gpu=1 -e constraint:node==host1 busybox sh -c 'echo $HAS_GPU'",
    )?;
    ensure!(output == "1", "it says {output:?}");
    host.docker(&[
        "run",
        "-d",
        "--name=unmanaged",
        "--device=lab.example/gpu=0",
        "--device=lab.example/gpu=1",
        "busybox",
        "sleep",
        "600",
    ])?;
    let table = || cluster.flotilla("node ls")?.ok();
    wait::until_true("the unmanaged container is counted", WAIT_TIMEOUT, || {
        Ok(table()?.contains("gpu 2 / 2"))
    })?;
    cluster.assert_error(
        "create --gpus 1 -e constraint:node==host1 busybox true",
        "host1 lacks gpu (need 1, 0 free of 2)",
    )?;
    host.docker(&["stop", "-t", "0", "unmanaged"])?;
    wait::until_true("the unmanaged container has ended", WAIT_TIMEOUT, || {
        Ok(table()?.contains("gpu 0 / 2"))
    })?;
    cluster
        .ok("create --gpus all -e constraint:node==host1 busybox true")
        .map(drop)
}

fn stated(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let label = |node: &str, label: &str| {
        cluster.flotilla(&format!(
            "node update {node} --label-add com.flotilla.resource.{label}"
        ))
    };
    contains(
        &label("host3", "gpu=all")?.error_text()?,
        "label com.flotilla.resource.gpu: invalid resource count \"all\": expected a number",
    )?;
    label("host3", "gpu=8")?.ok()?;
    label("host1", "gpu=0")?.ok()?;
    label("host2", "fpga=1")?.ok()?;
    cluster.ok("create --name=g1 --gpus 8 busybox true")?;
    ensure!(cluster.node_of("g1")? == "host3");
    cluster.ok("create --name=f1 -l com.flotilla.resource.fpga=1 busybox true")?;
    ensure!(cluster.node_of("f1")? == "host2");
    cluster.assert_error(
        "create -l com.flotilla.resource.fpga=1 busybox true",
        "no node fits: host1, host3 have no fpga; host2 lacks fpga (need 1, 0 free of 1)",
    )?;
    cluster.assert_error(
        "create --gpus 4 busybox true",
        "no node fits: host1 has no gpu; host2 lacks gpu (need 4, 3 free of 3); host3 lacks gpu (need 4, 0 free of 8)",
    )?;
    contains(&cluster.ok("info")?, "fpga")?;
    // Without the label, the amount that the engine reports counts again.
    cluster
        .flotilla("node update host1 --label-rm com.flotilla.resource.gpu")?
        .ok()?;
    cluster.ok("create --name=g2 --gpus 2 -e constraint:node==host1 busybox true")?;
    // `all` is recalculated at every start.
    cluster.ok("run -d --name=t1 -l com.flotilla.resource.tpu=all -e constraint:node==host1 busybox sleep 600")?;
    label("host1", "tpu=3")?.ok()?;
    cluster.ok("stop -t 0 t1")?;
    cluster.ok("start t1")?;
    cluster.assert_error(
        "create -l com.flotilla.resource.tpu=1 -e constraint:node==host1 busybox true",
        "host1 lacks tpu (need 1, 0 free of 3)",
    )
}

fn unstated(lab: &Lab) -> Result<()> {
    let third = [lab.host(2).tcp()];
    let cluster = Cluster::of(&third, &[])?;
    // The container is created. At its start the engine reports that it has no driver for GPUs.
    cluster.ok("create --name=g1 --gpus all busybox true")?;
    cluster.assert_error("start g1", "could not select device driver")?;
    cluster
        .flotilla("node update host3 --label-add com.flotilla.resource.gpu=1")?
        .ok()?;
    cluster
        .ok("create --name=g2 --gpus 1 busybox true")
        .map(drop)
}

fn adopted(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=g1 -l com.flotilla.resource.gpu=all -e constraint:node==host2 busybox sleep 600")?;
    cluster.ok(
        "run -d --name=h1 --network host --expose 7070 -e constraint:node==host2 busybox sleep 600",
    )?;
    let claimed = |cluster: &Cluster| {
        let refused = cluster.error_text("create --gpus 3 busybox true")?;
        contains(&refused, "host2 lacks gpu (need 3, 0 free of 3)")?;
        cluster.ok("create --name=p1 -p 7070:80 busybox true")?;
        let output = cluster.flotilla("explain p1")?.ok()?;
        cluster.ok("rm p1")?;
        contains(&output, "host2 has port 7070/tcp taken (by h1)")
    };
    claimed(&cluster)?;
    cluster.manager.kill()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    claimed(&cluster)?;
    // A manager that adds a node again reads the amounts from labels and inspects.
    cluster.flotilla("node rm --force host2")?.ok()?;
    cluster
        .flotilla(&format!("node add {} --name host2", lab.host(1).tcp()))?
        .ok()?;
    cluster.wait_until_ready(3)?;
    wait::until_true("both are found again", WAIT_TIMEOUT, || {
        Ok(cluster.run("inspect g1 h1")?.code == 0 && claimed(&cluster).is_ok())
    })
}

fn host_networks(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let run = |name: &str, more: &str| {
        cluster.ok(&format!("run -d --name={name} {more} busybox sleep 600"))?;
        cluster.node_of(name)
    };
    let mut nodes = Vec::new();
    for name in ["h1", "h2", "h3"] {
        nodes.push(run(name, "--network host --expose 7070")?);
    }
    nodes.sort();
    ensure!(
        nodes == ["host1", "host2", "host3"],
        "they are on {nodes:?}"
    );
    // If every node has the port taken, the exposed port is only a hint, and nothing is refused.
    run("h4", "--network host --expose 7070")?;
    run("p1", "-p 7070:80")?;
    cluster.ok("rm -f h4 p1")?;
    cluster.ok("stop -t 0 h2")?;
    let home = cluster.node_of("h2")?;
    let found = run("p1", "-p 7070:80")?;
    ensure!(found == home, "p1 is on {found}, and {home} is free");
    // UDP ports are separate from TCP ports, and a start is never refused because of a hint.
    run("u1", "-p 7070:80/udp")?;
    cluster.ok("rm -f p1")?;
    cluster.ok("start h2")?;
    let output = cluster.flotilla("explain p1")?.ok()?;
    contains(&output, "have port 7070/tcp taken (by h")?;
    cluster.ok("rm -f h1 h2 h3 u1")?;
    // Unmanaged containers count too, and so do the ports that an image exposes.
    let first = lab.host(0);
    let second = lab.host(1);
    for host in [first, second] {
        host.docker(&[
            "run",
            "-d",
            "--name=unmanaged",
            "--network=host",
            "--expose=7171",
            "busybox",
            "sleep",
            "600",
        ])?;
    }
    for host in lab.hosts() {
        host.docker(&["create", "--name=base", "busybox"])?;
        host.docker(&["commit", "--change", "EXPOSE 7171", "base", "exposing:1"])?;
        host.docker(&["rm", "base"])?;
    }
    let goes = || {
        let node = run("i1", "-p 7171:80");
        cluster.run("rm -f i1")?;
        Ok(node? == "host3")
    };
    wait::until_true(
        "unmanaged containers are known by what they expose",
        WAIT_TIMEOUT,
        goes,
    )?;
    cluster.ok("run -d --name=i1 --network host exposing:1 sleep 600")?;
    let node = cluster.node_of("i1")?;
    for host in lab.hosts() {
        host.docker(&["rmi", "-f", "exposing:1"])?;
    }
    ensure!(node == "host3", "it is on {node}");
    Ok(())
}

fn unpublished(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    // Each engine warns that it publishes no port for this container. The port 7272 stays free.
    let output = cluster.run("run -d --name=h1 --network host -p 7272:80 busybox sleep 600")?;
    ensure!(output.code == 0, "{output:?}");
    contains(
        &output.stderr,
        "Published ports are discarded when using host network mode",
    )?;
    let host = lab.host_named(&cluster.node_of("h1")?)?;
    ensure!(
        host.docker(&["port", "h1"])?.is_empty(),
        "it publishes something"
    );
    for name in ["p1", "p2", "p3"] {
        cluster.ok(&format!(
            "run -d --name={name} -p 7272:80 busybox sleep 600"
        ))?;
    }
    let nodes = cluster.ok("ps -f publish=7272 --format '{{.Label \"com.flotilla.node\"}}'")?;
    let mut nodes: Vec<_> = nodes.lines().collect();
    nodes.sort_unstable();
    ensure!(
        nodes == ["host1", "host2", "host3"],
        "they are on {nodes:?}"
    );
    Ok(())
}
