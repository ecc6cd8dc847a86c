//! Several managers for the engines of a lab. Each runs in its host's network namespace and can be killed, suspended or
//! partitioned.
//!
//! Clients use the managers' Unix sockets, which network faults do not affect.
//!
//! **Invariant**: network faults do not outlive their test case. A [`Cut`] heals when it is dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use fake_engine::checker::{Contents, PlacementRecord};
use flotilla_model::admin_api::{
    self, JoinToken, JoinTokenRequest, Manager, ManagerRole, Node, State,
};
use flotilla_model::inventory::superseded;
use serde_json::Value;

use crate::client::{Docker, Output};
use crate::cluster::words;
use crate::contents::{self, name, text};
use crate::flotilla::Flotilla;
use crate::lab::{Host, Lab};
use crate::{http, wait};

/// The port where managers listen for each other, beside the engine's 2375.
pub(crate) const PORT: u16 = 2376;
/// Timeout for one request to a manager.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the removal of a manager, on which all others have to agree.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for all managers and nodes to recover.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A container as managers list it: its ID, name and node.
type Listed = (String, String, String);

/// Several managers of one cluster.
#[derive(Debug)]
pub struct Managers<'lab> {
    lab: &'lab Lab,
    all: Vec<Flotilla>,
    dockers: Vec<Docker>,
    setup: Setup,
}

/// How managers relate to their engines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Setup {
    Tcp,
    /// Their engines see their files.
    Programs,
    Ssh,
}

impl<'lab> Managers<'lab> {
    /// Starts `count` managers, one per lab host, and waits until they form a cluster.
    pub fn start(lab: &'lab Lab, count: usize) -> Result<Self> {
        Self::start_with(lab, count, |_, _| Ok(()))
    }

    /// Like [`Self::start`]. `prepare` gets each manager and its index before it starts.
    pub fn start_with(
        lab: &'lab Lab,
        count: usize,
        prepare: impl FnMut(usize, &mut Flotilla) -> Result<()>,
    ) -> Result<Self> {
        Self::start_any(lab, count, Setup::Tcp, prepare)
    }

    /// Like [`Self::start`], but tasks can bind their sockets. See [`Flotilla::start_as_program_of`].
    pub fn start_as_programs(lab: &'lab Lab, count: usize) -> Result<Self> {
        Self::start_any(lab, count, Setup::Programs, |_, _| Ok(()))
    }

    /// Like [`Self::start`], but they reach the engines over ssh.
    pub fn start_over_ssh(lab: &'lab Lab, count: usize) -> Result<Self> {
        Self::start_any(lab, count, Setup::Ssh, |_, _| Ok(()))
    }

    fn start_any(
        lab: &'lab Lab,
        count: usize,
        setup: Setup,
        mut prepare: impl FnMut(usize, &mut Flotilla) -> Result<()>,
    ) -> Result<Self> {
        let mut managers = Self {
            lab,
            all: Vec::new(),
            dockers: Vec::new(),
            setup,
        };
        for index in 0..count {
            let mut manager = managers.prepared(index)?;
            prepare(index, &mut manager)?;
            manager.start_again()?;
            managers.dockers.push(manager.docker()?);
            managers.all.push(manager);
        }
        managers.until_settled()?;
        Ok(managers)
    }

    /// Configures a manager without starting it. The first is given the engines; the others join it.
    fn prepared(&self, index: usize) -> Result<Flotilla> {
        let host = self.lab.host(index);
        let mut arguments = vec![
            "--listen".to_owned(),
            format!("tcp://0.0.0.0:{PORT}"),
            "--advertise".to_owned(),
            address(host),
        ];
        let mut engines = Vec::new();
        match (0..self.all.len()).find(|&other| self.runs(other)) {
            None if self.setup == Setup::Ssh => {
                engines.extend(self.lab.hosts().iter().map(Host::ssh))
            }
            None => engines = self.lab.endpoints(),
            Some(other) => arguments.extend(invitation(&self.unix(other))?),
        }
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        if self.setup == Setup::Programs {
            return Flotilla::prepared_on(host, &engines, &arguments);
        }
        let mut manager = Flotilla::prepared(&engines, &arguments)?;
        manager.move_beside(host)?;
        if self.setup == Setup::Ssh {
            manager.prefer_programs(&self.lab.ssh()?.path());
        }
        Ok(manager)
    }

