//! Starts the keeper's threads, and reports their state.
//!
//! **Invariant**: only one keeper at a time uses the keeper's volume.

use std::fs::File;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, process, thread};

use flotilla_agent::identity::Identity;
use flotilla_agent::{Agent, Durability, Inheritance, Notifier};
use flotilla_protocol::agent::{Kind, PublicKey};
use flotilla_protocol::keeper::{Configuration, STATE_DIRECTORY, Status, own_volume};
use parking_lot::Mutex;
use rustix::rand::{GetRandomFlags, getrandom};

use crate::context::{Context, Subject, spawn};
use crate::error::Result;
use crate::host::heartbeats::Heartbeats;
use crate::host::{Host, clock, files, own_file};
use crate::replica::store::Store;
use crate::replica::{fence, rounds, scrub};
use crate::tree::remove_all;
use crate::{backup, inspection, install, jobs, recovery, server};

/// The interval at which rounds and jobs are started.
const TICK: Duration = Duration::from_millis(100);
/// The interval at which leftovers are deleted.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

/// The keeper.
pub struct Keeper {
    key: PublicKey,
    configuration: Arc<Mutex<Arc<Configuration>>>,
    /// Set once the predecessor has exited.
    context: Arc<OnceLock<Arc<Context>>>,
}

impl Agent for Keeper {
    const KIND: Option<Kind> = Some(Kind::Keeper);
    /// A standby that forgot a seal would grant a lease after its copy was promoted.
    const DURABILITY: Durability = Durability::Binding;
    type Configuration = Configuration;
    type Status = Option<Status>;

    fn start(configuration: &Configuration, _: Inheritance, _: Notifier) -> io::Result<Self> {
        let seed = seed()?;
        let identity = Identity::new(&seed)?;
        let keeper = Self {
            key: identity.key,
            configuration: Arc::new(Mutex::new(Arc::new(configuration.clone()))),
            context: Arc::default(),
        };
        let shared = Arc::clone(&keeper.configuration);
        let slot = Arc::clone(&keeper.context);
        let lock = File::create(own_file("lock"))?;
        let volume = own_volume(&configuration.cluster);
        thread::Builder::new().spawn(move || {
            let result = lock.lock().and_then(|()| {
                let fence = fence::Fence::open(&Arc::clone(&shared.lock()));
                let context = Context {
                    seed,
                    identity,
                    host: Host::open(volume, Heartbeats::start(lock)?),
                    configuration: shared,
                    problems: Mutex::default(),
                    is_recovering: true.into(),
                    fence,
                    grants: crate::replica::grants::Grantor::open(),
                    rounds: Mutex::default(),
                    unsent: Mutex::default(),
                    jobs: Mutex::default(),
                    unconfirmed: Mutex::default(),
                    inspected: Mutex::default(),
                    store: OnceLock::new(),
                    stages: Default::default(),
                };
                run(slot.get_or_init(|| Arc::new(context)))
            });
            // The engine restarts it.
            eprintln!("flotilla-keeper: {result:?}");
            process::exit(1);
        })?;
        Ok(keeper)
    }

    fn restore(stored: &mut Configuration) {
        stored.is_stored = true;
    }

    fn configure(&mut self, configuration: &Configuration) {
        *self.configuration.lock() = Arc::new(configuration.clone());
    }

    fn status(&self) -> Option<Status> {
        let context = self.context.get()?;
        let store = context.store.get();
        let configuration = context.configuration();
        let problem = context.problems.lock().values().next().cloned();
        // This comes first, because a recovery ends by adopting fences.
        let is_recovering = context.is_recovering.load(Ordering::SeqCst);
        let leases = context.fence.leases();
        let fenced = context.host.freezer.fenced();
        let rounds = context.rounds.lock().clone();
        // A job updates the identities before it ends.
        let jobs = context.jobs.lock().results().clone();
        let mut unconfirmed = context.unconfirmed.lock().clone();
        unconfirmed.retain(|it, _| configuration.unconfirmed.contains(it));
        let mut inspected = context.inspected.lock().clone();
        inspected.retain(|it, _| configuration.inspected.contains(it));
        // Without the store, an empty status would look like that of an idle keeper.
        (store.is_some() || problem.is_some()).then(|| Status {
            key: self.key,
            problem,
            holds_writers: is_recovering
                || store.is_none()
                || rounds.is_any_running()
                || context.host.stops.has_any(),
            has_interrupted_restores: backup::resumption::has_any(),
            unconfirmed_boot: (context.host.stops.needs_leader()).then(|| clock::boot().to_owned()),
            primaries: rounds.status(&configuration, (&leases, &fenced), clock::monotonic()),
            copies: store.map_or_else(Default::default, |store| {
                context.grants.status(&configuration, store.generations())
            }),
            installed: store.map_or_else(Default::default, |_| {
                install::last_installed(&unconfirmed.keys().cloned().collect())
            }),
            identities: (unconfirmed.into_iter())
                .filter_map(|(name, it)| Some((name, it?)))
                .collect(),
            inspected,
            jobs,
        })
    }

