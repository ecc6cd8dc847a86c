//! Creates that wait for capacity. Each host has 512 MiB.

use std::io::read_to_string;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use integration::cluster::Cluster;
use integration::connect::Connect;
use integration::lab::Lab;
use integration::managers::Managers;
use integration::{http, install, wait};
use serde_json::json;

use super::{TIMEOUT, contains};

pub(super) fn in_order(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let manager = &cluster.manager.unix();
    let connect = Connect::start(cluster.docker(), &[])?;
    let run = |name: &str, node: &str| {
        cluster.ok(&format!(
            "run -d --name {name} -m 200m -e constraint:node=={node} busybox sleep 600"
        ))
    };
    run("one", "host1")?;
    run("two", "host1")?;
    cluster.assert_error(
        "create -m 200m -e constraint:node==host1 busybox",
        "no node fits",
    )?;
    // These could never fit, or have other faults, so they do not wait.
    let wait = "create -l com.flotilla.wait=1h";
    cluster.assert_error(&format!("{wait} -m 9g busybox"), "no node fits")?;
    cluster.assert_error(
        &format!("{wait} -m 200m -e constraint:node==host1 --name one busybox"),
        "already in use",
    )?;
    cluster.assert_error(
        &format!("{wait} -m 200m -e constraint:node==host1 --pull never nosuch"),
        "No such image",
    )?;
    cluster.assert_error(
        "create -l com.flotilla.wait=soon busybox",
        "must be a duration",
    )?;
    cluster.flotilla("settings create-wait=2s")?.ok()?;
    cluster.assert_error(
        "create -m 200m -e constraint:node==host1 busybox",
        "gave up after waiting 2s",
    )?;

    let mut large = begin(manager, "large", 400)?;
    until_waiting(manager, 1)?;
    let leaves = begin(connect.socket(), "leaves", 100)?;
    until_waiting(manager, 2)?;
    // It would fit, but may not take what the large one waits for. Other nodes stay in use.
    let mut small = begin(manager, "small", 100)?;
    until_waiting(manager, 3)?;
    contains(
        &metrics(manager)?,
        &format!("flotilla_waiting_memory_bytes {}.0", 600 << 20),
    )?;
    run("elsewhere", "host2")?;
    // The large one may be waiting for the work that this container is part of.
    cluster.ok("run --rm -m 50m --network container:one busybox true")?;
    drop(leaves);
    until_waiting(manager, 2)?;
    cluster.ok("rm -f one")?;
    until_waiting(manager, 2)?;
    cluster.ok("kill two")?;
    ensure!(large.status()? == "201" && small.status()? == "201");
    until_waiting(manager, 0)?;
    cluster.assert_output("ps -aq -f name=leaves", "")
}

pub(super) fn across_leaders(lab: &Lab) -> Result<()> {
    let mut managers = Managers::start(lab, 3)?;
    let leader = managers.leader()?;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    managers
        .run(
            leader,
            "run -d --name full -m 500m -e constraint:node==host1 busybox sleep 600",
        )?
        .ok()?;
    let mut first = begin(&managers.unix(others[0]), "first", 300)?;
    until_waiting(&managers.unix(leader), 1)?;
    // A new leader knows the age of a create only to within the time that the request takes to reach it.
    std::thread::sleep(std::time::Duration::from_secs(2));
    let mut second = begin(&managers.unix(others[1]), "second", 300)?;
    until_waiting(&managers.unix(leader), 2)?;
    managers.kill(leader)?;
    let leader = managers.leader_among(&others)?;
    until_waiting(&managers.unix(leader), 2)?;
    managers.run(leader, "rm -f full")?.ok()?;
    ensure!(first.status()? == "201");
    until_waiting(&managers.unix(leader), 1)?;
    managers.run(leader, "rm first")?.ok()?;
    ensure!(second.status()? == "201");
    ensure!(managers.run(leader, "ps -a --format {{.Names}}")?.ok()? == "second");
    Ok(())
}

/// A client whose create has been sent. It disconnects when it is dropped.
struct Pending(Child);

impl Pending {
    /// Waits for the response.
    fn status(&mut self) -> Result<String> {
        Ok(read_to_string(self.0.stdout.take().context("no output")?)?)
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        // It may have ended already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Sends a create for host1, without waiting for its response.
fn begin(endpoint: &str, name: &str, memory_mib: u64) -> Result<Pending> {
    let body = json!({
        "Image": "busybox", "Env": ["constraint:node==host1"], "Labels": {"com.flotilla.wait": "10m"},
        "HostConfig": {"Memory": memory_mib << 20},
    });
    let mut curl = Command::new(install::curl()?);
    curl.args([
        "-s",
        "-o/dev/null",
        "-w%{http_code}",
        "--max-time",
        "200",
        "--noproxy",
        "*",
    ]);
    curl.args([
        "--unix-socket",
        endpoint.trim_start_matches("unix://"),
        "--json",
        &body.to_string(),
    ]);
    // A client must not be able to claim that it has waited.
    curl.arg("-Hflotilla-ticket: 00000000000000000000000000000000 500000");
    curl.arg(format!("http://localhost/containers/create?name={name}"));
    Ok(Pending(curl.stdout(Stdio::piped()).spawn()?))
}

fn metrics(leader: &str) -> Result<String> {
    Ok(http::get(leader, "/metrics?usage=0", TIMEOUT)?.text())
}

fn until_waiting(leader: &str, count: usize) -> Result<()> {
    wait::until_true(&format!("{count} creates to wait"), TIMEOUT, || {
        let text = metrics(leader)?;
        let line = text
            .lines()
            .find(|it| it.starts_with("flotilla_waiting_creates"));
        ensure!(
            line.is_some_and(|it| it.ends_with(&format!(" {count}.0"))),
            "{line:?}"
        );
        Ok(true)
    })
}