    /// Replaces a manager that has ended by a new one on the same host, as an operator would: the old one is removed from the
    /// cluster, and the new one joins with an empty data directory.
    pub fn replace(&mut self, index: usize) -> Result<()> {
        ensure!(!self.runs(index), "manager {index} still runs");
        let queried = self.running().next().context("no manager runs")?;
        let path = format!("{}/{}", admin_api::MANAGERS, address(self.lab.host(index)));
        let reply = http::request(&self.unix(queried), "DELETE", &path, b"", REMOVAL_TIMEOUT)?;
        ensure!(reply.status == 204, "{}", reply.text());
        let mut manager = self.prepared(index)?;
        manager.start_again()?;
        self.dockers[index] = manager.docker()?;
        self.all[index] = manager;
        Ok(())
    }

    /// Kills all managers, restores the first from a backup, and has new ones join it.
    pub fn restore(&mut self, backup: &Path) -> Result<()> {
        self.kill_all()?;
        for index in 0..self.count() {
            let mut manager = self.prepared(index)?;
            if index == 0 {
                let data = manager.data();
                let line = format!("restore {} --data {}", backup.display(), data.display());
                self.flotilla(0, &line)?.ok()?;
            }
            manager.start_again()?;
            self.dockers[index] = manager.docker()?;
            self.all[index] = manager;
            if index == 0 {
                self.flotilla(0, "manager confirm-restore --yes")?.ok()?;
            }
        }
        self.until_settled()
    }

    /// Returns the number of managers.
    #[must_use]
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Returns the manager with this index, which is beside the lab's host of the same index.
    #[must_use]
    pub fn manager(&self, index: usize) -> &Flotilla {
        &self.all[index]
    }

    /// Returns the manager with this index, to be stopped, killed or started again.
    pub fn manager_mut(&mut self, index: usize) -> &mut Flotilla {
        &mut self.all[index]
    }

    /// Returns the socket of a manager.
    #[must_use]
    pub fn unix(&self, index: usize) -> String {
        self.all[index].unix()
    }

    /// Returns the stock CLI for a manager.
    #[must_use]
    pub fn docker(&self, index: usize) -> &Docker {
        &self.dockers[index]
    }

    /// Runs `docker <line>` at a manager.
    pub fn run(&self, index: usize, line: &str) -> Result<Output> {
        let words = words(line);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        self.dockers[index].run(&words)
    }

    /// Runs `flotilla <line>` as a client of a manager.
    pub fn flotilla(&self, index: usize, line: &str) -> Result<Output> {
        let mut command = crate::flotilla::command()?;
        command
            .args(words(line))
            .env("FLOTILLA_HOST", self.unix(index));
        self.dockers[index].finish(&mut command, b"")
    }

