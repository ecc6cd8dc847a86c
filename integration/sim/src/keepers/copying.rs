//! A round or a flush in progress. It takes one step at a time, so a fault can come between any two.

use std::time::Duration;

use fake_engine::Container;
use flotilla_keeper_decisions::copies::Generation;
use flotilla_keeper_decisions::grants::may_update;
use flotilla_keeper_decisions::resume::{self, Stop};
use flotilla_keeper_decisions::rounds::{RoundFailure, Task};
use flotilla_protocol::keeper::{Configuration, Consistency, Primary};

use super::disk::StandbyCopy;
use super::history::Data;
use super::node::{Node, Pause};
use super::process::Process;
use super::{Keepers, STEP, VOLUME};
use crate::faults::Effect;

/// The budget for the containers that a stop leaves running.
const STOP_BUDGET: Duration = Duration::from_hours(1);
/// How long containers stay stopped for a copy.
const STOPPED_STEPS: u32 = 6;
/// The label of the containers that cannot restart.
const TASK_LABEL: &str = "com.docker.swarm.task.id";

/// The last capture.
#[derive(Debug, Clone)]
pub(super) struct Stage {
    taken: Duration,
    data: Data,
    identity: String,
}

#[derive(Debug)]
pub(super) struct Copying {
    primary: Primary,
    is_flush: bool,
    phase: Phase,
    /// How long it has held the writers.
    pub(super) held: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Begin,
    Stop,
    /// The containers are stopped for this many more steps.
    Stopped(u32),
    Capture,
    Resume,
    Send,
}

impl Copying {
    pub(super) fn new(primary: Primary, task: Task, is_flush: bool) -> Self {
        let phase = match task {
            Task::Capture => Phase::Begin,
            Task::Resend => Phase::Send,
        };
        Self {
            primary,
            is_flush,
            phase,
            held: Duration::ZERO,
        }
    }

    /// Returns true while the containers that it has stopped must not start.
    pub(super) fn needs_stops(&self) -> bool {
        matches!(self.phase, Phase::Stop | Phase::Stopped(_) | Phase::Capture)
    }

    /// Takes a step. Returns true once the standby has the copy.
    pub(super) fn step(
        &mut self,
        process: &mut Process,
        node: &mut Node,
        others: &mut Keepers,
    ) -> Result<bool, (RoundFailure, String)> {
        let now = others.now;
        let other = |why| (RoundFailure::Other, why);
        if !matches!(self.phase, Phase::Begin | Phase::Send) {
            self.held += STEP;
        }
        self.phase = match self.phase {
            Phase::Begin | Phase::Stop if node.host.is_hung() => self.phase,
            Phase::Begin => self.begin(process, node, now).map_err(other)?,
            Phase::Stop => {
                stop(node).map_err(other)?;
                pause(node, STOP_BUDGET, now);
                Phase::Stopped(STOPPED_STEPS)
            }
            Phase::Stopped(left) => left.checked_sub(1).map_or(Phase::Capture, Phase::Stopped),
            Phase::Capture => {
                let paused = std::mem::take(&mut node.paused);
                if node.writers().iter().any(|it| !paused.contains_key(&it.id)) {
                    return Err(other("the writers have changed".to_owned()));
                }
                process.stage = Some(self.capture(node, now).map_err(other)?);
                Phase::Resume
            }
            Phase::Resume => Phase::Send,
            Phase::Send => {
                let stage = process.stage.clone();
                let stage = stage.ok_or_else(|| other("the stage is gone".to_owned()))?;
                let sent = self.send(stage, (&process.configuration, node), others);
                return sent
                    .map(|()| true)
                    .map_err(|why| (RoundFailure::Transfer, why));
            }
        };
        Ok(false)
    }

    fn begin(
        &self,
        process: &mut Process,
        node: &mut Node,
        now: Duration,
    ) -> Result<Phase, String> {
        let current = self.capture(node, now)?;
        let is_quiet = (process.stage.as_ref()).is_some_and(|it| it.data == current.data);
        if is_quiet && !self.is_flush {
            process.stage = Some(current);
            return Ok(Phase::Send);
        }
        if let Consistency::Pause(budget) = self.primary.consistency {
            pause(node, budget, now);
            return Ok(Phase::Capture);
        }
        let writers = node.writers();
        let records = writers.iter().filter(|it| can_restart(it));
        let records = Vec::from_iter(records.map(|it| (it.id.clone(), record(node, it))));
        node.disk.write(|it| it.stops.extend(records))?;
        Ok(Phase::Stop)
    }

