//! The rotation of the cluster's keys, and the confirmation of restored credentials.

use serde::{Deserialize, Serialize};

/// Path for rotating the cluster's keys, with a POST.
pub const ROTATE_KEYS: &str = "/flotilla/v1/keys/rotate";

/// Path of the [`Credentials`]. A POST to `…/confirm` ends their suspension, and rotates the keys.
pub const CREDENTIALS: &str = "/flotilla/v1/credentials";

/// The credentials that need an admin's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Credentials {
    /// The certificates, accounts and grants that wait for a confirmation after a restore. Missing if no restore does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspended: Option<Vec<String>>,
    /// The last rotation of the keys. Missing if there was none, or if a former manager may have the current keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<KeyRotation>,
}

/// The body of `POST /flotilla/v1/keys/rotate`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub struct KeyRotationRequest {
    /// Also revoke all client certificates.
    pub revoke_certificates: bool,
}

/// The result of a key rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct KeyRotation {
    /// The number of rotations so far.
    pub generation: usize,
    /// The managers that have not confirmed the change. They accept the old key until they reach the leader.
    pub unconfirmed: Vec<String>,
    /// The clients with valid certificates from an earlier CA.
    pub clients_to_renew: Vec<String>,
    /// The credentials in old backups that the cluster cannot replace itself.
    pub not_replaced: Vec<String>,
}
