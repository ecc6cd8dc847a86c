//! Managers on machines of their own, and the workload on their three hosts.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use anyhow::{Context, Result, anyhow, ensure};
use flotilla_model::admin_api::{self, Manager, ManagerRole, Node, State};

use super::Snapshot;
use crate::cluster::Cluster;
use crate::flotilla::Flotilla;
use crate::lab::{Host, HostSpec, Lab, Machine, Spec};
use crate::managers::{PORT, SETTLE_TIMEOUT, call, invitation};
use crate::{http, wait};

const HOSTS: usize = 3;
/// Each host runs `webN` with a published port, `jobN` without one, and two replicas of the service `shop`.
pub const CONTAINERS: usize = 4 * HOSTS;
const REPLICAS: usize = 2 * HOSTS;
/// The port of the service. `webN` publishes this port plus N.
const SERVICE_PORT: usize = 8000;
/// A web server that responds with `ok`.
const SERVER: &str = "busybox sh -c 'echo ok >/tmp/index.html; exec httpd -f -p 80 -h /tmp'";
const PAUSED: &str = "rescheduling is paused";

/// Returns the lab that a [`Workload`] needs.
#[must_use]
pub fn lab_spec() -> Spec {
    Spec {
        hosts: vec![HostSpec::default().ssh(); HOSTS],
        keep: false,
    }
}

/// How managers connect to engines.
#[derive(Debug, Clone, Copy)]
pub enum Transport {
    /// `tcp://`
    Tcp,
    /// `ssh://`
    Ssh,
}

/// The number of managers, and how they connect to the engines.
#[derive(Debug, Clone, Copy)]
pub struct Setup(pub usize, pub Transport);

impl Setup {
    /// One and three managers, each over tcp and ssh.
    pub const ALL: [Self; 4] = [
        Self(1, Transport::Tcp),
        Self(1, Transport::Ssh),
        Self(3, Transport::Tcp),
        Self(3, Transport::Ssh),
    ];
}

impl fmt::Display for Setup {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let transport = match self.1 {
            Transport::Tcp => "tcp",
            Transport::Ssh => "ssh",
        };
        let plural = if self.0 == 1 { "" } else { "s" };
        write!(formatter, "{} manager{plural} over {transport}", self.0)
    }
}

/// A cluster that runs the workload.
#[derive(Debug)]
pub struct Workload<'lab> {
    pub(super) lab: &'lab Lab,
    clusters: Vec<Cluster>,
    machines: Vec<Machine>,
}

impl<'lab> Workload<'lab> {
    /// Starts the managers and the workload. The first manager, which creates the cluster, also gets `flags`.
    pub fn start(lab: &'lab Lab, setup: Setup, flags: &[&str]) -> Result<Self> {
        let mut workload = Self {
            lab,
            clusters: Vec::new(),
            machines: Vec::new(),
        };
        for _ in 0..setup.0 {
            workload.add_manager(setup, flags)?;
        }
        workload.wait_until_ready()?;
        workload.deploy()?;
        Ok(workload)
    }

    fn add_manager(&mut self, Setup(managers, transport): Setup, flags: &[&str]) -> Result<()> {
        let machine = self.lab.add_machine()?;
        let mut arguments = Vec::new();
        let mut engines = Vec::new();
        if managers > 1 {
            arguments.push(format!("--listen=tcp://0.0.0.0:{PORT}"));
            arguments.push(format!("--advertise={}:{PORT}", machine.ip()));
        }
        if let Some(first) = self.clusters.first() {
            arguments.extend(invitation(&first.manager.unix())?);
        } else {
            arguments.extend(flags.iter().map(|&flag| flag.to_owned()));
            engines = match transport {
                Transport::Tcp => self.lab.endpoints(),
                Transport::Ssh => self.lab.hosts().iter().map(Host::ssh).collect(),
            };
        }
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let mut manager = Flotilla::prepared(&engines, &arguments)?;
        manager.move_to(&machine);
        let path = format!("PATH={}", self.lab.ssh()?.path().display());
        manager.run_under(vec!["/usr/bin/env".to_owned(), path]);
        manager.start_again()?;
        self.clusters.push(Cluster::behind(manager, HOSTS)?);
        self.machines.push(machine);
        Ok(())
    }

