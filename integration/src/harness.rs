//! A test binary whose cases share one lab, or run in parallel on several.
//!
//! A lab starts when a case needs it and no other is idle, and ends with the last case. After each case its faults
//! are undone and its leftovers are removed. If no lab can run here, every case is ignored, with the reason.
//! `FLOTILLA_LAB=required` makes that a failure, and `FLOTILLA_LAB=off` ignores the cases everywhere.
//! `LAB_SLOTS` limits how many cases run at once on this machine, across all test binaries.
//!
//! **Invariant**: listing cases starts nothing.

use std::cmp::Reverse;
use std::fs::{File, TryLockError};
use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use libtest_mimic::{Arguments, Completion, Failed, Trial};

use crate::flotilla;
use crate::install::{self, is_required};
use crate::lab::{self, ClientNetwork, Lab, Spec, Unavailable, tail};

/// Number of slowest cases to print at the end.
const SLOWEST: usize = 20;
const SLOT_POLL_INTERVAL: Duration = Duration::from_millis(50);

type Work = Box<dyn FnOnce(&Lab) -> Result<()> + Send>;

/// A named test that runs on a lab.
pub struct Case {
    name: String,
    work: Work,
    is_long: bool,
}

impl Case {
    /// Leaves the case to `--ignored` and `--include-ignored`, since it takes too long for every merge.
    #[must_use]
    pub fn long(self) -> Self {
        Self {
            is_long: true,
            ..self
        }
    }
}

impl std::fmt::Debug for Case {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("Case").field(&self.name).finish()
    }
}

/// Creates a case; its name is a sentence.
pub fn case(name: &str, work: impl FnOnce(&Lab) -> Result<()> + Send + 'static) -> Case {
    Case {
        name: name.to_owned(),
        work: Box::new(work),
        is_long: false,
    }
}

/// A number from an environment variable, such as the number of repetitions.
pub fn number(variable: &str, default: u64) -> Result<u64> {
    match std::env::var(variable) {
        Ok(text) => text
            .parse()
            .with_context(|| format!("{variable}={text} is not a number")),
        Err(_) => Ok(default),
    }
}

/// Runs the cases one after the other on one lab, with libtest's usual arguments.
#[must_use]
pub fn main(spec: Spec, cases: Vec<Case>) -> ExitCode {
    side_by_side(1, spec, cases)
}

/// Like [`main`], but runs several cases at once, each on its own lab. `--test-threads` overrides the number of labs.
#[must_use]
pub fn side_by_side(labs: usize, spec: Spec, cases: Vec<Case>) -> ExitCode {
    let mut arguments = Arguments::from_args();
    let labs = *arguments.test_threads.get_or_insert(labs);
    let shared = Arc::new(Shared {
        spec,
        several: labs > 1,
        idle: Mutex::default(),
        start_error: Mutex::default(),
        took: Mutex::default(),
    });
    let trials = cases.into_iter().map(|case| {
        let shared = Arc::clone(&shared);
        let Case {
            name,
            work,
            is_long,
        } = case;
        Trial::ignorable_test(name.clone(), move || {
            let _slot = take_slot()?;
            let started = Instant::now();
            let outcome = shared.run(work);
            shared.note(name, started.elapsed());
            outcome
        })
        .with_ignored_flag(is_long)
    });
    let conclusion = libtest_mimic::run(&arguments, trials.collect());
    shared.end();
    shared.print_slowest();
    conclusion.exit_code()
}

/// Waits for one of the machine's `LAB_SLOTS`, and holds it until the file is dropped. Returns `None` if there is no limit,
/// or no lab.
fn take_slot() -> Result<Option<File>> {
    let slots = number("LAB_SLOTS", 0)?;
    if slots == 0 || lab::unavailable().is_some() {
        return Ok(None);
    }
    // Only the first in line polls, so a suite that releases a slot cannot take it back at once.
    let _first_in_line = install::lock("slots.lock")?;
    loop {
        for slot in 0..slots {
            let file = File::create(install::lab_dir().join(format!("slot{slot}.lock")))?;
            match file.try_lock() {
                Ok(()) => return Ok(Some(file)),
                Err(TryLockError::WouldBlock) => {}
                Err(TryLockError::Error(error)) => return Err(error.into()),
            }
        }
        thread::sleep(SLOT_POLL_INTERVAL);
    }
}

/// The reason why no case can run.
#[derive(Clone)]
enum StartError {
    Unavailable(Unavailable),
    Broken(String),
}

