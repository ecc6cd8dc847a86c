//! One process of a simulated keeper. Each step carries out what the keeper's threads would.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flotilla_keeper_decisions::copies::{Generation, Health, due_for_scrub};
use flotilla_keeper_decisions::grants::{Grants, Times, may_update};
use flotilla_keeper_decisions::install::{self, Facts};
use flotilla_keeper_decisions::jobs::{Jobs, Started};
use flotilla_keeper_decisions::leases::{Duty, Leases, duty};
use flotilla_keeper_decisions::rounds::{Ending, Failure, Rounds, Task};
use flotilla_keeper_decisions::watchdog::{Heartbeat, Watchdog};
use flotilla_planner::overlay::protocol::agent::PublicKey;
use flotilla_planner::overlay::protocol::keeper::{
    Configuration, Content, Job, Outcome, Primary, Round, Status,
};

use super::disk::{Data, Disk, StandbyCopy};
use super::{Keeper, Keepers, VOLUME, writers};
use crate::host::Host;

/// How long a capture holds the writers. That is less than a step.
const PAUSE: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct Process {
    pub(super) configuration: Configuration,
    pub(super) watchdog: Watchdog,
    leases: Leases,
    grants: Grants,
    rounds: Rounds,
    jobs: Jobs,
    running: Vec<Started>,
    /// The time and the content of the last capture.
    stage: (Duration, Data),
}

impl Process {
    pub(super) fn start(disk: &Disk, configuration: &Configuration, now: Duration) -> Self {
        Self {
            configuration: configuration.clone(),
            watchdog: Watchdog::default(),
            leases: Leases::restore(disk.epochs.clone(), &disk.renewals, configuration),
            grants: Grants::restore(disk.grants.clone(), &Times::new(), now, now),
            rounds: Rounds::default(),
            jobs: Jobs::default(),
            running: Vec::new(),
            stage: Default::default(),
        }
    }

    /// Takes a step as the keeper `own` of the host with this number.
    pub(super) fn step(
        &mut self,
        others: &mut Keepers,
        (number, own): (usize, &mut Keeper),
        host: &Host,
    ) -> Status {
        let now = others.now;
        self.renew(others, number, &mut own.disk);
        self.enforce(own, host, now);
        self.copy(others, number, own.disk.data);
        self.maintain(&mut own.disk, now);
        self.running
            .extend(self.jobs.start_new(&self.configuration));
        for started in std::mem::take(&mut self.running) {
            match run(&started.job, others, &mut own.disk, host).transpose() {
                Some(result) => self.jobs.end(&self.configuration, started, result),
                None => self.running.push(started),
            }
        }
        Status {
            key: PublicKey([0; 32]),
            problem: None,
            holds_writers: false,
            unconfirmed_boot: None,
            has_interrupted_restores: false,
            primaries: self.rounds.status(
                &self.configuration,
                (&self.leases, &BTreeSet::new()),
                now,
            ),
            copies: self
                .grants
                .status(&self.configuration, copies(&own.disk), now, now),
            jobs: self.jobs.results().clone(),
        }
    }

    fn renew(&mut self, others: &mut Keepers, number: usize, disk: &mut Disk) {
        let (configuration, now) = (&self.configuration, others.now);
        self.leases.forget_contacts(configuration);
        let Some(primary) = configuration.primaries.get(VOLUME) else {
            return;
        };
        let requests = self.leases.requests(configuration, &primary.standby);
        let response = others.peer(number, &primary.standby).map(|(peer, disk)| {
            let grant = |request| {
                let verdict =
                    peer.grants
                        .request(&peer.configuration, &configuration.node, request, now);
                if verdict.changes_epochs {
                    let _ = disk.write(|it| it.grants = peer.grants.epochs());
                }
                verdict.is_granted
            };
            requests.iter().map(grant).collect()
        });
        let response = response.ok_or_else(|| "its standby does not respond".to_owned());
        let new = self
            .leases
            .record(configuration, (&requests, now), &response);
        if !new.is_empty() {
            let saved = disk.write(|it| it.epochs = Some(new.clone()));
            self.leases.adopt(new, &saved, now);
        }
        let _ = disk.write(|it| it.renewals.clone_from(self.leases.holders()));
    }

    fn enforce(&mut self, own: &mut Keeper, host: &Host, now: Duration) {
        if self.leases.holders().contains_key(VOLUME) {
            let duty = duty(&self.configuration, VOLUME);
            for writer in writers(host).filter(|_| duty == Duty::Kill) {
                host.engine
                    .exit(&writer.id, writer.started.unwrap_or_default(), 137);
            }
            if duty == Duty::Release || (duty == Duty::Kill && writers(host).next().is_none()) {
                self.leases.release(VOLUME);
                let _ = own.disk.write(|it| it.epochs = Some(self.leases.epochs()));
            }
        }
        own.is_frozen = self
            .leases
            .expired(&self.configuration, now)
            .contains(VOLUME);
        let leases = self.leases.expiries(&self.configuration, now);
        self.watchdog.on_heartbeat(
            Heartbeat {
                leases,
                ..Heartbeat::default()
            },
            now,
        );
    }

