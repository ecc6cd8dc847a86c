//! Dashboard roles.

use serde::{Deserialize, Serialize};

/// The permissions of a dashboard user. Each role includes the preceding ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Can view workloads, scheduling decisions and logs, but not environment variables or files.
    Look,
    /// Can also scale, restart and roll back.
    Operate,
    /// Has full access, equivalent to root on every node.
    All,
}

impl Role {
    /// Returns the name that users type.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Look => "look",
            Self::Operate => "operate",
            Self::All => "all",
        }
    }
}