    fn deploy(&self) -> Result<()> {
        let cluster = self.cluster();
        cluster.ok("swarm init")?;
        cluster.ok(&format!(
            "service create -d --no-resolve-image --name shop --replicas {REPLICAS} --stop-signal KILL -p {SERVICE_PORT}:80 {SERVER}"
        ))?;
        self.wait_for_replicas()?;
        for (number, host) in (1..).zip(self.lab.hosts()) {
            self.run_server(&format!("web{number}"), host, SERVICE_PORT + number)?;
            cluster.ok(&format!(
                "run -d --name job{number} --restart unless-stopped --stop-signal KILL -e constraint:node==~{} busybox sleep 86400",
                host.name()
            ))?;
        }
        for host in self.lab.hosts() {
            let running = Snapshot::of([host])?;
            ensure!(
                running.workload_size() == CONTAINERS / HOSTS,
                "the workload is not spread evenly: {running:?}"
            );
        }
        self.wait_until_serving()
    }

    /// Runs a web server with a published port, which starts on this host and may be rescheduled.
    pub fn run_server(&self, name: &str, host: &Host, port: usize) -> Result<String> {
        self.cluster().ok(&format!(
            "run -d --name {name} --restart always --stop-signal KILL -e constraint:node==~{} -p {port}:80 {SERVER}",
            host.name()
        ))
    }