    fn inheritance(&self) -> io::Result<Inheritance> {
        Ok(Inheritance::default())
    }

    /// Exits, which releases the lock and the port. The engine restarts the container, and it then stays idle.
    fn retire(&mut self) {
        // The successor may fail before it takes over the leases.
        self.terminate();
        process::exit(0);
    }

    /// Waits for writers that their engine may be stopping too, and resumes those that a copy holds. The watchdog fences
    /// any others.
    fn terminate(&mut self) {
        let Some(context) = self.context.get() else {
            return;
        };
        fence::wait_for_termination(context);
        // The watchdog would not know a container that starts now, so that is left to the next keeper.
        let may_start = context.fence.leases().holders().is_empty();
        // No container is frozen again while this guard exists.
        std::mem::forget(context.host.freezer.end_pauses());
        if may_start {
            context.with_situation(|it| context.host.stops.abandon(it));
        }
    }
}

fn run(context: &Arc<Context>) -> io::Result<()> {
    fence::start(context);
    recovery::start(context)?;
    spawn(context, |it| fence::enforce(it))?;
    spawn(context, |it| fence::watch_writers(it))?;
    spawn(context, |it| it.grants.keep_saving())?;
    spawn(context, |it| scrub::keep_scrubbing(it))?;
    spawn(context, server::run)?;
    spawn(context, |it| clean_up(it))?;
    // A full or failing disk must not end the keeper. The next one checks again.
    let _ = backup::inbox::clear_after_reboot(Path::new(STATE_DIRECTORY), clock::boot());
    loop {
        let started = context.host.freezer.ensure_watchdog();
        let started = started.map_err(|error| format!("cannot start its watchdog: {error}"));
        context.report(Subject::Watchdog, started);
        fence::start_renewals(context)?;
        rounds::start_due(context)?;
        jobs::start_new(context)?;
        thread::sleep(TICK);
    }
}

fn clean_up(context: &Context) {
    let mut inspected_at = Duration::ZERO;
    loop {
        rounds::check_identities(context);
        inspection::refresh(context, &mut inspected_at);
        let resumed = context.resume_writers();
        let result = resumed.and(context.store().and_then(|store| {
            store
                .complete_commits()
                .and(delete_leftovers(context, store))
        }));
        context.report(Subject::Cleanup, result);
        thread::sleep(CLEANUP_INTERVAL);
    }
}

/// Deletes the copies and stages that are no longer needed.
fn delete_leftovers(context: &Context, store: &Store) -> Result<()> {
    for volume in &context.configuration().discarded {
        store.discard(volume, || {
            context.configuration().discarded.contains(volume)
        })?;
    }
    for purpose in [rounds::STAGES, backup::STAGES, backup::RESTORED] {
        for name in files::names_in(&own_file(purpose))? {
            let path = format!("{purpose}/{name}");
            let claim = context.stages.try_take(path.clone());
            let wanted = context.configuration();
            let is_needed = match purpose {
                rounds::STAGES => wanted.primaries.contains_key(&name),
                backup::STAGES => wanted.backed_up.contains(&name),
                _ => wanted.jobs.contains_key(&name),
            };
            if claim.is_some() && !is_needed {
                remove_all(&own_file(&path))?;
            }
        }
    }
    backup::resumption::expire()
}

/// Returns the private key, and creates it at the first start.
fn seed() -> io::Result<[u8; 32]> {
    let file = own_file("key.json");
    // A lost key costs nothing: the leader gives the new one to the other nodes.
    if let Ok(Some(seed)) = files::load(&file) {
        return Ok(seed);
    }
    let mut seed = [0; 32];
    getrandom(&mut seed, GetRandomFlags::empty())?;
    files::save(&file, &seed)?;
    Ok(seed)
}
