//! The `deploy:` section of a Compose service, most of which Compose does not send.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// A service's `deploy:` section, as it is written in the client's files. Variables are not replaced.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployKeys {
    /// `labels`.
    pub labels: BTreeMap<String, String>,
    /// `placement.constraints`.
    pub constraints: BTreeSet<String>,
    /// All other values by their paths, such as `update_config.order`. That of a list or mapping is empty.
    pub values: BTreeMap<String, String>,
    /// The constraints of all services of the project.
    pub project_constraints: BTreeSet<String>,
    /// Why the section may differ from what Compose has read.
    pub doubt: Option<String>,
}
