//! Swarm mode and Flotilla on the same three real engines, each with a manager on every host.
//!
//! `REPLICAS` is the size of the service (default 200).

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::fs;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::bench::{self, Client, Table, Usage};
use integration::lab::{Host, Lab};
use integration::managers::Managers;
use integration::{harness, http};
use serde_json::{Value, json};

const HOSTS: usize = 3;
/// The replicas that run while a host is lost.
const FEW: u64 = 6;
const TIMEOUT: Duration = Duration::from_secs(900);
/// Lists of hundreds of tasks are expensive, so faster polling would distort the result.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time over which idle CPU is measured.
const IDLE: Duration = Duration::from_secs(15);

const ROWS: [&str; 6] = [
    "deploy (s)",
    "rolling update, 10 at a time (s)",
    "follower's host lost: tasks run again (s)",
    "leader's host lost: a change succeeds (s)",
    "idle leader: added memory (MB)",
    "idle leader: added CPU (% of a core)",
];

/// A cluster under test.
struct Subject<'a> {
    lab: &'a Lab,
    /// The endpoint of the manager on each host.
    endpoints: Vec<String>,
    /// `None` in swarm mode.
    managers: Option<Managers<'a>>,
}

fn main() -> ExitCode {
    bench::in_lab(HOSTS, measure)
}

fn measure(table: &mut Table, lab: &Lab) -> Result<()> {
    let replicas = harness::number("REPLICAS", 200)?;
    let plain = idle(&[engine_pid(lab.host(0))?])?;
    let swarm_mode = Subject::swarm_mode(lab)?.run(replicas, plain)?;
    for host in lab.hosts() {
        host.docker(&["swarm", "leave", "--force"])?;
        host.stop_engine()?;
        host.start_engine()?;
    }
    let flotilla = Subject::flotilla(lab)?.run(replicas, plain)?;
    table.part(
        &format!("{replicas} replicas"),
        ["swarm mode", "Flotilla", "ratio"],
    );
    for ((what, other), here) in ROWS.iter().zip(swarm_mode).zip(flotilla) {
        let [other, here, ratio] = [other, here, here / other].map(|it| format!("{it:.2}"));
        table.row(what, &other, &here, &ratio);
    }
    Ok(())
}

impl<'a> Subject<'a> {
    fn swarm_mode(lab: &'a Lab) -> Result<Self> {
        let (first, others) = lab.hosts().split_first().context("no hosts")?;
        first.docker(&["swarm", "init", "--advertise-addr", first.address()])?;
        let token = first.docker(&["swarm", "join-token", "-q", "manager"])?;
        let address = format!("{}:2377", first.address());
        for other in others {
            other.docker(&["swarm", "join", "--token", &token, &address])?;
        }
        Ok(Self {
            lab,
            endpoints: lab.hosts().iter().map(Host::unix).collect(),
            managers: None,
        })
    }

    fn flotilla(lab: &'a Lab) -> Result<Self> {
        let managers = Managers::start(lab, HOSTS)?;
        Client::connect(&managers.unix(0))?.request("POST", "/swarm/init", b"{}", 200)?;
        Ok(Self {
            lab,
            endpoints: (0..HOSTS).map(|index| managers.unix(index)).collect(),
            managers: Some(managers),
        })
    }

    /// Returns the values of [`ROWS`]. `plain` is the idle memory and CPU of an engine outside a cluster.
    fn run(mut self, replicas: u64, plain: [f64; 2]) -> Result<[f64; 6]> {
        let leader = self.leader()?;
        let manager = self
            .managers
            .as_ref()
            .and_then(|it| it.manager(leader).pid());
        let pids: Vec<_> = manager
            .into_iter()
            .chain([engine_pid(self.lab.host(leader))?])
            .collect();
        let [memory, cpu] = idle(&pids)?;
        let deploy = seconds(|| self.deploy(replicas))?;
        let update = seconds(|| self.update(replicas))?;
        self.remove()?;
        let (host_loss, leader_loss) = (self.lose_follower()?, self.lose_leader()?);
        Ok([
            deploy,
            update,
            host_loss,
            leader_loss,
            memory - plain[0],
            cpu - plain[1],
        ])
    }

    fn get(&self, manager: usize, path: &str) -> Result<Vec<Value>> {
        let list = http::get(&self.endpoints[manager], path, TIMEOUT)?.json()?;
        Ok(list.as_array().cloned().unwrap_or_default())
    }

    fn leader(&self) -> Result<usize> {
        if let Some(managers) = &self.managers {
            return managers.leader();
        }
        let nodes = self.get(0, "/nodes")?;
        let leader = nodes
            .iter()
            .find(|node| node["ManagerStatus"]["Leader"] == true);
        let name = &leader.context("no leader")?["Description"]["Hostname"];
        let mut hosts = self.lab.hosts().iter();
        hosts
            .position(|host| *name == host.name())
            .context("an unknown leader")
    }

    fn deploy(&self, replicas: u64) -> Result<()> {
        let mut client = Client::connect(&self.endpoints[0])?;
        client.request("POST", "/services/create", &spec("web", replicas, 0), 201)?;
        self.until_running(0, replicas, |_| true)
    }

