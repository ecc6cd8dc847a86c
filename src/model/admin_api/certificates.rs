//! Certificates of clients: the request for one, and those that were signed.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The body of `POST /flotilla/v1/certificates`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct AskCertificate {
    /// The client's name.
    pub name: String,
    /// The certificate request (PKCS #10), as PEM.
    pub request: String,
    /// The number of days for which the certificate is valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub days: Option<u32>,
}

/// A new certificate for a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SignedCertificate {
    /// The certificate, as PEM.
    pub certificate: String,
    /// The certificate of the cluster's authority, as PEM. The client checks managers with it.
    pub authority: String,
    /// The end of its validity.
    pub expires: Timestamp,
    /// The `HOST:PORT` where the manager listens for TLS; `None` if it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The cluster's name.
    pub cluster: String,
}

/// A certificate that a client has got.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Certificate {
    /// Its serial number.
    #[serde(rename = "ID")]
    pub id: String,
    /// The client's name.
    pub name: String,
    /// The caller who asked for it.
    pub issued_by: String,
    /// The time at which it was signed.
    pub issued: Timestamp,
    /// The end of its validity.
    pub expires: Timestamp,
    /// The time at which it was revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked: Option<Timestamp>,
}
