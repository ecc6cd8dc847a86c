//! What a standby knows about its copies.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The description of a complete copy. Standby nodes store it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// The pairing under which it arrived.
    pub pairing: u64,
    /// Identifies the directory from which it was made.
    pub identity: String,
    /// The digest of its manifest.
    pub digest: u128,
    /// When the volume had this content, since 1970 on this node's clock.
    pub taken: Duration,
}
