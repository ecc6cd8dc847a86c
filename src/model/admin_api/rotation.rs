//! New data for a secret or a config.

use serde::{Deserialize, Serialize};

/// Path of the secrets. A POST to `…/{name}/rotate` gives one new data.
pub const SECRETS: &str = "/flotilla/v1/secrets";
/// The same for configs.
pub const CONFIGS: &str = "/flotilla/v1/configs";

/// A request for a rotation. It has no `Debug`: the data must not reach a log.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct AskRotation {
    /// The new data in base64.
    pub data: String,
    /// The signal for running tasks. Without one, tasks are replaced.
    pub signal: Option<String>,
}

/// The result of a rotation.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Rotation {
    /// The services that have the secret or config, by name.
    pub services: Vec<RotatedService>,
    /// A sentence for each task that may lack the new file or the signal.
    pub missed: Vec<String>,
}

/// A service in a rotation.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RotatedService {
    /// Its name.
    pub name: String,
    /// The way in which it gets the data.
    pub by: RotatedBy,
}

/// The way in which a service gets new data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RotatedBy {
    /// A rolling update.
    Update,
    /// New files in its running tasks, then a signal.
    Signal,
    /// It is a job, whose next tasks get the data.
    NextRun,
    /// Its spec has this data already.
    Nothing,
}
