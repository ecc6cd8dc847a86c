//! Managers for simulated engines, and a baseline engine with the same total number of containers. The cluster's
//! containers are created through its API.
//!
//! **Invariant**: managers use the default node timeout, so that false node losses under load are detected.

use std::fmt;
use std::net::TcpListener;
use std::str::FromStr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use flotilla_model::admin_api::{self, Manager, ManagerRole, Node, State};
use integration::bench::{Client, Table, Usage};
use integration::fake_engine::{Fleet, Spec, Transport, WITHOUT_DISK_CHECKS};
use integration::flotilla::Flotilla;
use integration::{managers, wait};
use serde_json::Value;

use crate::creates::{self, Cost};

/// Timeout for every wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);
/// The grace period for an engine that is down while its host is reachable.
pub(crate) const GRACE: Duration = Duration::from_secs(1);
/// The poll interval for responses that grow with the fleet. Faster polling would distort the measurement.
const PAUSE: Duration = Duration::from_millis(200);
pub(crate) const MEGA: f64 = 1e6;

/// The number of engines, and of containers on each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) engines: usize,
    pub(crate) each: usize,
}

impl Size {
    pub(crate) const fn containers(self) -> usize {
        self.engines * self.each
    }
}

impl FromStr for Size {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (engines, each) = text.split_once('x').context("no x")?;
        let engines = engines.parse()?;
        let each = each.parse()?;
        Ok(Self { engines, each })
    }
}

/// Seconds until a manager lists all containers, and until it has synced their resource usage.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Start {
    pub(crate) listed: f64,
    pub(crate) counted: f64,
}

pub(crate) struct Cluster {
    /// Declared first so that they are dropped before their engines.
    pub(crate) managers: Vec<Flotilla>,
    /// The managers' peer addresses.
    addresses: Vec<String>,
    pub(crate) fleet: Fleet,
    pub(crate) raw: Fleet,
    pub(crate) size: Size,
    /// The time at which the first manager was started.
    pub(crate) since: Instant,
    /// The cost of creating the containers.
    pub(crate) filled: Cost,
    /// The number of times that a manager was expected to mark a node as down.
    pub(crate) true_losses: usize,
}

impl Cluster {
    pub(crate) fn start(size: Size, managers: usize) -> Result<Self> {
        let mut cluster = Self {
            managers: Vec::new(),
            addresses: Vec::new(),
            fleet: engines(size.engines, 0)?,
            raw: engines(1, size.containers())?,
            size,
            since: Instant::now(),
            filled: Cost::default(),
            true_losses: 0,
        };
        for index in 0..managers {
            cluster.add_manager()?;
            cluster.start_manager(index)?;
        }
        cluster.until_voting()?;
        cluster.filled = creates::measure(&cluster, "fill", size.containers())?;
        Ok(cluster)
    }

    fn add_manager(&mut self) -> Result<()> {
        let port = TcpListener::bind("0.0.0.0:0")?.local_addr()?.port();
        let address = format!("127.0.0.1:{port}");
        // Managers need TLS between them, which a loopback listener does not serve.
        let own = format!(
            "--log=warn --listen=tcp://0.0.0.0:{port} --advertise={address} {WITHOUT_DISK_CHECKS}"
        );
        let (engines, more) = match self.managers.first() {
            None => (self.fleet.members(), self.settings()),
            Some(first) => (
                Vec::new(),
                managers::invitation(&first.unix())?.join(" ") + " --force",
            ),
        };
        let arguments: Vec<_> = own.split(' ').chain(more.split(' ')).collect();
        let mut manager = Flotilla::prepared(&engines, &arguments)?;
        manager.allow(TIMEOUT);
        self.managers.push(manager);
        self.addresses.push(address);
        Ok(())
    }

    /// Overlay networks reject loopback addresses. These are from the benchmarking range and receive no traffic.
    fn settings(&self) -> String {
        let address = |n| format!(" --address=n{n}=198.18.{}.{}", n / 250, n % 250 + 1);
        let addresses: String = (0..self.size.engines).map(address).collect();
        format!("--engine-grace={GRACE:?}{addresses}")
    }

    /// Starts a stopped manager and waits until it is synced.
    pub(crate) fn start_manager(&mut self, index: usize) -> Result<Start> {
        let all = self.containers();
        let inspects = self.fleet.inspects();
        let started = Instant::now();
        self.managers[index].start_again()?;
        let mut client = Client::connect(&self.managers[index].unix())?;
        poll_slowly("all containers to be listed", || {
            Ok(client.json::<Value>("/info")?["Containers"] == all)
        })?;
        let listed = started.elapsed().as_secs_f64();
        self.wait_until_synced(inspects + all as u64)?;
        let counted = started.elapsed().as_secs_f64();
        Ok(Start { listed, counted })
    }

    /// Returns the number of containers on all engines now.
    pub(crate) fn containers(&self) -> usize {
        let engines = self.fleet.engines().iter();
        engines.map(|engine| engine.ids().len()).sum()
    }

