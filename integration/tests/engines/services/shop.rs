//! A realistic stack with every `deploy` key, used and updated while a host and the leader fail.

use std::path::Path;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use integration::client::Docker;
use integration::cluster::words;
use integration::lab::{Host, Lab};
use integration::managers::Managers;
use integration::wait;

use crate::services::SETTLE_TIMEOUT;
use crate::services::clients::{ANSWER, Clients, Pace, call};

const STACK: &str = include_str!("shop.yaml");
/// The services of the healthy stack.
const SERVICES: &str =
    "shop_agent 3/3\nshop_db 1/1\nshop_migrate 0/2 (2/2 completed)\nshop_web 4/4 (max 2 per node)";
/// Its port at the managers.
const PORT: u16 = 8098;
/// 50 clients per second. None waits for a lost machine.
const PACE: Pace = Pace {
    timeout: Duration::from_secs(5),
    pause: Duration::from_millis(20),
};

/// An operator's handle on the stack.
struct Shop<'a> {
    docker: Docker,
    dir: &'a Path,
}

impl<'a> Shop<'a> {
    /// Creates a handle that keeps its files in this directory and uses one manager.
    fn new(docker: &Docker, dir: &'a Path) -> Result<Self> {
        let write = |name: &str, text: &str| std::fs::write(dir.join(name), text);
        write("token", "t0ken")?;
        write("page", &format!("{ANSWER}\n{{{{env \"RELEASE\"}}}}\n"))?;
        let docker = docker.clone();
        Ok(Self { docker, dir })
    }

    fn ok(&self, line: &str) -> Result<String> {
        let words = words(line);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        self.docker.run(&words)?.ok()
    }

    /// Deploys a release. The CLI waits until all of it runs.
    fn deploy(&self, release: &str) -> Result<JoinHandle<Result<String>>> {
        let file = self.dir.join("stack.yaml");
        let stack = STACK.replace("RELEASE: one", &format!("RELEASE: {release}"));
        std::fs::write(&file, stack)?;
        let docker = self.docker.clone();
        Ok(thread::spawn(move || {
            let file = file.display().to_string();
            let deploy = ["stack", "deploy", "--detach=false", "--resolve-image=never"];
            let rest = ["-c", &file, "shop"];
            docker.run(&[&deploy[..], &rest].concat())?.ok()
        }))
    }

    /// Updates to a release, and injects a fault once a client has seen it. Only clients that connected before the
    /// fault may fail.
    fn update(
        &self,
        release: &str,
        managers: [&Host; 2],
        fault: impl FnOnce() -> Result<Instant>,
    ) -> Result<()> {
        let clients = Clients::come(managers.map(address).into(), PACE);
        let deployed = self.deploy(release)?;
        wait::until_true("a client to meet the new release", SETTLE_TIMEOUT, || {
            Ok(call(&address(managers[0]), PACE.timeout)?.starts_with(release))
        })?;
        let failed = fault()?;
        ended(deployed)?;
        let lost = clients.lost_by(failed, release)?;
        println!("release {release}: {lost} clients were cut off");
        // The CLI monitors the tasks by its own clock, and may return just before the cluster records the end.
        wait::until_true("the update to complete", SETTLE_TIMEOUT, || {
            let state = self.ok("service inspect -f {{.UpdateStatus.State}} shop_web")?;
            ensure!(state == "completed", "the update is {state}");
            Ok(true)
        })
    }

    /// Exercises the stack as a user would.
    fn is_useful(&self) -> Result<()> {
        let db = self.ok("ps -q --filter name=shop_db")?;
        let secret = self.ok(&format!("exec {db} stat -c '%u %a' /run/secrets/password"))?;
        ensure!(secret == "103 400", "{secret}");
        self.ok(&format!("exec {db} wget -qO- web"))?;
        let logs = self.ok("service logs --tail 1 shop_web")?;
        ensure!(logs.contains("| serving"), "{logs}");
        let services = self.ok("service ls --format '{{.Name}} {{.Replicas}}'")?;
        ensure!(services == SERVICES, "{services}");
        let containers = self.ok("ps -q --filter name=shop_")?;
        ensure!(containers.lines().count() == 8, "{containers}");
        Ok(())
    }
}

fn address(host: &Host) -> String {
    format!("tcp://{}:{PORT}", host.address())
}

fn ended(deployed: JoinHandle<Result<String>>) -> Result<String> {
    deployed.join().map_err(|_| anyhow!("no deploy"))?
}

pub(crate) fn outlives_faults(lab: &Lab) -> Result<()> {
    let dir = tempfile::tempdir().context("no directory for temporary files")?;
    let mut managers = Managers::start(lab, 3)?;
    let leader = managers.leader()?;
    let lost = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let host = |index: usize| lab.host(index);
    let shop = Shop::new(managers.docker(other), dir.path())?;
    shop.ok("swarm init")?;
    for (index, label) in [
        (leader, "zone=a"),
        (lost, "zone=a"),
        (other, "zone=b"),
        (other, "disk=ssd"),
    ] {
        let name = host(index).name();
        shop.ok(&format!("node update --label-add {label} {name}"))?;
    }
    ended(shop.deploy("one")?)?;
    shop.is_useful()?;
    let addresses = "service inspect -f '{{.Endpoint.VirtualIPs}}' shop_web";
    let before = shop.ok(addresses)?;

    shop.update("two", [host(other), host(leader)], || {
        host(lost).cut()?;
        let failed = Instant::now();
        host(lost).power_off()?;
        managers.kill(lost).map(|()| failed)
    })?;
    host(lost).power_on()?;
    managers.start_all()?;
    managers.until_settled()?;
    shop.update("three", [host(other), host(lost)], || {
        let failed = Instant::now();
        managers.kill(leader).map(|()| failed)
    })?;

    wait::until_true("all of it to be as before", SETTLE_TIMEOUT, || {
        shop.is_useful().map(|()| true)
    })?;
    ensure!(shop.ok(addresses)? == before, "other addresses");
    shop.ok("stack rm shop")?;
    wait::until_true("nothing to be left", SETTLE_TIMEOUT, || {
        Ok(shop.ok("ps -aq")?.is_empty())
    })
}
