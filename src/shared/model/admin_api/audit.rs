//! The audit log.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::ClientRole;

/// Path of the audit log of all managers.
pub const AUDIT: &str = "/flotilla/v1/audit";

/// The selected entries of all managers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct AuditLog {
    /// The entries, oldest first.
    pub entries: Vec<AuditEntry>,
    /// The number of older entries that match too, and were left out because of the limit.
    pub omitted: u64,
    /// The logs that were altered, are damaged or could not be read.
    pub problems: Vec<String>,
}

/// One request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct AuditEntry {
    /// The time at which the request arrived.
    pub time: Timestamp,
    /// The ID of the manager that received it.
    pub manager: String,
    /// The client's name, or `local` for a socket of the manager's host.
    pub user: String,
    /// The client's role.
    pub role: ClientRole,
    /// The client's team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// The ID of the client's certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// The operation, such as `container.create`.
    pub action: String,
    /// The name or ID of the object, as the client gave it.
    pub object: String,
    /// The outcome.
    pub verdict: Verdict,
    /// The HTTP status, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The reason for a refusal.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The name that the object had, however the client named it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub object_name: String,
    /// The object's full ID.
    #[serde(rename = "ObjectID", default, skip_serializing_if = "String::is_empty")]
    pub object_id: String,
    /// The rights, owners or settings that the request changed, such as `AddGrants=ports:80`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub details: String,
}

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// It was carried out, or its stream has begun.
    Allowed,
    /// It was refused with status 403.
    Denied,
    /// It ended with another error.
    Failed,
    /// The client disconnected first. A change may have been carried out.
    Unknown,
}

impl Verdict {
    /// Returns the name that users see.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Allowed => "allowed",
            Self::Denied => "denied",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
        }
    }
}
