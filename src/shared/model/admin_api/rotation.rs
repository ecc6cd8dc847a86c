//! Rotation of secrets and configs.

use serde::{Deserialize, Serialize};

/// Path of the secrets. A POST to `…/{name}/rotate` replaces a secret's data.
pub const SECRETS: &str = "/flotilla/v1/secrets";
/// Path of the configs. A POST to `…/{name}/rotate` replaces a config's data.
pub const CONFIGS: &str = "/flotilla/v1/configs";

/// A request to rotate a secret or config.
// No `Debug`: the data must never be logged.
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct RotationRequest {
    /// The new data in base64.
    pub data: String,
    /// The signal for running tasks: `HUP`, `USR1`, `USR2` or `WINCH`. Without one, tasks are replaced.
    pub signal: Option<String>,
}

/// The result of a rotation.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Rotation {
    /// The services that use the secret or config, sorted by name.
    pub services: Vec<RotatedService>,
    /// A sentence for each task that may lack the new file or the signal.
    pub missed: Vec<String>,
}

/// A service in a rotation.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct RotatedService {
    /// The name.
    pub name: String,
    /// How the service receives the data.
    pub by: RotatedBy,
}

/// How a service receives rotated data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum RotatedBy {
    /// A rolling update.
    Update,
    /// New files in its running tasks, then a signal.
    Signal,
    /// The job's next run uses the data.
    NextRun,
    /// Its spec has this data already.
    Nothing,
}