    /// Returns the first manager, with the stock CLI for it.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.clusters[0]
    }

    /// Returns the addresses of the managers' machines.
    pub(super) fn manager_ips(&self) -> Vec<Ipv4Addr> {
        self.machines.iter().map(Machine::ip).collect()
    }

    /// Returns the address of the leader's machine.
    pub(super) fn leader_ip(&self) -> Result<Ipv4Addr> {
        if let [only] = &self.machines[..] {
            return Ok(only.ip());
        }
        let managers: Vec<Manager> = call(&self.cluster().manager.unix(), admin_api::MANAGERS)?;
        let leader = managers.iter().find(|it| it.role == ManagerRole::Leader);
        let address = leader.and_then(|leader| leader.address.as_deref()?.split(':').next());
        Ok(address.context("there is no leader")?.parse()?)
    }

    /// Waits until all managers vote, have a leader, and see all nodes ready.
    pub fn wait_until_ready(&self) -> Result<()> {
        wait::until_true("all managers and nodes to be ready", SETTLE_TIMEOUT, || {
            for cluster in &self.clusters {
                let managers: Vec<Manager> = call(&cluster.manager.unix(), admin_api::MANAGERS)?;
                let voters = managers.iter().filter(|it| it.role != ManagerRole::Learner);
                let has_leader = managers.iter().any(|it| it.role == ManagerRole::Leader);
                ensure!(
                    has_leader && voters.count() == self.clusters.len(),
                    "{managers:?}"
                );
                let nodes: Vec<Node> = call(&cluster.manager.unix(), admin_api::NODES)?;
                let is_ready = |node: &&Node| node.status.state == State::Ready && node.counted;
                ensure!(nodes.iter().filter(is_ready).count() == HOSTS, "{nodes:?}");
            }
            Ok(true)
        })
    }

    /// Waits until the first manager sees this host's node as down.
    pub fn wait_until_down(&self, host: &Host) -> Result<()> {
        let path = format!("{}/{}", admin_api::NODES, host.name());
        wait::until_true(
            &format!("{} to be down", host.name()),
            SETTLE_TIMEOUT,
            || {
                let node: Node = call(&self.cluster().manager.unix(), &path)?;
                Ok(node.status.state == State::Down)
            },
        )
    }

    /// Waits until `docker info` and `flotilla node ls` report at every manager that rescheduling is paused. The last host
    /// must be among the unreachable ones.
    pub fn wait_until_paused(&self) -> Result<()> {
        // This is much cheaper to poll than the two programs.
        self.wait_until_down(self.lab.host(HOSTS - 1))?;
        for cluster in &self.clusters {
            wait::until_true(&format!("`{PAUSED}`"), SETTLE_TIMEOUT, || {
                let nodes = cluster.flotilla("node ls")?.ok()?;
                ensure!(nodes.contains(PAUSED), "node ls: {nodes}");
                let warnings = cluster.run("info")?.stderr;
                ensure!(warnings.contains(PAUSED), "docker info: {warnings}");
                Ok(true)
            })?;
        }
        Ok(())
    }

    /// Waits until the service has all its replicas.
    pub fn wait_for_replicas(&self) -> Result<()> {
        let all = format!("{REPLICAS}/{REPLICAS}");
        let line = "service ls --format {{.Replicas}}";
        self.cluster().wait_for_output(line, &all, SETTLE_TIMEOUT)
    }

    /// Waits until every manager serves every published port, and none reports a pause.
    pub fn wait_until_serving(&self) -> Result<()> {
        self.wait_for_replicas()?;
        wait::until_true("all published ports to respond", SETTLE_TIMEOUT, || {
            for (cluster, machine) in self.clusters.iter().zip(&self.machines) {
                for port in SERVICE_PORT..=SERVICE_PORT + HOSTS {
                    let endpoint = format!("tcp://{}:{port}", machine.ip());
                    let page = http::get(&endpoint, "/", Duration::from_secs(5))?.text();
                    ensure!(page.trim() == "ok", "{endpoint}: {page}");
                }
                let warnings = cluster.run("info")?.stderr;
                ensure!(!warnings.contains(PAUSED), "docker info: {warnings}");
            }
            Ok(true)
        })
    }

    /// Powers off the last host. Returns the time until its plain containers run on the others, once its replicas do
    /// too.
    pub fn lose_power(&self) -> Result<Duration> {
        let (lost, others) = self.lab.hosts().split_last().context("no hosts")?;
        let started = Instant::now();
        lost.power_off()?;
        wait::until_true("its containers to run elsewhere", SETTLE_TIMEOUT, || {
            let now = Snapshot::of(others)?;
            let runs = |kind: &str| now.named(&format!("{kind}{HOSTS}")).is_some();
            Ok(runs("web") && runs("job"))
        })?;
        let took = started.elapsed();
        wait::until_true("its replicas to run elsewhere", SETTLE_TIMEOUT, || {
            Ok(Snapshot::of(others)?.workload_size() == CONTAINERS)
        })?;
        Ok(took)
    }

    /// Powers off all managers and hosts. Then the managers boot, and each host after its delay.
    pub fn cold_boot(&mut self, delays: [Duration; HOSTS]) -> Result<()> {
        for cluster in &mut self.clusters {
            cluster.manager.kill()?;
        }
        self.lab.each(Host::power_off)?;
        // No manager responds until there is a quorum.
        thread::scope(|scope| {
            let clusters = self.clusters.iter_mut();
            let starts = clusters.map(|cluster| scope.spawn(move || cluster.manager.start_again()));
            let starts: Vec<_> = starts.collect();
            let mut ended = starts.into_iter().map(|start| start.join());
            ended.try_for_each(|outcome| outcome.map_err(|_| anyhow!("a thread panicked"))?)
        })?;
        self.wait_until_paused()?;
        for (host, delay) in self.lab.hosts().iter().zip(delays) {
            thread::sleep(delay);
            host.power_on()?;
        }
        self.wait_until_ready()?;
        self.wait_until_serving()
    }
}
