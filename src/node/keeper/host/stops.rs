//! Stops containers for a copy, and [starts them again](flotilla_keeper_decisions::resume).
//!
//! **Invariant**: a record that cannot be read is never replaced. Nothing is stopped or started until it can be read, or
//! an operator has deleted it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use flotilla_keeper_decisions::resume::{Container, Step, Stop, next_step};
use flotilla_protocol::keeper::{Configuration, Job};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

use super::engine::{Engine, Writer};
use super::{clock, files};
use crate::error::{Error, Result};

/// The record in the keeper's volume.
pub(super) const FILE: &str = "stopped.json";

/// The keeper's configuration, and the volumes whose leases have expired.
pub(crate) type Situation<'a> = (&'a Configuration, &'a BTreeSet<String>);

type Records = BTreeMap<String, Stop>;

/// The containers that the keeper has stopped and has yet to start.
pub(crate) struct Stops {
    engine: Engine,
    file: PathBuf,
    /// The name of the keeper's volume, for messages.
    volume: String,
    /// `None` until the file has been read. It is locked while a copy needs the containers stopped.
    records: Mutex<Option<Records>>,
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
    pub(super) fn open(engine: Engine, file: PathBuf, volume: String) -> Self {
        let stops = Self {
            engine,
            file,
            volume,
            records: Mutex::new(None),
            needs_leader: AtomicBool::new(false),
        };
        // `resume` tries again, and reports the error.
        *stops.records.lock() = stops.load().ok();
        stops
    }

    /// Stops containers, and runs `work`. Those that cannot restart keep running. [`Self::resume`] must follow.
    pub(crate) fn during<T>(
        &self,
        writers: &[Writer],
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let mut guard = self.records.lock();
        let records = self.loaded(&mut guard)?;
        let mut next = records.clone();
        let mut running = Vec::new();
        for Writer { id, .. } in writers.iter().filter(|it| it.can_restart) {
            // A user may have stopped it since it was listed.
            if let Some(details) = self.engine.inspect(id)?.filter(is_running) {
                next.insert(id.clone(), stop_of(&details));
                running.push(id);
            }
        }
        files::save(&self.file, &next)?;
        *records = next.clone();
        // All at once, because a container may exit and be restarted while the one that it depends on stops.
        let stopped = at_once(&running, |id| self.stop(id, &next[*id]));
        let mut result = Ok(());
        for (id, stopped) in running.into_iter().zip(stopped) {
            match stopped {
                Ok(Some(stop)) => drop(records.insert(id.clone(), stop)),
                Ok(None) => drop(records.remove(id)),
                Err(error) => result = Err(error),
            }
        }
        if *records != next {
            files::save(&self.file, records)?;
        }
        result.and_then(|()| work())
    }

    /// Starts the containers that this keeper or an earlier one has stopped, unless a copy still needs them stopped.
    pub(crate) fn resume(&self, situation: Situation<'_>) -> Result<()> {
        let Some(mut guard) = self.records.try_lock() else {
            return Ok(());
        };
        let records = self.loaded(&mut guard)?;
        let before = records.len();
        let mut result = Ok(());
        let mut needs_leader = false;
        records.retain(|id, stop| match self.undo(id, stop, situation) {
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
            files::save(&self.file, records)?;
        }
        result
    }

    /// The same in the middle of a copy, because the process is about to exit. The engine completes these requests even if
    /// the keeper is killed. The next keeper retries what fails.
    pub(crate) fn abandon(&self, situation: Situation<'_>) {
        let records = Vec::from_iter(self.load().unwrap_or_default());
        at_once(&records, |(id, stop)| self.undo(id, stop, situation));
    }

    /// Waits until no copy needs containers stopped.
    pub(crate) fn wait(&self) {
        drop(self.records.lock());
    }

    /// Leaves a container as it is. Waits for a copy that has stopped containers.
    pub(crate) fn forget(&self, id: &str) -> Result<()> {
        let mut guard = self.records.lock();
        let records = self.loaded(&mut guard)?;
        records.remove(id);
        Ok(files::save(&self.file, records)?)
    }

    /// Returns true while any container is stopped, or may be.
    pub(crate) fn has_any(&self) -> bool {
        let records = self.records.try_lock();
        !records.is_some_and(|it| it.as_ref().is_some_and(Records::is_empty))
    }

    /// Returns true if a container waits for a configuration from the leader.
    pub(crate) fn needs_leader(&self) -> bool {
        self.needs_leader.load(Ordering::Relaxed)
    }

    fn loaded<'a>(&self, records: &'a mut Option<Records>) -> Result<&'a mut Records> {
        let loaded = records.take().map_or_else(|| self.load(), Ok)?;
        Ok(records.insert(loaded))
    }

    fn load(&self) -> Result<Records> {
        let unknown = |source| Error::UnknownStops {
            volume: self.volume.clone(),
            file: FILE,
            source,
        };
        Ok(match files::load(&self.file).map_err(unknown)? {
            None => Records::new(),
            Some(Stored::Records(records)) => records,
            Some(Stored::Ids(ids)) => ids.into_iter().map(|id| (id, Stop::default())).collect(),
        })
    }

    /// Stops a container. Returns the run that this has ended, unless something else has ended it first.
    fn stop(&self, id: &str, recorded: &Stop) -> Result<Option<Stop>> {
        if !self.engine.stop(id)? {
            return Ok(None);
        }
        let details = self.engine.inspect(id)?.filter(|it| !is_running(it));
        Ok(Some(
            details.as_ref().map_or_else(|| recorded.clone(), stop_of),
        ))
    }

    /// Takes the next step for a container, and returns it.
    fn undo(&self, id: &str, stop: &Stop, situation: Situation<'_>) -> Result<Step> {
        let mut jobs = situation.0.jobs.values();
        if jobs.any(|it| matches!(it, Job::KeepStopped(kept) if kept == id)) {
            return Ok(Step::Forget);
        }
        let details = self.engine.inspect(id)?;
        let container = details.as_ref().map(|it| Container {
            started_at: started_at(it),
            is_running: is_running(it),
            starts_unless_stopped: it["HostConfig"]["RestartPolicy"]["Name"] == "unless-stopped",
            volumes: volumes_of(it),
        });
        let step = next_step((stop, container.as_ref()), situation, clock::boot());
        let verb = match step {
            Step::Start => "start",
            Step::Restart => "restart",
            Step::Forget | Step::Wait | Step::AskLeader => return Ok(step),
        };
        // A 404 is a failure too: it may be about a network of the container.
        let started = self.engine.order(id, verb);
        started.map(|_| step).map_err(|source| Error::Resume {
            container: id.to_owned(),
            source,
        })
    }
}

