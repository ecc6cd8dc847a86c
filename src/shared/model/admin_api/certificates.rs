//! Client certificates.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::ClientRole;

/// The body of `POST /flotilla/v1/certificates`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct ClientCertificateRequest {
    /// The client's name: up to 64 letters, digits and `._@-`.
    pub name: String,
    /// The certificate signing request (PKCS #10), as PEM. Only its key is used.
    pub request: String,
    /// The validity in days, from 1 to 3650. Defaults to 365.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub days: Option<u32>,
    /// The client's role. Required, unless the client has earlier certificates that are not revoked: then it defaults to
    /// theirs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<ClientRole>,
    /// The team to whose objects the client is limited. A deployer needs one, and an admin has none. Defaults to that
    /// of the earlier certificates with this name. An empty text stands for no team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
}

/// A new certificate for a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct SignedCertificate {
    /// The certificate, as PEM.
    pub certificate: String,
    /// The cluster's CA certificate, as PEM, for verifying managers.
    pub authority: String,
    /// The expiry time.
    pub expires: Timestamp,
    /// The `HOST:PORT` where the manager listens for TLS; absent if it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The cluster's name.
    pub cluster: String,
    /// The client's role.
    pub role: ClientRole,
    /// The client's team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
}

/// An issued client certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Certificate {
    /// The serial number.
    #[serde(rename = "ID")]
    pub id: String,
    /// The client's name.
    pub name: String,
    /// The requesting caller.
    pub issued_by: String,
    /// The time at which it was signed.
    pub issued: Timestamp,
    /// The expiry time.
    pub expires: Timestamp,
    /// The time at which it was revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked: Option<Timestamp>,
    /// The client's role.
    pub role: ClientRole,
    /// The client's team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
}