    fn capture(&self, node: &mut Node, now: Duration) -> Result<Stage, String> {
        let mut is_replaced = false;
        let identity = node.identify(|record, found| is_replaced = record.is_replaced(found))?;
        if !self.primary.accepts(&identity, is_replaced) {
            if node.is_unmounted() {
                node.host.count(Effect::UnmountedVolume);
            }
            return Err("the volume's directory was replaced".to_owned());
        }
        node.disk.write(|_| ())?;
        Ok(Stage {
            taken: now,
            data: node.data().unwrap_or_default(),
            identity,
        })
    }

    fn send(
        &self,
        stage: Stage,
        (configuration, node): (&Configuration, &Node),
        others: &mut Keepers,
    ) -> Result<(), String> {
        let pairing = self.primary.pairing;
        let (_, disk) = others
            .peer(&node.host, &self.primary.standby)
            .filter(|(it, _)| may_update(&it.configuration, &configuration.node, VOLUME, pairing))
            .ok_or("the transfer has failed")?;
        let before = disk.copy.clone();
        let known = before.as_ref().map(|it| &it.generation);
        if known.is_some_and(|it| it.pairing == pairing && it.identity != stage.identity) {
            return Err("the volume was created again".to_owned());
        }
        let is_emptied =
            stage.data.is_empty() && before.as_ref().is_some_and(|it| !it.data.is_empty());
        let (health, is_damaged) = before
            .map(|it| (it.generation.health_under(pairing), it.is_damaged))
            .unwrap_or_default();
        // Only damage that a scrub has entered in the manifest is repaired.
        let is_damaged = is_damaged && !health.awaits_repair;
        let copy = StandbyCopy {
            data: stage.data,
            is_damaged,
            was_flushed_damaged: is_damaged && self.is_flush,
            was_sealed: false,
            generation: Generation {
                pairing,
                identity: stage.identity,
                digest: 0,
                taken: stage.taken,
                moment: None,
                health: health.updated(),
                is_unapplied: true,
            },
        };
        disk.write(|it| it.copy = Some(copy))?;
        if is_emptied {
            others.violate(format!("{} has emptied a standby copy", node.host.name));
        }
        Ok(())
    }
}

/// Starts the containers that were stopped for a copy. Returns true if one waits for the leader.
pub(super) fn resume(process: &Process, node: &mut Node, now: Duration) -> bool {
    let configuration = &process.configuration;
    let mut needs_leader = false;
    let expired = process.leases.expired(configuration, now);
    for (id, stop) in node.disk.stops.clone() {
        let users = node.host.engine.volume_users(VOLUME);
        let container = users
            .iter()
            .find(|it| it.id == id)
            .map(|it| resume::Container {
                started_at: started_at(it),
                is_running: it.phase.is_up(),
                starts_unless_stopped: it.restart == "unless-stopped",
                volumes: it.mounts.iter().map(|it| it.volume.clone()).collect(),
            });
        let engine = &node.host.engine;
        let boot = node.boot.to_string();
        let step = resume::next_step(
            (&stop, container.as_ref()),
            (configuration, &expired),
            &boot,
        );
        needs_leader |= step == resume::Step::AskLeader;
        let is_done = match step {
            resume::Step::Wait | resume::Step::AskLeader => false,
            resume::Step::Forget => true,
            resume::Step::Start | resume::Step::Restart => {
                let mut requests = [false, true].into_iter();
                requests.all(|it| engine.set_running(&id, it).is_ok())
            }
        };
        if is_done {
            node.note(&format!("is done with {id:.12}: {step:?}"));
            let _ = node.disk.write(|it| it.stops.remove(&id));
        }
    }
    needs_leader
}

fn stop(node: &mut Node) -> Result<(), String> {
    let mut stops = node.disk.stops.clone();
    for user in node.host.engine.volume_users(VOLUME) {
        if !stops.contains_key(&user.id) {
            continue;
        }
        if node.host.engine.set_running(&user.id, false) == Ok(true) {
            node.note(&format!("stops {:.12}", user.id));
            node.host.count(Effect::StoppedForCopy);
            stops.insert(user.id.clone(), record(node, &user));
        }
    }
    match stops == node.disk.stops {
        true => Ok(()),
        false => node.disk.write(|it| it.stops = stops),
    }
}

fn pause(node: &mut Node, budget: Duration, began: Duration) {
    let writers = node.writers().into_iter();
    node.paused
        .extend(writers.map(|it| (it.id, Pause { began, budget })));
}

fn can_restart(container: &Container) -> bool {
    !container.auto_remove && container.labels.iter().all(|(key, _)| key != TASK_LABEL)
}

fn record(node: &Node, container: &Container) -> Stop {
    Stop {
        boot: node.boot.to_string(),
        started_at: Some(started_at(container)),
    }
}

fn started_at(container: &Container) -> String {
    container.started.unwrap_or_default().to_string()
}