/// Calls `each` for all items, on a thread each.
fn at_once<I: Sync, T: Send>(items: &[I], each: impl Fn(&I) -> Result<T> + Sync) -> Vec<Result<T>> {
    let each = &each;
    thread::scope(|scope| {
        let spawn = |item| thread::Builder::new().spawn_scoped(scope, move || each(item));
        let threads = Vec::from_iter(items.iter().map(spawn)).into_iter();
        threads
            .map(|it| it?.join().expect("a request to the engine does not panic"))
            .collect()
    })
}

fn stop_of(details: &Value) -> Stop {
    Stop {
        boot: clock::boot().to_owned(),
        started_at: Some(started_at(details)),
    }
}

fn is_running(details: &Value) -> bool {
    details["State"]["Running"] == true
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

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::host::testing;

    /// The only container of an engine.
    #[derive(Default)]
    struct Database {
        is_stopped: bool,
        run: u32,
        has_lost_its_network: bool,
        /// What happens just before a stop arrives.
        before_stop: Option<fn(&mut Self)>,
    }

    struct Setup {
        database: Arc<Mutex<Database>>,
        engine: Engine,
        writers: [Writer; 1],
        directory: tempfile::TempDir,
    }

    impl Setup {
        fn new(database: Database) -> Self {
            let directory = tempfile::tempdir().unwrap();
            let database = Arc::new(Mutex::new(database));
            let shared = Arc::clone(&database);
            let engine = testing::engine(directory.path(), move |_, verb| {
                let mut it = shared.lock();
                if let Some(event) = it.before_stop.filter(|_| verb == "stop") {
                    event(&mut it);
                }
                let status = match verb {
                    "json" => 200,
                    "stop" if std::mem::replace(&mut it.is_stopped, true) => 304,
                    "stop" => 204,
                    _ if it.has_lost_its_network => 404,
                    _ => {
                        it.is_stopped = false;
                        it.run += 1;
                        204
                    }
                };
                let state = json!({"Running": !it.is_stopped, "StartedAt": it.run.to_string()});
                (status, json!({ "State": state }))
            });
            Self {
                database,
                engine,
                writers: [testing::writer(directory.path(), "db")],
                directory,
            }
        }

        fn open(&self) -> Stops {
            let file = self.directory.path().join(FILE);
            Stops::open(self.engine.clone(), file, "own".to_owned())
        }
    }

    fn resume(stops: &Stops) -> Result<()> {
        stops.resume((&Configuration::default(), &BTreeSet::new()))
    }

    #[test]
    fn the_keeper_starts_exactly_what_it_has_stopped() {
        type Event = Option<fn(&mut Database)>;
        let rows: [(bool, Event, bool); 4] = [
            (false, None, false),
            (true, None, true),
            (false, Some(|it| it.is_stopped = true), true),
            // Its restart policy has begun another run.
            (false, Some(|it| it.run += 1), false),
        ];
        for (number, (is_stopped, before_stop, stays_stopped)) in rows.into_iter().enumerate() {
            let setup = Setup::new(Database {
                is_stopped,
                before_stop,
                ..Database::default()
            });
            let copy = || Ok(setup.database.lock().is_stopped);
            assert!(setup.open().during(&setup.writers, copy).unwrap());
            let next = setup.open();
            resume(&next).unwrap();
            let found = (setup.database.lock().is_stopped, next.has_any());
            assert_eq!(found, (stays_stopped, false), "row {number}");
        }
    }

    #[test]
    fn a_failed_start_is_reported_and_retried() {
        let setup = Setup::new(Database {
            has_lost_its_network: true,
            ..Database::default()
        });
        let stops = setup.open();
        stops.during(&setup.writers, || Ok(())).unwrap();
        resume(&stops).unwrap_err();
        setup.database.lock().has_lost_its_network = false;
        resume(&stops).unwrap();
        assert!(!setup.database.lock().is_stopped);
    }

    #[test]
    fn an_unreadable_record_is_reported_and_kept() {
        let setup = Setup::new(Database::default());
        setup.open().during(&setup.writers, || Ok(())).unwrap();
        let file = setup.directory.path().join(FILE);
        let record = fs::read(&file).unwrap();
        fs::write(&file, "{").unwrap();
        let stops = setup.open();
        let problem = resume(&stops).unwrap_err().to_string();
        assert!(problem.contains("delete stopped.json in the node's volume own"));
        stops.during(&setup.writers, || Ok(())).unwrap_err();
        assert!(stops.has_any() && fs::read(&file).unwrap() == b"{");

        fs::write(&file, record).unwrap();
        resume(&stops).unwrap();
        assert!(!setup.database.lock().is_stopped && !stops.has_any());
    }
}
