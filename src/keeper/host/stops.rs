//! Stops containers for a copy, and [starts them again](flotilla_keeper_decisions::resume).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, thread};

use flotilla_keeper_decisions::resume::{Container, Step, Stop, next_step};
use flotilla_switch_protocol::keeper::Configuration;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

use super::engine::{Engine, Writer};
use super::{clock, files, own_file};
use crate::error::Result;

const FILE: &str = "stopped.json";

/// The keeper's configuration, and the volumes whose leases have expired.
pub(crate) type Situation<'a> = (&'a Configuration, &'a BTreeSet<String>);

type Records = BTreeMap<String, Stop>;

/// The containers that the keeper has stopped and has yet to start.
pub(crate) struct Stops {
    /// It is locked while a copy needs them stopped.
    records: Mutex<Records>,
    needs_leader: AtomicBool,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Stored {
    Records(Records),
    /// Version 0.3.0 has stored only the IDs.
    Ids(BTreeSet<String>),
}

impl Stops {
    pub(super) fn open() -> Self {
        Self {
            // Without a record, the keeper cannot tell its own stops from those of users.
            records: Mutex::new(load().unwrap_or_default()),
            needs_leader: AtomicBool::new(false),
        }
    }

    /// Stops containers, and runs `work`. Those that cannot restart keep running. [`Self::resume`] must follow.
    pub(crate) fn during<T>(
        &self,
        writers: &[Writer],
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let (writers, mut records) = (
            || writers.iter().filter(|it| it.can_restart),
            self.records.lock(),
        );
        let mut next = records.clone();
        for writer in writers() {
            next.extend(
                Engine
                    .inspect(&writer.id)?
                    .map(|details| (writer.id.clone(), stop_of(&details))),
            );
        }
        files::save(&own_file(FILE), &next)?;
        *records = next;
        writers().try_for_each(|it| Engine.order(&it.id, "stop"))?;
        work()
    }

    /// Starts the containers that this keeper or an earlier one has stopped, unless a copy still needs them stopped.
    pub(crate) fn resume(&self, situation: Situation<'_>) -> Result<()> {
        let Some(mut records) = self.records.try_lock().filter(|it| !it.is_empty()) else {
            return Ok(());
        };
        let (before, mut result, mut needs_leader) = (records.len(), Ok(()), false);
        records.retain(|id, stop| match undo(id, stop, situation) {
            Ok(step) => {
                needs_leader |= step == Step::AskLeader;
                matches!(step, Step::Wait | Step::AskLeader)
            }
            Err(error) => {
                result = Err(error);
                true
            }
        });
        self.needs_leader.store(needs_leader, Ordering::Relaxed);
        if records.len() < before {
            files::save(&own_file(FILE), &*records)?;
        }
        result
    }

    /// The same in the middle of a copy, because the process is about to exit. The engine completes these requests even if
    /// the keeper is killed.
    pub(crate) fn abandon(situation: Situation<'_>) {
        let records = load().unwrap_or_default();
        thread::scope(|scope| {
            for (id, stop) in &records {
                scope.spawn(move || undo(id, stop, situation));
            }
        });
    }

    /// Returns true while any container is stopped.
    pub(crate) fn has_any(&self) -> bool {
        self.records.try_lock().is_none_or(|it| !it.is_empty())
    }

    /// Returns true if a container waits for a configuration from the leader.
    pub(crate) fn needs_leader(&self) -> bool {
        self.needs_leader.load(Ordering::Relaxed)
    }
}

fn load() -> io::Result<Records> {
    Ok(match files::load(&own_file(FILE))? {
        None => Records::new(),
        Some(Stored::Records(records)) => records,
        Some(Stored::Ids(ids)) => ids.into_iter().map(|id| (id, Stop::default())).collect(),
    })
}

/// Takes the next step for a container, and returns it.
fn undo(id: &str, stop: &Stop, situation: Situation<'_>) -> Result<Step> {
    let details = Engine.inspect(id)?;
    let container = details.as_ref().map(|it| Container {
        started_at: started_at(it),
        is_running: it["State"]["Running"] == true,
        starts_unless_stopped: it["HostConfig"]["RestartPolicy"]["Name"] == "unless-stopped",
        volumes: volumes_of(it),
    });
    let step = next_step((stop, container.as_ref()), situation, clock::boot());
    match step {
        Step::Start => Engine.order(id, "start")?,
        Step::Restart => Engine.order(id, "restart")?,
        Step::Forget | Step::Wait | Step::AskLeader => {}
    }
    Ok(step)
}

fn stop_of(details: &Value) -> Stop {
    Stop {
        boot: clock::boot().to_owned(),
        started_at: Some(started_at(details)),
    }
}

fn started_at(details: &Value) -> String {
    details["State"]["StartedAt"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

fn volumes_of(details: &Value) -> BTreeSet<String> {
    let mounts = details["Mounts"].as_array().into_iter().flatten();
    mounts
        .filter_map(|it| Some(it["Name"].as_str()?.to_owned()))
        .collect()
}
