//! Runs the background work that is not a job of the reconciler, and records how each task has fared.
//!
//! | trait | for |
//! | --- | --- |
//! | [`Periodic`] | one pass over everything, repeated after a pause |
//! | [`Concurrent`] | separate items of work, each with its own retries |
//! | [`Converging`] | objects that are brought to planned targets, which requests can wait for |
//!
//! **Invariant**: the driver owns the loop and the timers. A task only decides and acts.

mod concurrent;
mod converging;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use flotilla_model::admin_api::{BackgroundFailure, BackgroundTask};
use flotilla_runtime::clock;
use parking_lot::Mutex;

pub(crate) use self::concurrent::{Attempt, Concurrent, WorkAttempts};
pub(crate) use self::converging::{Converging, Rounds, Targets};
pub(crate) use self::warnings::Warnings;

/// A task that makes one pass at a time. Its fields hold what one pass leaves for the next.
pub trait Periodic: Send {
    /// The name in the list of background tasks.
    const NAME: &'static str;
    /// The failure of a pass.
    type Error: Display;

    /// Returns the pause before the next pass, including the first.
    fn pause(&self) -> Duration;

    /// Waits until the next pass is due. A task that follows signals waits for one, and batches them during its pause.
    fn until_due(&mut self) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(self.pause())
    }

    /// Makes one pass. It logs each failure with its object, continues with the other objects, and returns the last failure.
    fn run(&mut self) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// The driver of a manager's background tasks.
#[derive(Debug, Default)]
pub struct Background {
    tasks: Mutex<BTreeMap<&'static str, BackgroundTask>>,
}

impl Background {
    /// Returns the tasks that have started on this manager, sorted by name.
    pub fn list(&self) -> Vec<BackgroundTask> {
        self.tasks.lock().values().cloned().collect()
    }

    /// Repeats a task until the future is dropped.
    pub async fn repeat<T: Periodic>(&self, mut task: T) {
        self.register(T::NAME);
        loop {
            task.until_due().await;
            let began = clock::instant();
            // Boxed, so that a task needs little memory between its passes.
            let outcome = Box::pin(task.run()).await;
            self.record(T::NAME, began, &outcome);
        }
    }

    /// Lists a task before its first run.
    fn register(&self, name: &'static str) {
        self.update(name, |_| {});
    }

    /// Records a run that has just ended.
    fn record<T, E: Display>(&self, name: &'static str, began: Instant, outcome: &Result<T, E>) {
        let now = clock::now();
        let duration = clock::instant().duration_since(began);
        self.update(name, |task| {
            task.runs += 1;
            task.last_run = Some(now);
            task.last_duration_seconds = Some(duration.as_secs_f64());
            if let Err(error) = outcome {
                task.failures += 1;
                task.last_failure = Some(BackgroundFailure {
                    time: now,
                    message: error.to_string(),
                });
            }
        });
    }

    fn update(&self, name: &'static str, change: impl FnOnce(&mut BackgroundTask)) {
        let new = || BackgroundTask {
            name: name.to_owned(),
            ..BackgroundTask::default()
        };
        change(self.tasks.lock().entry(name).or_insert_with(new));
    }
}
