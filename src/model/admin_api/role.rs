//! What a visitor may do.

use serde::{Deserialize, Serialize};

/// The rights of a visitor. Each role has those of the roles before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Sees what runs where and why, and logs. Sees no environment variables and no files.
    Look,
    /// Also scales, restarts and rolls back.
    Operate,
    /// Does everything, and is thereby root on every node.
    All,
}

impl Role {
    /// The name that users type.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Look => "look",
            Self::Operate => "operate",
            Self::All => "all",
        }
    }
}
