//! Client certificates.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{ClientRole, Digest, Serial, TeamName};

/// The record of a client's certificate that the cluster signed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// The serial number.
    pub serial: Serial,
    /// The client's name: the certificate's common name.
    pub name: ClientName,
    /// The requesting caller.
    pub issued_by: String,
    /// The time at which it was signed.
    pub issued: Timestamp,
    /// The expiry time.
    pub expires: Timestamp,
    /// The time at which it was revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked: Option<Timestamp>,
    /// The permissions, which never change, and their origin.
    #[serde(default, skip_serializing_if = "ClientAccess::is_default")]
    pub access: ClientAccess,
}

/// The permissions of a certificate, and where they come from. The default is an admin.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientAccess {
    /// The role.
    pub role: ClientRole,
    /// The team.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub team: Option<TeamName>,
    /// The certificate of the client that requested this one. Revoking that revokes this one too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuer: Option<Serial>,
    /// The generation of the CA that signed it.
    #[serde(skip_serializing_if = "is_zero")]
    pub generation: usize,
    /// The SHA-256 of its DER form, which exposes a forgery with the same serial number. A certificate of an older
    /// version gets it at its next connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<Digest>,
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl ClientCertificate {
    /// Returns true if it is neither revoked nor expired.
    pub fn is_valid(&self, now: Timestamp) -> bool {
        self.revoked.is_none() && now < self.expires
    }
}

impl ClientAccess {
    /// Returns true for an admin without an issuing certificate.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Serial {
    /// Makes a serial number from random bytes. It is positive and has no leading zero, so that its length never varies.
    pub const fn from_random(mut bytes: [u8; 16]) -> Self {
        bytes[0] = bytes[0] & 0x3f | 0x40;
        Self::from_bytes(bytes)
    }
}

/// A client's name. Several certificates may have the same one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClientName(String);

/// An invalid client name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not a valid client name: use up to 64 letters, digits, and ._@- within, as in alice or ci@build-1"
)]
pub struct BadClientName(String);

impl ClientName {
    /// The maximum length of a common name (RFC 5280).
    const MAX_BYTES: usize = 64;

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ClientName {
    type Err = BadClientName;

    fn from_str(text: &str) -> Result<Self, BadClientName> {
        let inner = |c: char| c.is_ascii_alphanumeric() || "._@-".contains(c);
        let is_name = text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.chars().all(inner)
            && text.len() <= Self::MAX_BYTES
            // Reserved for callers on the manager's Unix socket.
            && text != "local";
        if is_name {
            Ok(Self(text.to_owned()))
        } else {
            Err(BadClientName(text.to_owned()))
        }
    }
}

impl TryFrom<String> for ClientName {
    type Error = BadClientName;

    fn try_from(text: String) -> Result<Self, BadClientName> {
        text.parse()
    }
}

impl From<ClientName> for String {
    fn from(name: ClientName) -> Self {
        name.0
    }
}

impl fmt::Display for ClientName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_names_are_validated() {
        for good in ["alice", "ci@build-1", "a.b_c", "7", &"x".repeat(64)] {
            assert_eq!(good.parse::<ClientName>().expect(good).as_str(), good);
        }
        for bad in [
            "",
            "local",
            "manager 7",
            "-x",
            "../x",
            "a/b",
            "é",
            &"x".repeat(65),
        ] {
            assert!(bad.parse::<ClientName>().is_err(), "{bad}");
        }
    }
}