    fn runs(&self, index: usize) -> bool {
        self.all[index].pid().is_some()
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.count()).filter(|&index| self.runs(index))
    }

    /// Kills a manager to simulate a crash.
    pub fn kill(&mut self, index: usize) -> Result<()> {
        self.all[index].kill()
    }

    /// Stops a manager gracefully.
    pub fn stop(&mut self, index: usize) -> Result<()> {
        self.all[index].stop()
    }

    /// Suspends a manager.
    pub fn hang(&mut self, index: usize) -> Result<()> {
        self.all[index].hang()
    }

    /// Starts a manager that has ended, and resumes one that is suspended.
    pub fn revive(&mut self, index: usize) -> Result<()> {
        match self.runs(index) {
            true => self.all[index].resume(),
            false => self.all[index].start_again(),
        }
    }

    /// Starts all stopped managers concurrently, because none serves clients without a quorum.
    pub fn start_all(&mut self) -> Result<()> {
        let lab = self.lab;
        let ended = self.all.iter_mut().enumerate();
        let ended = ended.filter(|(_, manager)| manager.pid().is_none());
        each(ended.collect(), |(index, manager)| {
            manager.move_beside(lab.host(index))?;
            manager.start_again()
        })
    }

    /// Kills all at once.
    pub fn kill_all(&mut self) -> Result<()> {
        each(self.all.iter_mut().collect(), Flotilla::kill)
    }

    /// Stops all cleanly, at once.
    pub fn stop_all(&mut self) -> Result<()> {
        each(self.all.iter_mut().collect(), Flotilla::stop)
    }

    /// Returns the member list that this manager reports.
    pub fn seen_by(&self, index: usize) -> Result<Vec<Manager>> {
        call(&self.unix(index), admin_api::MANAGERS)
    }

    /// Returns the leader that this manager reports, if any.
    pub fn leader_seen_by(&self, index: usize) -> Result<Option<usize>> {
        let seen = self.seen_by(index)?;
        let leader = seen.iter().find(|one| one.role == ManagerRole::Leader);
        let address = leader.and_then(|leader| leader.address.clone());
        let is_there = |host: &Host| Some(self::address(host)) == address;
        Ok(self.lab.hosts().iter().position(is_there))
    }

    /// Returns the node state that this manager reports.
    pub fn state_seen_by(&self, index: usize, node: &str) -> Result<State> {
        let node: Node = call(&self.unix(index), &format!("{}/{node}", admin_api::NODES))?;
        Ok(node.status.state)
    }

    /// Waits until these managers agree on one of them as leader, and returns it.
    pub fn leader_among(&self, witnesses: &[usize]) -> Result<usize> {
        wait::until("a leader", SETTLE_TIMEOUT, || {
            let named = witnesses.iter().map(|&index| self.leader_seen_by(index));
            let named = named.collect::<Result<BTreeSet<_>>>()?;
            let leader = named.first().copied().flatten();
            Ok(leader.filter(|leader| named.len() == 1 && witnesses.contains(leader)))
        })
    }

    /// Waits until all running managers agree on a leader, and returns it.
    pub fn leader(&self) -> Result<usize> {
        self.leader_among(&self.running().collect::<Vec<_>>())
    }

    /// Waits until all running managers have the same leader, which reaches all of them, and every node is ready.
    pub fn until_settled(&self) -> Result<()> {
        let running: Vec<_> = self.running().collect();
        let mut leader = self.leader()?;
        wait::until_true("managers that have all decisions", SETTLE_TIMEOUT, || {
            leader = self.leader()?;
            let seen = self.seen_by(leader)?;
            let with = |one: &&Manager| one.reachable && one.behind == Some(0);
            let in_step = seen.iter().filter(with).count();
            let votes = seen.iter().filter(|one| one.role != ManagerRole::Learner);
            // A cluster of two managers has only one voter.
            let is_voting = votes.count() == self.count() - usize::from(self.count() == 2);
            ensure!(
                in_step == running.len() && is_voting,
                "the leader sees {seen:?}"
            );
            Ok(true)
        })?;
        for index in running {
            let all = self.lab.hosts().len();
            wait::until_true("nodes that are ready", SETTLE_TIMEOUT, || {
                let nodes: Vec<Node> = call(&self.unix(index), admin_api::NODES)?;
                let is_ready = |node: &&Node| node.status.state == State::Ready && node.counted;
                let ready = nodes.iter().filter(is_ready).count();
                ensure!(ready == all, "manager {index} has {ready} ready nodes");
                Ok(true)
            })?;
        }
        Ok(())
    }

    /// Returns the containers that a manager lists.
    pub fn listed(&self, index: usize) -> Result<BTreeSet<Listed>> {
        let all: Value = call(&self.unix(index), "/containers/json?all=1")?;
        let all = all.as_array().context("no list of containers")?;
        let listed = all.iter().map(|item| {
            let node = text(&item["Labels"]["com.flotilla.node"]);
            let id = text(&item["Id"]);
            let name = name(item);
            // A kept container is listed under an alias of its engine's ID.
            let own = superseded::name_without_suffix(&name)
                .and_then(|_| superseded::alias_of_prefix(&id));
            (own.unwrap_or(id), name, node)
        });
        Ok(listed.collect())
    }

    /// Waits until all running managers report the same containers and reservations, and the engines match them.
    /// Returns both sides as input for [`fake_engine::checker`].
    pub fn until_agreed(&self) -> Result<(Vec<PlacementRecord>, Vec<Contents>)> {
        wait::until("managers and engines that agree", SETTLE_TIMEOUT, || {
            let engines = self.lab.hosts().iter().map(contents::of);
            let engines = engines.collect::<Result<Vec<_>>>()?;
            let there: BTreeSet<Listed> = engines
                .iter()
                .flat_map(|engine| engine.containers.iter().map(|it| (&engine.node, it)))
                .map(|(node, it)| (it.id.clone(), it.name.clone(), node.clone()))
                .collect();
            let mut reserved = BTreeMap::new();
            for index in self.running() {
                let listed = self.listed(index)?;
                let differ: Vec<_> = listed.symmetric_difference(&there).collect();
                ensure!(
                    differ.is_empty(),
                    "manager {index} and the engines differ: {differ:?}"
                );
                reserved.insert(self.reserved(index)?, index);
            }
            ensure!(reserved.len() == 1, "reservations differ: {reserved:?}");
            let request = |id: &str| {
                let mut all = engines.iter().flat_map(|engine| &engine.containers);
                all.find(|it| it.id == id)?.request.clone()
            };
            let placed = there.iter().map(|(id, name, node)| PlacementRecord {
                request: request(id).unwrap_or_default(),
                name: name.clone(),
                node: node.clone(),
                container: Some(id.clone()),
                ..PlacementRecord::default()
            });
            let placed = placed.collect();
            Ok(Some((placed, engines)))
        })
    }

    /// Returns each node's container count and reserved memory, as in `flotilla node ls` at this manager.
    fn reserved(&self, index: usize) -> Result<Vec<(String, usize, u64)>> {
        let nodes: Vec<Node> = call(&self.unix(index), admin_api::NODES)?;
        let shown = nodes.into_iter().map(|node| {
            let name = node.spec.name.unwrap_or_default();
            (name, node.containers, node.reserved.memory_bytes)
        });
        let mut shown: Vec<_> = shown.collect();
        shown.sort();
        Ok(shown)
    }

    /// Removes all containers through one manager. Fails if any manager still reports a reservation.
    pub fn clear(&self, index: usize) -> Result<()> {
        // The IDs as clients see them: the engine's ID of a kept container refers to its replacement.
        let listed = self.run(index, "ps -aq --no-trunc")?.ok()?;
        let ids: Vec<&str> = listed.split_whitespace().collect();
        if !ids.is_empty() {
            self.run(index, &format!("rm -f {}", ids.join(" ")))?.ok()?;
        }
        wait::until_true("nothing to be reserved", SETTLE_TIMEOUT, || {
            for index in self.running() {
                let reserved = self.reserved(index)?;
                let is_empty = reserved
                    .iter()
                    .all(|(_, count, bytes)| *count == 0 && *bytes == 0);
                ensure!(is_empty, "manager {index} still shows {reserved:?}");
            }
            Ok(true)
        })
    }

    /// Cuts the connections between two managers: nothing that `from` sends reaches `to`. Their engines stay reachable.
    pub fn block_traffic(&self, to: usize, from: usize) -> Result<Cut<'lab>> {
        self.cut(
            to,
            from,
            &[format!("--sport {PORT}"), format!("--dport {PORT}")],
        )
    }

    /// Drops the responses of `from` to requests of `to`. Log replication continues, since each side sends on its own
    /// connection.
    pub fn drop_responses(&self, to: usize, from: usize) -> Result<Cut<'lab>> {
        self.cut(to, from, &[format!("--sport {PORT} --tcp-flags PSH PSH")])
    }

    /// Cuts one manager's machine off from the engine of another host.
    pub fn block_engine(&self, manager: usize, host: usize) -> Result<Cut<'lab>> {
        self.cut(manager, host, &["--sport 2375".to_owned()])
    }

    fn cut(&self, to: usize, from: usize, packets: &[String]) -> Result<Cut<'lab>> {
        Cut::new(self.lab.host(to), self.lab.host(from).address(), packets)
    }

    /// Cuts a manager off from all others, but not from the engines.
    pub fn isolate(&self, index: usize) -> Result<Vec<Cut<'lab>>> {
        let others = (0..self.count()).filter(|&other| other != index);
        let pairs = others.flat_map(|other| [(index, other), (other, index)]);
        pairs
            .map(|(to, from)| self.block_traffic(to, from))
            .collect()
    }
}

