//! Containers that print a line: the value of their variable `PRINT`.
//!
//! **Invariant**: the record of their runs outlives them, so a check can tell in which order they ran.

use serde_json::Value;

use crate::{Engine, State, now};

/// One run of a container that prints a line.
#[derive(Debug, Clone)]
pub struct PrintingRun {
    /// The container's ID.
    pub id: String,
    /// The container's labels.
    pub labels: Vec<(String, String)>,
    /// The line.
    pub line: String,
    /// When it was started, in nanoseconds since 1970.
    pub started: i64,
    /// When its program exited by itself with 0.
    pub succeeded: Option<i64>,
}

impl Engine {
    /// Returns the runs of all containers that have printed a line, the oldest first.
    pub fn printing_runs(&self) -> Vec<PrintingRun> {
        self.lock().printing_runs.clone()
    }
}

impl State {
    pub(super) fn note_start(&mut self, id: &str) {
        if let Some(container) = self.containers.get(id)
            && let Some(line) = &container.prints
        {
            self.printing_runs.push(PrintingRun {
                id: id.to_owned(),
                labels: container.labels.clone(),
                line: line.clone(),
                started: now(),
                succeeded: None,
            });
        }
    }

    pub(super) fn note_success(&mut self, id: &str) {
        if let Some(run) = self.printing_runs.iter_mut().rfind(|run| run.id == id) {
            run.succeeded = Some(now());
        }
    }
}

/// Returns the line that the container of a create request prints.
pub(super) fn line_in(body: &Value) -> Option<String> {
    let mut variables = body["Env"].as_array()?.iter();
    variables.find_map(|variable| Some(variable.as_str()?.strip_prefix("PRINT=")?.to_owned()))
}
