//! One-time links to the dashboard.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Role;

/// Path of the links. A POST makes one, at the manager that is asked.
pub const LINKS: &str = "/flotilla/v1/dashboard-links";

/// A request for a link.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct AskLink {
    /// The rights of the person who uses it.
    pub role: Role,
}

/// A link that signs one browser in.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Link {
    /// The address to open.
    pub url: String,
    /// The time until which it can be used.
    pub expires: Timestamp,
}
