//! Simulated keepers for one volume. They use the real [lease](flotilla_planner::overlay::protocol::lease), and count
//! writes instead of copying files.
//!
//! **Invariant**: a keeper acts only on its own configuration and on messages that the network lets through.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flotilla_planner::overlay::protocol::agent::PublicKey;
use flotilla_planner::overlay::protocol::keeper::{
    Configuration, Content, CopyStatus, Job, Outcome, PrimaryStatus, Status,
};
use flotilla_planner::overlay::protocol::lease::{Grantor, Holder};

use crate::host::Host;

/// The volume.
pub(crate) const VOLUME: &str = "data";

/// The content of a volume.
#[derive(Debug, Clone, Copy, Default)]
struct Data {
    /// Increases with each promotion. Zero for an empty volume.
    generation: u64,
    writes: u64,
    /// The host whose directory it is, or was copied from.
    identity: usize,
}

/// The keeper and the disk of one host.
#[derive(Debug, Default)]
struct Keeper {
    configuration: Option<Configuration>,
    holder: Option<Holder>,
    grantor: Option<Grantor>,
    data: Data,
    /// The pairing, time and content of a standby copy.
    copy: Option<(u64, Duration, Data)>,
    installed: Option<u64>,
}

/// The keepers of all hosts.
#[derive(Debug, Default)]
pub(crate) struct Keepers {
    all: BTreeMap<usize, Keeper>,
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
        for (number, host) in hosts.iter().enumerate() {
            let own = self.all.entry(number).or_default();
            own.configuration = None;
            if !host.runs() {
                own.holder.iter_mut().for_each(|it| it.renewed = None);
                own.grantor = own.grantor.map(|it| Grantor::new(it.epoch, now));
                continue;
            }
            host.engine.run_keeper(|wanted| {
                self.renew(number, wanted, now);
                self.report(number, host, wanted, now)
            });
            self.write(number, host, now);
        }
    }

    /// Asks the standby for a lease, and gives it a copy.
    fn renew(&mut self, number: usize, wanted: &Configuration, now: Duration) -> Option<()> {
        let primary = wanted.primaries.get(VOLUME)?;
        let own = self.all.get(&number)?;
        let (data, obeyed) = (own.data, own.holder.map(|it| it.epoch));
        let obeyed = obeyed.filter(|it| Some(*it) == primary.epoch);
        let is_standby = |it: &Keeper| {
            it.configuration
                .as_ref()
                .is_some_and(|it| it.node == primary.standby)
        };
        let (other, peer) = self.all.iter_mut().find(|(_, it)| is_standby(it))?;
        let is_cut = self.isolated.contains(&number) || self.isolated.contains(other);
        let standby = peer.configuration.as_ref()?.standbys.get(VOLUME);
        let standby = standby
            .filter(|it| !is_cut && it.primary == wanted.node && it.pairing == primary.pairing)?;
        let grantor = peer.grantor.get_or_insert(Grantor::new(None, now));
        grantor
            .request(obeyed, standby.seal.is_some(), now)
            .then_some(())?;
        // A stale identity would end the copies of a volume that has moved.
        if (primary.identity.as_ref()).is_some_and(|it| *it != number.to_string()) {
            self.violations
                .insert(format!("host {number} is told not to copy its volume"));
        }
        let identity = number;
        peer.copy = Some((primary.pairing, now, Data { identity, ..data }));
        let own = self.all.get_mut(&number)?;
        match obeyed {
            Some(epoch) => own.holder.as_mut()?.renew(epoch, now),
            None => own.holder = primary.epoch.map(|epoch| Holder::new(epoch, now)),
        }
        Some(())
    }

    fn report(
        &mut self,
        number: usize,
        host: &Host,
        wanted: &Configuration,
        now: Duration,
    ) -> Status {
        let own = self.all.entry(number).or_default();
        own.configuration = Some(wanted.clone());
        let jobs = wanted.jobs.iter().map(|(id, job)| {
            let result = own.run(job, host, &mut self.promotions);
            (id.clone(), Some(result.map(|()| Outcome::Done)))
        });
        let jobs = jobs.collect();
        if wanted.superseded.contains(VOLUME) && own.holder.is_some() {
            for writer in writers(host) {
                host.engine
                    .exit(&writer.id, writer.started.unwrap_or_default(), 137);
            }
        }
        let (primary, standby) = (wanted.primaries.get(VOLUME), wanted.standbys.get(VOLUME));
        own.holder = own.holder.filter(|_| primary.is_some());
        own.copy = own.copy.filter(|_| !wanted.discarded.contains(VOLUME));
        own.grantor = standby.map(|_| own.grantor.unwrap_or(Grantor::new(None, now)));
        let mut copy = CopyStatus {
            pairing: own.copy.map_or(0, |it| it.0),
            identity: own.copy.map(|it| it.2.identity.to_string()),
            age: own.copy.map(|it| now.saturating_sub(it.1)),
            ..CopyStatus::default()
        };
        if let Some((standby, grantor)) = standby.zip(own.grantor) {
            (copy.seal, copy.epoch, copy.silence) =
                (standby.seal, grantor.epoch, grantor.silence(now));
            copy.is_fenced = grantor.is_fenced(standby.epoch, standby.seal.is_some(), now);
        }
        let lease = PrimaryStatus {
            lease: own.holder.map(|it| (it.epoch, it.silence(now))),
            ..PrimaryStatus::default()
        };
        let has_copy = standby.is_some() || own.copy.is_some();
        Status {
            key: PublicKey([0; 32]),
            problem: None,
            holds_writers: false,
            has_interrupted_restores: false,
            unconfirmed_boot: None,
            primaries: BTreeMap::from_iter(primary.map(|_| (VOLUME.to_owned(), lease))),
            copies: BTreeMap::from_iter(has_copy.then(|| (VOLUME.to_owned(), copy))),
            jobs,
        }
    }

    fn write(&mut self, number: usize, host: &Host, now: Duration) {
        let own = self.all.entry(number).or_default();
        let primary = own
            .configuration
            .as_ref()
            .and_then(|it| it.primaries.get(VOLUME));
        let lease = own
            .holder
            .filter(|it| primary.is_some_and(|primary| primary.epoch == Some(it.epoch)));
        if writers(host).next().is_none() || lease.is_some_and(|it| it.must_stop(now)) {
            return;
        }
        if self.written == 0 {
            own.data.generation = 1;
        }
        if own.data.generation < self.written {
            let violation = format!("{} writes to superseded or missing data", host.name);
            self.violations.insert(violation);
        }
        self.written = self.written.max(own.data.generation);
        own.data.writes += 1;
        self.writes += 1;
    }
}

impl Keeper {
    fn run(&mut self, job: &Job, host: &Host, promotions: &mut u64) -> Result<(), String> {
        let Job::Install(installation) = job else {
            return Err("this job is not simulated".to_owned());
        };
        let is_wanted = |pairing| installation.content == Content::Copy(pairing);
        if let Some((pairing, _, data)) = self.copy.take_if(|it| is_wanted(it.0)) {
            host.engine.add_volume(VOLUME);
            *promotions += 1;
            let generation = *promotions + 1;
            (self.data, self.installed) = (Data { generation, ..data }, Some(pairing));
        }
        let is_done = self.installed.is_some_and(is_wanted) && self.data.writes > 0;
        is_done
            .then_some(())
            .ok_or_else(|| "the standby copy is gone".to_owned())
    }
}

/// Returns a host's running containers that mount the volume.
pub(crate) fn writers(host: &Host) -> impl Iterator<Item = fake_engine::Container> {
    let all = host.engine.containers().into_iter();
    all.filter(|it| it.phase.is_up() && it.mounts.iter().any(|it| it.volume == VOLUME))
}