/// A firewall rule that drops packets from another host until this value is dropped.
#[derive(Debug)]
pub struct Cut<'lab> {
    host: &'lab Host,
    from: String,
    /// The kinds of packets, as options of `iptables`.
    packets: Vec<String>,
}

impl<'lab> Cut<'lab> {
    fn new(host: &'lab Host, from: &str, packets: &[String]) -> Result<Self> {
        // Create the guard first, so that an error below still removes the rules.
        let cut = Self {
            host,
            from: from.to_owned(),
            packets: packets.to_vec(),
        };
        cut.rules("-I")?;
        Ok(cut)
    }

    fn rules(&self, action: &str) -> Result<()> {
        for packets in &self.packets {
            let mut command = self.host.command("iptables")?;
            command.args(["-w", action, "INPUT", "-p", "tcp", "-s", &self.from]);
            command.args(packets.split(' ')).args(["-j", "DROP"]);
            let output = command.output().context("cannot start `iptables`")?;
            let text = String::from_utf8_lossy(&output.stderr).into_owned();
            ensure!(output.status.success(), "iptables {action}: {text}");
        }
        Ok(())
    }
}

impl Drop for Cut<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.rules("-D") {
            eprintln!("{error:#}");
        }
    }
}

/// Returns the `HOST:PORT` of the manager beside an engine.
#[must_use]
pub fn address(host: &Host) -> String {
    format!("{}:{PORT}", host.address())
}

