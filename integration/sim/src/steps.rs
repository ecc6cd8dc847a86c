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
pub(super) struct Life {
    over: AtomicBool,
    ended: Notify,
}

impl Life {
    /// Returns true if the incarnation has ended.
    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// Ends the incarnation. Its tasks can do no more I/O, and are cancelled later.
    pub(super) fn end(&self) {
        self.over.store(true, Ordering::Relaxed);
        self.ended.notify_one();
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
enum When {
    Step(u64),
    Words(String),
}

/// A scheduled crash.
#[derive(Debug)]
struct Plan {
    manager: usize,
    when: When,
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
    crash: Option<Plan>,
    died_at: Option<String>,
    /// The crashes of managers that have not restarted yet.
    died: BTreeMap<usize, Crash>,
    lives: BTreeMap<usize, Arc<Life>>,
    trace: String,
    story: Vec<String>,
    broken: Vec<String>,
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
        let is_due = |plan: &Plan| match &plan.when {
            When::Step(at) => *at <= taken,
            When::Words(words) => what.as_ref().contains(words),
        };
        let Some(plan) = state.crash.take_if(|plan| is_due(plan)) else {
            return;
        };
        match state.lives.get(&plan.manager) {
            Some(life) if !life.is_over() => {
                life.end();
                state.died.insert(plan.manager, plan.crash);
                state.died_at = Some(what.as_ref().to_owned());
            }
            // The manager is down, so it crashes at the first step after its restart.
            _ => state.crash = Some(plan),
        }
    }

    /// Writes a line to the trace and to the script output.
    pub(super) fn tell(&self, what: String) {
        let mut state = self.lock();
        self.write(&mut state, &what);
        state.story.push(what);
    }

    /// Writes a line to the trace only.
    pub(super) fn note(&self, what: impl AsRef<str>) {
        self.write(&mut self.lock(), what.as_ref());
    }

    /// Records an invariant violation.
    pub(super) fn break_off(&self, what: String) {
        let mut state = self.lock();
        self.write(&mut state, &format!("BROKEN: {what}"));
        state.broken.push(what);
    }

    /// Returns the recorded violations.
    pub(super) fn broken(&self) -> Vec<String> {
        self.lock().broken.clone()
    }

    /// Returns the number of steps so far.
    pub(super) fn taken(&self) -> u64 {
        self.lock().taken
    }

    /// Schedules a crash at this step, or at the next one at which the manager is running.
    pub(super) fn crash_at(&self, step: u64, crash: Crash, manager: usize) {
        let when = When::Step(step);
        self.lock().crash = Some(Plan {
            manager,
            when,
            crash,
        });
    }

    /// Crashes a manager immediately, if it is running.
    pub(super) fn crash_now(&self, crash: Crash, manager: usize) {
        let mut state = self.lock();
        let life = state.lives.get(&manager).cloned();
        if let Some(life) = life.filter(|life| !life.is_over()) {
            life.end();
            state.died.insert(manager, crash);
        }
    }

    /// Schedules a crash of the first manager at the next step that contains `words`.
    pub(super) fn crash_on(&self, words: String, crash: Crash) {
        let when = When::Words(words);
        self.lock().crash = Some(Plan {
            manager: 0,
            when,
            crash,
        });
    }

    /// Cancels the scheduled crash.
    pub(super) fn calm(&self) {
        self.lock().crash = None;
    }

    /// Returns the step of the latest crash.
    pub(super) fn died_at(&self) -> Option<String> {
        self.lock().died_at.clone()
    }

    /// Takes the crash of a manager that is about to restart.
    pub(super) fn crashed(&self, manager: usize) -> Option<Crash> {
        self.lock().died.remove(&manager)
    }

    /// Registers a manager's current incarnation as the target of crashes.
    pub(super) fn live(&self, manager: usize, life: &Arc<Life>) {
        self.lock().lives.insert(manager, Arc::clone(life));
    }

    /// Takes the script output since the last call.
    pub(super) fn story(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().story)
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
