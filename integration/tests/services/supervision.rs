//! The rules for pending tasks, moves, stops and rollbacks.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::lab::Lab;
use integration::pool::Pool;
use integration::wait;

use crate::connectivity::free_port;
use crate::moves::runs_on;
use crate::{SETTLE_TIMEOUT, container_of, create, runs, swarm, update, wait_for_task_error};

/// Longer than the default connection drain period.
const BEYOND_THE_DEFAULT: Duration = Duration::from_secs(12);

pub(crate) fn room(lab: &Lab) -> Result<()> {
    let pool = swarm(lab)?;
    let host = lab.host(0);
    let memory: u64 = host.docker(&["info", "-f", "{{.MemTotal}}"])?.parse()?;
    let most = memory / 5 * 3;
    let rest = format!(
        "--constraint node.hostname=={} busybox sleep 600",
        host.name()
    );
    create(
        &pool,
        &format!("--name limited --replicas 2 --limit-memory {most} {rest}"),
    )?;
    runs(&pool, "limited", "2/2")?;
    let limited = pool.inspect(&container_of(&pool, "limited")?)?;
    ensure!(limited["HostConfig"]["Memory"] == most);
    create(
        &pool,
        &format!("--name first --reserve-memory {most} {rest}"),
    )?;
    runs(&pool, "first", "1/1")?;
    create(
        &pool,
        &format!("--name second --reserve-memory {most} {rest}"),
    )?;
    for words in [host.name(), "memory", lab.host(1).name()] {
        wait_for_task_error(&pool, "second", words)?;
    }
    pool.ok("service rm first")?;
    runs(&pool, "second", "1/1")?;
    is_an_ordinary_container(&pool, &container_of(&pool, "second")?)
}

fn is_an_ordinary_container(pool: &Pool, container: &str) -> Result<()> {
    let top = pool.ok(&format!("top {container}"))?;
    ensure!(top.contains("sleep 600"), "{top}");
    let stats = pool.ok(&format!("stats --no-stream {container}"))?;
    ensure!(stats.contains("second.1."), "{stats}");
    let archive = integration::images::archive("note", b"there and back");
    pool.run_with(&format!("cp - {container}:/tmp"), &archive)?
        .ok()?;
    let back = pool.ok(&format!("cp {container}:/tmp/note -"))?;
    ensure!(back.contains("there and back"), "{back}");
    Ok(())
}

pub(crate) fn constraints(lab: &Lab) -> Result<()> {
    let pool = swarm(lab)?;
    let [first, second] = [0, 1].map(|at| lab.host(at).name());
    let rest = "--constraint node.labels.tier==one busybox sleep 600";
    create(&pool, &format!("--name one {rest}"))?;
    create(&pool, &format!("--name all --mode global {rest}"))?;
    wait_for_task_error(&pool, "one", "tier")?;
    pool.ok(&format!("node update --label-add tier=one {first}"))?;
    runs(&pool, "one", "1/1")?;
    pool.ok(&format!("node update --label-add tier=one {second}"))?;
    runs(&pool, "all", "2/2")?;
    pool.ok(&format!("node update --label-rm tier {first}"))?;
    wait::until_true("the tasks to leave their node", SETTLE_TIMEOUT, || {
        Ok(lab.host(0).docker(&["ps", "-q"])?.is_empty())
    })?;
    for service in ["one", "all"] {
        runs_on(&pool, service, second)?;
        runs(&pool, service, "1/1")?;
    }
    Ok(())
}

pub(crate) fn rollback(lab: &Lab) -> Result<()> {
    let pool = swarm(lab)?;
    let rules = "--update-failure-action rollback --update-monitor 1m --rollback-monitor 1s --update-delay 1m";
    create(
        &pool,
        &format!("--name web --replicas 2 {rules} busybox sleep 600"),
    )?;
    runs(&pool, "web", "2/2")?;
    let before = pool.ok("ps -q")?;
    update(&pool, "--args false web")?;
    let state = "service inspect -f '{{.UpdateStatus.State}} {{.Spec.TaskTemplate.ContainerSpec.Args}}' web";
    pool.wait_for_output(state, "rollback_completed [sleep 600]", SETTLE_TIMEOUT)?;
    runs(&pool, "web", "2/2")?;
    wait_for_task_error(&pool, "web", "non-zero exit (1)")?;
    let now = pool.ok("ps -q")?;
    let untouched = now.lines().filter(|id| before.contains(id)).count();
    ensure!(untouched == 1, "{before}\nbecame\n{now}");
    Ok(())
}

pub(crate) fn drain(lab: &Lab) -> Result<()> {
    let pool = swarm(lab)?;
    let mut patient = connected(&pool, "patient", "10m")?;
    let mut hasty = connected(&pool, "hasty", "1s")?;
    pool.ok("service scale -d patient=0 hasty=0")?;
    pool.wait_for_output("ps -q -f name=hasty", "", SETTLE_TIMEOUT)?;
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
    pool.wait_for_output("ps -q", "", SETTLE_TIMEOUT)
}

/// Creates a service that echoes, and opens a connection to it.
fn connected(pool: &Pool, name: &str, drain: &str) -> Result<TcpStream> {
    let port = free_port()?;
    let label = format!("--label com.flotilla.drain={drain}");
    create(
        pool,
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