/// Returns the arguments with which a new manager joins the one at this endpoint.
pub fn invitation(endpoint: &str) -> Result<[String; 4]> {
    let path = format!("{}/token", admin_api::MANAGERS);
    let queried = serde_json::to_vec(&JoinTokenRequest { rotate: false })?;
    let reply = http::request(endpoint, "POST", &path, &queried, RESPONSE_TIMEOUT)?;
    let JoinToken { address, token } = serde_json::from_slice(&reply.body)
        .with_context(|| format!("no token: {}", reply.text()))?;
    Ok(["--join", &address, "--token", &token].map(str::to_owned))
}

pub(crate) fn call<T: serde::de::DeserializeOwned>(endpoint: &str, path: &str) -> Result<T> {
    let reply = http::get(endpoint, path, RESPONSE_TIMEOUT)?;
    ensure!(reply.status == 200, "{path}: {}", reply.text());
    serde_json::from_slice(&reply.body).with_context(|| format!("{path}: {}", reply.text()))
}

/// Runs `work` on all items concurrently. Returns the first error.
fn each<T: Send>(all: Vec<T>, work: impl Fn(T) -> Result<()> + Sync) -> Result<()> {
    let work = &work;
    thread::scope(|scope| {
        let running: Vec<_> = all
            .into_iter()
            .map(|one| scope.spawn(move || work(one)))
            .collect();
        let ended: Vec<_> = running.into_iter().map(|thread| thread.join()).collect();
        ended
            .into_iter()
            .try_for_each(|outcome| outcome.map_err(|_| anyhow!("a thread panicked"))?)
    })
}
