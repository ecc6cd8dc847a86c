//! The background tasks of a manager.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Path of the leader's background tasks.
pub const BACKGROUND_TASKS: &str = "/flotilla/v1/background-tasks";

/// A background task, with its runs since the manager started.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct BackgroundTask {
    /// What the task does, such as `disk-checks`. The names may change between versions.
    pub name: String,
    /// The number of finished runs.
    pub runs: u64,
    /// The number of runs that failed.
    pub failures: u64,
    /// When the last run ended.
    pub last_run: Option<Timestamp>,
    /// How long the last run took.
    pub last_duration_seconds: Option<f64>,
    /// The last failure. Later runs may have succeeded.
    pub last_failure: Option<BackgroundFailure>,
}

/// A failed run of a background task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct BackgroundFailure {
    /// When the run ended.
    pub time: Timestamp,
    /// The error.
    pub message: String,
}