    /// Waits until the engines have served this many inspects and all nodes are ready. Only the leader reports node
    /// state, so a follower's progress is visible only at the engines.
    pub(crate) fn wait_until_synced(&self, inspects: u64) -> Result<()> {
        poll_slowly("all inspects", || Ok(self.fleet.inspects() >= inspects))?;
        self.until_all(State::Ready)
    }

    /// Waits until the leader sees all nodes in this state.
    pub(crate) fn until_all(&self, state: State) -> Result<()> {
        let mut client = self.client()?;
        poll_slowly(&format!("all nodes to be {state:?}"), || {
            let nodes: Vec<Node> = client.json(admin_api::NODES)?;
            let so = nodes.iter().filter(|node| node.status.state == state);
            Ok(so.count() == self.size.engines)
        })
    }

    /// Waits until all managers are voters and have caught up with the log.
    pub(crate) fn until_voting(&self) -> Result<()> {
        wait::until_true("all managers to vote", TIMEOUT, || {
            let seen: Vec<Manager> = self.client()?.json(admin_api::MANAGERS)?;
            let votes =
                |one: &&Manager| one.role != ManagerRole::Learner && one.behind.unwrap_or(0) == 0;
            Ok(seen.iter().filter(votes).count() == self.managers.len())
        })
    }

    /// Returns the leader's index.
    pub(crate) fn leader(&self) -> Result<usize> {
        wait::until("a leader", TIMEOUT, || {
            let seen: Vec<Manager> =
                Client::connect(&self.managers[0].unix())?.json(admin_api::MANAGERS)?;
            let leader = seen.into_iter().find(|one| one.role == ManagerRole::Leader);
            let address = leader.and_then(|leader| leader.address);
            Ok(self
                .addresses
                .iter()
                .position(|one| Some(one) == address.as_ref()))
        })
    }

    /// Returns the leader's TCP endpoint, to match the transport of the baseline engine.
    pub(crate) fn endpoint(&self) -> Result<String> {
        Ok(self.managers[self.leader()?].tcp())
    }

    pub(crate) fn raw_endpoint(&self) -> &str {
        &self.raw.endpoints()[0]
    }

    /// Returns a new connection to the leader.
    pub(crate) fn client(&self) -> Result<Client> {
        Client::connect(&self.endpoint()?)
    }

    /// Changes the duration of a create, and of a start, at all engines.
    pub(crate) fn set_create_and_start(&self, durations: (Duration, Duration)) {
        self.fleet.set_create_and_start(durations);
        self.raw.set_create_and_start(durations);
    }

    /// Returns the resources that each manager uses.
    pub(crate) fn usages(&self) -> Result<Vec<Usage>> {
        let pids = self.managers.iter().map(Flotilla::pid);
        pids.map(|pid| Usage::of(pid.context("a manager does not run")?))
            .collect()
    }

    /// Returns the resources that the leader uses.
    pub(crate) fn usage(&self) -> Result<Usage> {
        Ok(self.usages()?[self.leader()?])
    }

    /// Returns the resident memory of the largest manager.
    pub(crate) fn megabytes(&self) -> Result<f64> {
        let resident = self.usages()?.into_iter().map(|one| one.resident_bytes);
        Ok(resident.max().unwrap_or_default() as f64 / MEGA)
    }

    /// Begins this cluster's part of the table.
    pub(crate) fn show_title(&self, table: &mut Table) {
        table.part(&self.to_string(), ["raw engine", "managers", "result"]);
    }

    /// Reports how often a healthy node was marked as down, and how often a leader missed its heartbeats.
    pub(crate) fn show_false_losses(&self, table: &mut Table) {
        let logs: String = self.managers.iter().map(Flotilla::log).collect();
        let wrongly = logs
            .matches("node is down")
            .count()
            .saturating_sub(self.true_losses);
        table.at_most("nodes wrongly found down", "", "", wrongly as f64, 0.0);
        let deposed = logs.matches("quorum is not active").count();
        table.at_most(
            "leaders that lost their quorum",
            "",
            "",
            deposed as f64,
            0.0,
        );
    }

    /// Returns the last lines that the managers have logged.
    pub(crate) fn log(&self) -> String {
        let tail = |log: String| log.lines().rev().take(8).collect::<Vec<_>>().join("\n");
        let tails = self.managers.iter().map(Flotilla::log).map(tail);
        tails.map(|tail| format!("\n{tail}\n")).collect()
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Size { engines, each } = self.size;
        let managers = self.managers.len();
        write!(f, "{engines} x {each}, managers: {managers}")
    }
}

fn engines(engines: usize, each: usize) -> Result<Fleet> {
    Fleet::start(&Spec {
        transport: Transport::Tcp,
        ..Spec::sized(engines, each)
    })
}

/// Polls an expensive condition at a low rate. An error aborts the wait.
pub(crate) fn poll_slowly(what: &str, mut is_met: impl FnMut() -> Result<bool>) -> Result<()> {
    let started = Instant::now();
    while !is_met()? {
        ensure!(started.elapsed() < TIMEOUT, "timed out waiting for {what}");
        sleep(PAUSE.max(started.elapsed() / 20));
    }
    Ok(())
}

/// Returns the seconds that `work` takes.
pub(crate) fn seconds<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    let started = Instant::now();
    work()?;
    Ok(started.elapsed().as_secs_f64())
}
