//! Simulated keepers for one volume. They make the real [decisions](flotilla_keeper_decisions), and count writes instead
//! of copying files.
//!
//! **Invariant**: a keeper acts only on its own configuration and disk, and on messages that the network lets through.

mod disk;
mod process;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flotilla_keeper_decisions::watchdog::POLL_INTERVAL;

use self::disk::Disk;
use self::process::Process;
use crate::host::Host;

/// The volume.
pub(crate) const VOLUME: &str = "data";
/// The time that an engine needs to restart a keeper.
const RESTART_TIME: Duration = Duration::from_secs(1);

/// What can happen to a keeper.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Fault {
    Crash,
    /// It does nothing until its watchdog kills it.
    Hang,
    /// Writes to its disk fail.
    FailingDisk,
    /// It crashes, and the record of its leases cannot be read.
    UnreadableRecord,
    /// A block of its standby copy changes.
    DamagedCopy,
}

/// The keeper and the disk of one host.
#[derive(Debug, Default)]
struct Keeper {
    process: Option<Process>,
    disk: Disk,
    /// When its engine starts the next process.
    restarts_at: Duration,
    /// When the watchdog of a hung process polls next.
    hung_until: Option<Duration>,
    /// The state of the writers' cgroups, which outlasts the process.
    is_frozen: bool,
}

/// The keepers of all hosts.
#[derive(Debug, Default)]
pub(crate) struct Keepers {
    all: BTreeMap<usize, Keeper>,
    now: Duration,
    /// The hosts that cannot reach other hosts.
    pub(crate) isolated: BTreeSet<usize>,
    /// The latest generation that has had a writer.
    written: u64,
    /// The number of promoted copies.
    pub(crate) promotions: u64,
    /// The number of writes on all hosts.
    pub(crate) writes: u64,
    pub(crate) violations: BTreeSet<String>,
}

impl Keepers {
    /// Lets every keeper and every writer take one step.
    pub(crate) fn step(&mut self, hosts: &[Arc<Host>], now: Duration) {
        self.now = now;
        for (number, host) in hosts.iter().enumerate() {
            let mut own = self.all.remove(&number).unwrap_or_default();
            if host.runs() {
                self.run(number, &mut own, host);
                self.write(&mut own, host);
            } else {
                own.disk.lose_power();
                own = Keeper {
                    disk: own.disk,
                    ..Keeper::default()
                };
            }
            self.all.insert(number, own);
        }
    }

    pub(crate) fn inject(&mut self, number: usize, fault: Fault) {
        let (own, now) = (self.all.entry(number).or_default(), self.now);
        match fault {
            Fault::Crash => own.kill(now),
            Fault::Hang => own.hung_until = own.hung_until.or(own.process.as_ref().map(|_| now)),
            Fault::FailingDisk => own.disk.is_failing = true,
            Fault::UnreadableRecord => {
                own.disk.epochs = None;
                own.kill(now);
            }
            Fault::DamagedCopy => own.disk.copy.iter_mut().for_each(|it| it.is_damaged = true),
        }
    }

    /// Ends the faults of the network and of the disks.
    pub(crate) fn heal(&mut self) {
        self.isolated.clear();
        self.all
            .values_mut()
            .for_each(|it| it.disk.is_failing = false);
    }

    /// Returns true if exactly one host has a standby copy, and that is intact and known to be.
    pub(crate) fn has_one_good_copy(&self) -> bool {
        let copies = Vec::from_iter(self.all.values().filter_map(|it| it.disk.copy.as_ref()));
        matches!(copies[..], [copy] if !copy.is_damaged && copy.generation.health.verified.is_some())
    }

    fn run(&mut self, number: usize, own: &mut Keeper, host: &Host) {
        let now = self.now;
        if let Some((poll, process)) = own.hung_until.zip(own.process.as_mut()) {
            if now >= poll + POLL_INTERVAL {
                let actions = process.watchdog.on_silence(now);
                own.hung_until = Some(poll + POLL_INTERVAL);
                own.is_frozen |= !actions.fence.is_empty();
                if actions.kill {
                    own.kill(now);
                }
            }
            return;
        }
        let mut earlier = own.process.take();
        if now >= own.restarts_at {
            host.engine.run_keeper(|wanted| {
                let mut process = earlier
                    .take()
                    .unwrap_or_else(|| Process::start(&own.disk, wanted, now));
                process.configuration = wanted.clone();
                let status = process.step(self, (number, own), host);
                own.process = Some(process);
                status
            });
        }
    }

    fn write(&mut self, own: &mut Keeper, host: &Host) {
        if writers(host).next().is_none() || own.is_frozen {
            return;
        }
        let data = &mut own.disk.data;
        if self.written == 0 {
            data.generation = 1;
        }
        if data.generation < self.written {
            let violation = format!("{} writes to superseded or missing data", host.name);
            self.violations.insert(violation);
        }
        self.written = self.written.max(data.generation);
        data.writes += 1;
        self.writes += 1;
    }

    /// Returns the process and the disk of another node, if they respond to this host.
    fn peer(&mut self, from: usize, node: &str) -> Option<(&mut Process, &mut Disk)> {
        let is_wanted = |it: &Keeper| {
            it.process
                .as_ref()
                .is_some_and(|it| it.configuration.node == node)
        };
        let (number, peer) = self.all.iter_mut().find(|(_, it)| is_wanted(it))?;
        let is_cut = self.isolated.contains(&from) || self.isolated.contains(number);
        let process = peer
            .process
            .as_mut()
            .filter(|_| !is_cut && peer.hung_until.is_none())?;
        Some((process, &mut peer.disk))
    }
}

impl Keeper {
    fn kill(&mut self, now: Duration) {
        if self.process.take().is_some() {
            (self.restarts_at, self.hung_until) = (now + RESTART_TIME, None);
        }
    }
}

/// Returns a host's running containers that mount the volume.
pub(crate) fn writers(host: &Host) -> impl Iterator<Item = fake_engine::Container> {
    let all = host.engine.containers().into_iter();
    all.filter(|it| it.phase.is_up() && it.mounts.iter().any(|it| it.volume == VOLUME))
}
