//! The rules for pending tasks, moves, stops and rollbacks.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::wait;

use crate::services::connectivity::free_port;
use crate::services::moves::runs_on;
use crate::services::{
    SETTLE_TIMEOUT, container_of, create, runs, swarm, update, wait_for_task_error,
};

/// Longer than the default connection drain period.
const BEYOND_THE_DEFAULT: Duration = Duration::from_secs(12);

pub(crate) fn room(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let host = lab.host(0);
    let memory: u64 = host.docker(&["info", "-f", "{{.MemTotal}}"])?.parse()?;
    let most = memory / 5 * 3;
    let rest = format!(
        "--constraint node.hostname=={} busybox sleep 600",
        host.name()
    );
    create(
        &cluster,
        &format!("--name limited --replicas 2 --limit-memory {most} {rest}"),
    )?;
    runs(&cluster, "limited", "2/2")?;
    let limited = cluster.inspect(&container_of(&cluster, "limited")?)?;
    ensure!(limited["HostConfig"]["Memory"] == most);
    create(
        &cluster,
        &format!("--name first --reserve-memory {most} {rest}"),
    )?;
    runs(&cluster, "first", "1/1")?;
    create(
        &cluster,
        &format!("--name second --reserve-memory {most} {rest}"),
    )?;
    for words in [host.name(), "memory", lab.host(1).name()] {
        wait_for_task_error(&cluster, "second", words)?;
    }
    cluster.ok("service rm first")?;
    runs(&cluster, "second", "1/1")?;
    is_an_ordinary_container(&cluster, &container_of(&cluster, "second")?)
}

fn is_an_ordinary_container(cluster: &Cluster, container: &str) -> Result<()> {
    let top = cluster.ok(&format!("top {container}"))?;
    ensure!(top.contains("sleep 600"), "{top}");
    let stats = cluster.ok(&format!("stats --no-stream {container}"))?;
    ensure!(stats.contains("second.1."), "{stats}");
    let archive = integration::images::archive("note", b"there and back");
    cluster
        .run_with(&format!("cp - {container}:/tmp"), &archive)?
        .ok()?;
    let back = cluster.ok(&format!("cp {container}:/tmp/note -"))?;
    ensure!(back.contains("there and back"), "{back}");
    Ok(())
}

pub(crate) fn constraints(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let [first, second] = [0, 1].map(|at| lab.host(at).name());
    let rest = "--constraint node.labels.tier==one busybox sleep 600";
    create(&cluster, &format!("--name one {rest}"))?;
    create(&cluster, &format!("--name all --mode global {rest}"))?;
    wait_for_task_error(&cluster, "one", "tier")?;
    cluster.ok(&format!("node update --label-add tier=one {first}"))?;
    runs(&cluster, "one", "1/1")?;
    cluster.ok(&format!("node update --label-add tier=one {second}"))?;
    runs(&cluster, "all", "2/2")?;
    cluster.ok(&format!("node update --label-rm tier {first}"))?;
    wait::until_true("the tasks to leave their node", SETTLE_TIMEOUT, || {
        Ok(lab.host(0).ps(&["-q"])?.is_empty())
    })?;
    for service in ["one", "all"] {
        runs_on(&cluster, service, second)?;
        runs(&cluster, service, "1/1")?;
    }
    Ok(())
}

pub(crate) fn rollback(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let rules = "--update-failure-action rollback --update-monitor 1m --rollback-monitor 1s --update-delay 1m";
    create(
        &cluster,
        &format!("--name web --replicas 2 {rules} busybox sleep 600"),
    )?;
    runs(&cluster, "web", "2/2")?;
    let before = cluster.ok("ps -q")?;
    update(&cluster, "--args false web")?;
    let state = "service inspect -f '{{.UpdateStatus.State}} {{.Spec.TaskTemplate.ContainerSpec.Args}}' web";
    cluster.wait_for_output(state, "rollback_completed [sleep 600]", SETTLE_TIMEOUT)?;
    runs(&cluster, "web", "2/2")?;
    wait_for_task_error(&cluster, "web", "non-zero exit (1)")?;
    let now = cluster.ok("ps -q")?;
    let untouched = now.lines().filter(|id| before.contains(id)).count();
    ensure!(untouched == 1, "{before}\nbecame\n{now}");
    Ok(())
}

pub(crate) fn drain(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let mut patient = connected(&cluster, "patient", "10m")?;
    let mut hasty = connected(&cluster, "hasty", "1s")?;
    cluster.ok("service scale -d patient=0 hasty=0")?;
    cluster.wait_for_output("ps -q -f name=hasty", "", SETTLE_TIMEOUT)?;
    ensure!(
        echoes(&mut hasty).is_err(),
        "a task that has stopped answers"
    );
    std::thread::sleep(BEYOND_THE_DEFAULT);
    echoes(&mut patient)?;
    let late = TcpStream::connect(patient.peer_addr()?);
    let is_served = late.is_ok_and(|mut late| {
        late.set_read_timeout(Some(Duration::from_secs(1))).is_ok() && echoes(&mut late).is_ok()
    });
    ensure!(!is_served, "a task that is to stop got a new connection");
    drop(patient);
    cluster.wait_for_output("ps -q", "", SETTLE_TIMEOUT)
}

/// Creates a service that echoes, and opens a connection to it.
fn connected(cluster: &Cluster, name: &str, drain: &str) -> Result<TcpStream> {
    let port = free_port()?;
    let label = format!("--label com.flotilla.drain={drain}");
    create(
        cluster,
        &format!("--name {name} {label} -p {port}:7 busybox nc -ll -p 7 -e cat"),
    )?;
    wait::until("an echo", SETTLE_TIMEOUT, || {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(SETTLE_TIMEOUT))?;
        echoes(&mut stream)?;
        Ok(Some(stream))
    })
}

fn echoes(stream: &mut TcpStream) -> std::io::Result<()> {
    stream.write_all(b"?")?;
    stream.read_exact(&mut [0])
}
