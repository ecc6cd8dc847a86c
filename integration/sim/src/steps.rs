//! The trace of a simulation. Each numbered step is a point at which a manager can crash.
//!
//! **Invariant**: the same seed gives the same steps, and an incarnation that has ended has no external effects.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use flotilla_runtime::clock;
use tokio::sync::Notify;

use crate::faults::FaultLog;

/// The kind of a manager crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// The process is killed. All its writes survive.
    Kill,
    /// The machine loses power. Unsynced writes may be lost.
    PowerLoss,
}

impl Crash {
    /// Returns the verb phrase used in the trace.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Kill => "is killed",
            Self::PowerLoss => "loses power",
        }
    }
}

/// One run of a manager, from its start to its end.
#[derive(Debug, Default)]
pub(super) struct Incarnation {
    over: AtomicBool,
    ended: Notify,
}

impl Incarnation {
    /// Returns true if the incarnation has ended.
    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// Ends the incarnation. Its tasks can do no more I/O, and are cancelled later.
    pub(super) fn end(&self) {
        self.over.store(true, Ordering::Relaxed);
        self.ended.notify_waiters();
    }

    /// Waits until the incarnation ends.
    pub(super) async fn until_over(&self) {
        while !self.is_over() {
            self.ended.notified().await;
        }
    }
}

/// The trigger of a crash: the first step with at least this number, or the first that contains this text.
#[derive(Debug)]
enum Trigger {
    Step(u64),
    Words(String),
}

/// A scheduled crash.
#[derive(Debug)]
struct ScheduledCrash {
    manager: usize,
    when: Trigger,
    crash: Crash,
}

/// The trace and the scheduled crash.
#[derive(Debug)]
pub(super) struct Steps {
    pub(super) faults: FaultLog,
    state: Mutex<State>,
    began: Instant,
}

#[derive(Debug, Default)]
struct State {
    taken: u64,
    crash: Option<ScheduledCrash>,
    crashed_at: Option<String>,
    /// The crashes of managers that have not restarted yet.
    crashes: BTreeMap<usize, Crash>,
    incarnations: BTreeMap<usize, Arc<Incarnation>>,
    trace: String,
    output: Vec<String>,
    violations: Vec<String>,
}

impl Steps {
    pub(super) fn new() -> Self {
        Self {
            faults: FaultLog::default(),
            state: Mutex::default(),
            began: clock::instant(),
        }
    }

    /// Records a step, and triggers the scheduled crash if it is due.
    pub(super) fn take(&self, what: impl AsRef<str>) {
        let mut state = self.lock();
        state.taken += 1;
        let taken = state.taken;
        self.write(&mut state, &format!("#{taken} {}", what.as_ref()));
        let is_due = |plan: &ScheduledCrash| match &plan.when {
            Trigger::Step(at) => *at <= taken,
            Trigger::Words(words) => what.as_ref().contains(words),
        };
        let Some(plan) = state.crash.take_if(|plan| is_due(plan)) else {
            return;
        };
        match state.incarnations.get(&plan.manager) {
            Some(incarnation) if !incarnation.is_over() => {
                incarnation.end();
                state.crashes.insert(plan.manager, plan.crash);
                state.crashed_at = Some(what.as_ref().to_owned());
            }
            // The manager is down, so it crashes at the first step after its restart.
            _ => state.crash = Some(plan),
        }
    }

    /// Writes a line to the trace and to the script output.
    pub(super) fn print(&self, what: String) {
        let mut state = self.lock();
        self.write(&mut state, &what);
        state.output.push(what);
    }

    /// Writes a line to the trace only.
    pub(super) fn note(&self, what: impl AsRef<str>) {
        self.write(&mut self.lock(), what.as_ref());
    }

    /// Records an invariant violation.
    pub(super) fn record_violation(&self, what: String) {
        let mut state = self.lock();
        self.write(&mut state, &format!("BROKEN: {what}"));
        state.violations.push(what);
    }

    /// Returns the recorded violations.
    pub(super) fn violations(&self) -> Vec<String> {
        self.lock().violations.clone()
    }

    /// Returns the number of steps so far.
    pub(super) fn taken(&self) -> u64 {
        self.lock().taken
    }

    /// Schedules a crash at this step, or at the next one at which the manager is running.
    pub(super) fn crash_at(&self, step: u64, crash: Crash, manager: usize) {
        let when = Trigger::Step(step);
        self.lock().crash = Some(ScheduledCrash {
            manager,
            when,
            crash,
        });
    }

    /// Crashes a manager immediately, if it is running.
    pub(super) fn crash_now(&self, crash: Crash, manager: usize) {
        let mut state = self.lock();
        let incarnation = state.incarnations.get(&manager).cloned();
        if let Some(incarnation) = incarnation.filter(|incarnation| !incarnation.is_over()) {
            incarnation.end();
            state.crashes.insert(manager, crash);
        }
    }

    /// Schedules a crash of the first manager at the next step that contains `words`.
    pub(super) fn crash_on(&self, words: String, crash: Crash) {
        let when = Trigger::Words(words);
        self.lock().crash = Some(ScheduledCrash {
            manager: 0,
            when,
            crash,
        });
    }

    /// Cancels the scheduled crash.
    pub(super) fn cancel_crash(&self) {
        self.lock().crash = None;
    }

    /// Returns the step of the latest crash.
    pub(super) fn crashed_at(&self) -> Option<String> {
        self.lock().crashed_at.clone()
    }

    /// Takes the crash of a manager that is about to restart.
    pub(super) fn crashed(&self, manager: usize) -> Option<Crash> {
        self.lock().crashes.remove(&manager)
    }

    /// Registers a manager's current incarnation as the target of crashes.
    pub(super) fn register(&self, manager: usize, incarnation: &Arc<Incarnation>) {
        self.lock()
            .incarnations
            .insert(manager, Arc::clone(incarnation));
    }

    /// Takes the script output since the last call.
    pub(super) fn take_output(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().output)
    }

    /// Returns the full trace, one event per line.
    pub(super) fn trace(&self) -> String {
        self.lock().trace.clone()
    }

    fn write(&self, state: &mut State, what: &str) {
        let at = clock::instant().duration_since(self.began);
        // Writing to a string never fails.
        let _ = writeln!(state.trace, "{:>9.3}s {what}", at.as_secs_f64());
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