    fn copy(&mut self, others: &mut Keepers, number: usize, data: Data) {
        let now = others.now;
        for (group, task) in self
            .rounds
            .start_due(&self.configuration, &self.leases, now)
        {
            let mut held = Duration::ZERO;
            if task == Task::Capture {
                (self.stage, held) = ((now, data), PAUSE);
            }
            let sent = self.send(others, number, &group[VOLUME]);
            let result = sent
                .map(|()| Round::default())
                .map_err(|why| (Failure::Transfer, why));
            self.rounds.end(&group, &Ending { held, result }, now);
        }
    }

    fn send(&self, others: &mut Keepers, number: usize, primary: &Primary) -> Result<(), String> {
        let identity = number.to_string();
        // A stale identity would end the copies of a volume that has moved.
        if primary.identity.as_ref().is_some_and(|it| *it != identity) {
            others
                .violations
                .insert(format!("host {number} is told not to copy its volume"));
        }
        let peer = others.peer(number, &primary.standby);
        let is_expected = |peer: &Self| {
            may_update(
                &peer.configuration,
                &self.configuration.node,
                VOLUME,
                primary.pairing,
            )
        };
        let (_, disk) = peer
            .filter(|(peer, _)| is_expected(peer))
            .ok_or("the transfer has failed")?;
        disk.write(|disk| {
            let (before, (taken, data)) = (disk.copy.take(), self.stage);
            let (health, is_damaged) = before
                .map(|it| (it.generation.health_under(primary.pairing), it.is_damaged))
                .unwrap_or_default();
            disk.copy = Some(StandbyCopy {
                data,
                // Only damage that a scrub has entered in the manifest is repaired.
                is_damaged: is_damaged && !health.awaits_repair,
                generation: Generation {
                    pairing: primary.pairing,
                    identity,
                    digest: 0,
                    taken,
                    is_unapplied: false,
                    health: health.updated(),
                },
            });
        })
    }

    /// Scrubs the standby copy, or deletes it.
    fn maintain(&self, disk: &mut Disk, now: Duration) {
        let is_due = !due_for_scrub(&self.configuration, &copies(disk), now).is_empty();
        let _ = disk.write(|disk| {
            disk.copy
                .take_if(|_| self.configuration.discarded.contains(VOLUME));
            if let Some(copy) = disk.copy.as_mut().filter(|_| is_due) {
                copy.generation.health = match copy.is_damaged {
                    true => Health::damaged("a block differs".to_owned()),
                    false => Health::intact(now),
                };
            }
        });
    }
}

fn copies(disk: &Disk) -> BTreeMap<String, Option<Generation>> {
    let all = disk.copy.iter();
    all.map(|it| (VOLUME.to_owned(), Some(it.generation.clone())))
        .collect()
}

/// Takes one step of a job. Returns its outcome once it has ended.
fn run(
    job: &Job,
    others: &mut Keepers,
    disk: &mut Disk,
    host: &Host,
) -> Result<Option<Outcome>, String> {
    let Job::Install(installation) = job else {
        return Err("this job is not simulated".to_owned());
    };
    let is_wanted = |pairing| installation.content == Content::Copy(pairing);
    host.engine.add_volume(VOLUME);
    let facts = Facts {
        is_in_place: disk.installed.is_some_and(is_wanted),
        is_prepared: disk
            .copy
            .as_ref()
            .is_some_and(|it| is_wanted(it.generation.pairing)),
        is_empty: disk.data.writes == 0,
        is_in_use: disk.data.writes > 0 && writers(host).next().is_some(),
    };
    match install::next_step(&installation.content, facts).map_err(|it| format!("{it:?}"))? {
        install::Step::Done => return Ok(Some(Outcome::Done)),
        install::Step::SetAside => disk.write(|it| it.data = Data::default())?,
        install::Step::Exchange => drop(
            others
                .violations
                .insert("a promotion deletes data".to_owned()),
        ),
        install::Step::Rename => disk.write(|disk| {
            let Some(StandbyCopy {
                generation, data, ..
            }) = disk.copy.take()
            else {
                return;
            };
            if generation.health.damage.is_some() || data.writes == 0 {
                others
                    .violations
                    .insert(format!("{} has installed a bad copy", host.name));
            }
            others.promotions += 1;
            disk.installed = Some(generation.pairing);
            disk.data = Data {
                generation: others.promotions + 1,
                ..data
            };
        })?,
    }
    Ok(None)
}