    fn update(&self, replicas: u64) -> Result<()> {
        let mut client = Client::connect(&self.endpoints[0])?;
        let version = &client.json::<Value>("/services/web")?["Version"]["Index"];
        let path = format!("/services/web/update?version={version}");
        client.request("POST", &path, &spec("web", replicas, 1), 200)?;
        until("the update", || {
            Ok(client.json::<Value>("/services/web")?["UpdateStatus"]["State"] == "completed")
        })
    }

    fn until_running(
        &self,
        manager: usize,
        count: u64,
        counts: impl Fn(&Value) -> bool,
    ) -> Result<()> {
        until("running tasks", || {
            let tasks = self.get(manager, "/tasks")?;
            let runs = |task: &&Value| task["Status"]["State"] == "running" && counts(task);
            Ok(tasks.iter().filter(runs).count() as u64 == count)
        })
    }

    fn remove(&self) -> Result<()> {
        let mut client = Client::connect(&self.endpoints[self.leader()?])?;
        client.request("DELETE", "/services/web", b"", 200)?;
        let filter = [
            "ps",
            "-aq",
            "--filter",
            "label=com.docker.swarm.service.name=web",
        ];
        self.lab
            .hosts()
            .iter()
            .try_for_each(|host| until("the removal", || Ok(host.docker(&filter)?.is_empty())))
    }

    fn lose_follower(&mut self) -> Result<f64> {
        self.deploy(FEW)?;
        let leader = self.leader()?;
        let lost = (leader + 1) % HOSTS;
        let nodes = self.get(leader, "/nodes")?;
        let is_lost = |node: &&Value| node["Description"]["Hostname"] == self.lab.host(lost).name();
        let node = &nodes.iter().find(is_lost).context("an unknown host")?["ID"];
        let took = seconds(|| {
            self.power_off(lost)?;
            self.until_running(leader, FEW, |task| task["NodeID"] != *node)
        })?;
        self.power_on(lost)?;
        self.remove()?;
        Ok(took)
    }

    fn lose_leader(&mut self) -> Result<f64> {
        let leader = self.leader()?;
        let survivor = self.endpoints[(leader + 1) % HOSTS].clone();
        let mut attempt = 0;
        let took = seconds(|| {
            self.power_off(leader)?;
            until("a change", || {
                attempt += 1;
                let spec = spec(&format!("after{attempt}"), 0, 0);
                // A request that went to the lost leader may hang for much longer than the election takes.
                let reply = http::request(
                    &survivor,
                    "POST",
                    "/services/create",
                    &spec,
                    Duration::from_secs(1),
                );
                Ok(reply.is_ok_and(|reply| reply.status == 201))
            })
        })?;
        self.power_on(leader)?;
        Ok(took)
    }

    fn power_off(&mut self, index: usize) -> Result<()> {
        self.lab.host(index).power_off()?;
        self.managers.as_mut().map_or(Ok(()), |it| it.kill(index))
    }

    fn power_on(&mut self, index: usize) -> Result<()> {
        self.lab.host(index).power_on()?;
        if let Some(managers) = &mut self.managers {
            managers.start_all()?;
            return managers.until_settled();
        }
        until("all managers", || {
            let is_well = |node: &&Value| {
                node["Status"]["State"] == "ready"
                    && node["ManagerStatus"]["Reachability"] == "reachable"
            };
            Ok(self.get(index, "/nodes")?.iter().filter(is_well).count() == HOSTS)
        })
    }
}

fn spec(name: &str, replicas: u64, run: u64) -> Vec<u8> {
    let container = json!({"Image": "busybox", "Args": ["sleep", "100000"], "StopSignal": "KILL"});
    let spec = json!({
        "Name": name,
        "Mode": {"Replicated": {"Replicas": replicas}},
        "UpdateConfig": {"Parallelism": 10, "Monitor": 1},
        "TaskTemplate": {"ContainerSpec": container, "ForceUpdate": run},
    });
    spec.to_string().into()
}

/// Returns the resident megabytes of these processes, and the percent of a core that they use.
fn idle(pids: &[u32]) -> Result<[f64; 2]> {
    let usage = || {
        pids.iter().try_fold([0.0; 2], |[bytes, cpu], pid| {
            let usage = Usage::of(*pid)?;
            anyhow::Ok([bytes + usage.resident_bytes as f64, cpu + usage.cpu_seconds])
        })
    };
    // Let the work of the startup end.
    sleep(IDLE / 3);
    let [_, before] = usage()?;
    sleep(IDLE);
    let [bytes, after] = usage()?;
    Ok([bytes / 1e6, (after - before) / IDLE.as_secs_f64() * 100.0])
}

/// Finds the `dockerd` in a host's network namespace.
fn engine_pid(host: &Host) -> Result<u32> {
    let namespace = fs::read_link(format!("/proc/{}/ns/net", host.first_pid()?))?;
    let is_engine = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "dockerd")
            && fs::read_link(format!("/proc/{pid}/ns/net")).is_ok_and(|it| it == namespace)
    };
    let entries = fs::read_dir("/proc")?.flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.find(is_engine).context("the host runs no engine")
}

fn until(what: &str, mut is_met: impl FnMut() -> Result<bool>) -> Result<()> {
    let started = Instant::now();
    while !is_met()? {
        ensure!(started.elapsed() < TIMEOUT, "timed out waiting for {what}");
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn seconds(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let started = Instant::now();
    work()?;
    Ok(started.elapsed().as_secs_f64())
}