/// A lab, with its own client network if cases run in parallel.
struct Place {
    network: Option<ClientNetwork>,
    lab: Lab,
}

struct Shared {
    spec: Spec,
    several: bool,
    /// The labs that no case uses now.
    idle: Mutex<Vec<Place>>,
    /// The reason why a lab did not start. No other is then tried.
    start_error: Mutex<Option<StartError>>,
    /// The duration of each case.
    took: Mutex<Vec<(Duration, String)>>,
}

impl Shared {
    fn run(&self, work: Work) -> Result<Completion, Failed> {
        let place = match self.place() {
            Ok(place) => place,
            Err(StartError::Broken(message)) => return Err(message.into()),
            Err(StartError::Unavailable(reason)) if is_required() => {
                return Err(format!("FLOTILLA_LAB=required, but {reason}").into());
            }
            Err(StartError::Unavailable(reason)) => return Ok(Completion::ignored_with(reason)),
        };
        let lab = &place.lab;
        lab.enter();
        drop(flotilla::take_logs());
        let before: Vec<usize> = lab.hosts().iter().map(|host| host.log().len()).collect();
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(lab)));
        let outcome = match outcome {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(format!("{error:#}")),
            Err(panic) => Some(message(panic.as_ref())),
        };
        let evidence = outcome.map(|message| message + &evidence(lab, &before));
        let recovered = lab.recover();
        if recovered.is_ok() {
            lock(&self.idle).push(place);
        }
        match (evidence, recovered) {
            (Some(message), _) => Err(message.into()),
            (None, Err(error)) => {
                Err(format!("the lab does not recover from this case: {error:#}").into())
            }
            (None, Ok(())) => Ok(Completion::Completed),
        }
    }

    /// Takes an idle lab or starts a new one, and moves this thread into the lab's client network.
    fn place(&self) -> Result<Place, StartError> {
        let idle = lock(&self.idle).pop();
        if let Some(place) = idle {
            if let Some(network) = &place.network {
                network.enter().map_err(|error| broken(&error))?;
            }
            return Ok(place);
        }
        if let Some(start_error) = &*lock(&self.start_error) {
            return Err(start_error.clone());
        }
        self.start().map_err(|error| {
            let start_error = match error.downcast_ref::<Unavailable>() {
                Some(reason) => StartError::Unavailable(reason.clone()),
                None => broken(&error),
            };
            lock(&self.start_error).insert(start_error).clone()
        })
    }

    fn start(&self) -> Result<Place> {
        if let Some(reason) = lab::unavailable() {
            return Err(reason.into());
        }
        let network = self.several.then(ClientNetwork::new).transpose()?;
        if let Some(network) = &network {
            network.enter()?;
        }
        let lab = Lab::start(&self.spec)?;
        Ok(Place { network, lab })
    }

    fn note(&self, name: String, took: Duration) {
        lock(&self.took).push((took, name));
    }

    /// Prints the slowest cases, which are the ones worth shortening.
    fn print_slowest(&self) {
        let mut all = lock(&self.took);
        if all.len() <= SLOWEST {
            return;
        }
        all.sort_unstable_by_key(|(took, _)| Reverse(*took));
        println!("slowest:");
        for (took, name) in all.iter().take(SLOWEST) {
            println!("{:6.1} s  {name}", took.as_secs_f64());
        }
    }

    fn end(&self) {
        let places = std::mem::take(&mut *lock(&self.idle));
        thread::scope(|scope| {
            for place in &places {
                scope.spawn(|| {
                    if let Err(error) = place.lab.end() {
                        eprintln!("lab: {error:#}");
                    }
                });
            }
        });
    }
}

fn broken(error: &anyhow::Error) -> StartError {
    StartError::Broken(format!("the lab does not start: {error:#}"))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied());
    format!("panicked: {}", text.unwrap_or("without a message"))
}

/// The new log lines of the managers and the engines. `before` has the previous lengths of the engines' logs.
fn evidence(lab: &Lab, before: &[usize]) -> String {
    let product = flotilla::take_logs()
        .into_iter()
        .map(|log| ("flotilla".to_owned(), log));
    let engines = lab.hosts().iter().zip(before).map(|(host, &before)| {
        (
            host.name().to_owned(),
            host.log().get(before..).unwrap_or_default().to_owned(),
        )
    });
    let logs = product.chain(engines).filter(|(_, log)| !log.is_empty());
    logs.map(|(name, log)| format!("\n--- log of {name} ---\n{}", tail(&log)))
        .collect()
}
