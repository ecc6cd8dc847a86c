//! Client certificates.

use std::str::FromStr;

use derive_more::Display;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::admin_api::Certificate;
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

/// A new certificate cannot take its permissions from the client's earlier ones.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RenewalError {
    /// The client has none, or they were revoked.
    #[error(
        "{0} has no certificate to renew, so the new one needs a role: give --role with admin, operator, viewer, \
         discovery or deployer"
    )]
    NoRole(String),
    /// They differ.
    #[error(
        "the certificates of {0} have different roles or teams: give --role, and --team or --no-team \
         (`flotilla client-cert ls` shows them)"
    )]
    Ambiguous(String),
}

/// Returns the role and the team of a new certificate. What the request leaves out comes from the client's valid
/// certificates, or else from its newest. A role never comes from revoked ones alone. An empty `team` stands for none.
pub fn renewed_access(
    all: &[Certificate],
    name: &str,
    (role, team): (Option<ClientRole>, Option<&str>),
    now: Timestamp,
) -> Result<(ClientRole, Option<String>), RenewalError> {
    let own = || all.iter().filter(|it| it.name == name);
    let is_valid = |it: &&Certificate| it.revoked.is_none() && now < it.expires;
    let mut earlier: Vec<_> = own().filter(is_valid).collect();
    if earlier.is_empty() {
        earlier.extend(own().max_by_key(|it| it.issued));
        // The newest may have been revoked because of its role.
        let expired = own().filter(|record| record.revoked.is_none());
        earlier.extend(expired.max_by_key(|record| record.issued));
    }
    let ambiguous = || RenewalError::Ambiguous(name.to_owned());
    let role = match role {
        Some(role) => role,
        None if earlier.iter().all(|it| it.revoked.is_some()) => {
            return Err(RenewalError::NoRole(name.to_owned()));
        }
        None => common(earlier.iter().map(|it| it.role)).ok_or_else(ambiguous)?,
    };
    let team = match team {
        Some(team) => Some(team.to_owned()).filter(|team| !team.is_empty()),
        None if role.is_admin() => None,
        None => common(earlier.iter().map(|it| it.team.clone())).ok_or_else(ambiguous)?,
    };
    Ok((role, team))
}

/// Returns the value that all have, or the default if there are none.
fn common<T: PartialEq + Default>(mut values: impl Iterator<Item = T>) -> Option<T> {
    let first = values.next().unwrap_or_default();
    values.all(|value| value == first).then_some(first)
}

impl Serial {
    /// Makes a serial number from random bytes. It is positive and has no leading zero, so that its length never varies.
    pub const fn from_random(mut bytes: [u8; 16]) -> Self {
        bytes[0] = bytes[0] & 0x3f | 0x40;
        Self::from_bytes(bytes)
    }
}

/// A client's name. Several certificates may have the same one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Each earlier certificate is a role, a team, and whether it is still valid. They are listed oldest first.
    fn renewed(earlier: &[(&str, &str, bool)], role: Option<&str>, team: Option<&str>) -> String {
        let at = |second| Timestamp::from_second(second).unwrap();
        let all = earlier
            .iter()
            .zip(0..)
            .map(|((role, team, is_valid), issued)| {
                serde_json::from_value(serde_json::json!({
                    "ID": "1", "Name": "ci", "IssuedBy": "local", "Issued": at(issued),
                    "Expires": at(if *is_valid { 200 } else { 50 }),
                    "Role": role, "Team": (!team.is_empty()).then_some(team),
                }))
                .unwrap()
            });
        let requested = (role.map(|it| it.parse().unwrap()), team);
        match renewed_access(&all.collect::<Vec<_>>(), "ci", requested, at(100)) {
            Ok((role, team)) => format!("{role} {}", team.as_deref().unwrap_or("-")),
            Err(RenewalError::NoRole(_)) => "no role".to_owned(),
            Err(RenewalError::Ambiguous(_)) => "ambiguous".to_owned(),
        }
    }

    #[test]
    fn a_renewal_keeps_what_it_does_not_change() {
        let viewer = ("viewer", "shop", true);
        let admin = ("admin", "", true);
        assert_eq!(renewed(&[], None, None), "no role");
        assert_eq!(renewed(&[], None, Some("shop")), "no role");
        assert_eq!(renewed(&[], Some("admin"), None), "admin -");
        assert_eq!(renewed(&[viewer], None, None), "viewer shop");
        assert_eq!(renewed(&[viewer], Some("operator"), None), "operator shop");
        assert_eq!(renewed(&[viewer], None, Some("")), "viewer -");
        assert_eq!(renewed(&[viewer], Some("admin"), None), "admin -");
        assert_eq!(renewed(&[viewer, admin], None, None), "ambiguous");
        assert_eq!(renewed(&[viewer, admin], Some("viewer"), None), "ambiguous");
        let old_viewer = ("viewer", "shop", false);
        let old_admin = ("admin", "", false);
        assert_eq!(renewed(&[old_admin, old_viewer], None, None), "viewer shop");
        assert_eq!(renewed(&[viewer, old_admin], None, None), "viewer shop");
    }

    #[test]
    fn a_renewal_does_not_revive_a_revoked_role() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let all = [("viewer", 1, None), ("admin", 2, Some(at(3)))].map(|(role, issued, revoked)| {
            serde_json::from_value(serde_json::json!({
                "ID": "1", "Name": "ci", "IssuedBy": "local", "Issued": at(issued), "Expires": at(50),
                "Revoked": revoked, "Role": role,
            }))
            .unwrap()
        });
        assert!(renewed_access(&all, "ci", (None, None), at(100)).is_err());
        let only_revoked = renewed_access(&all[1..], "ci", (None, None), at(100));
        assert_eq!(only_revoked, Err(RenewalError::NoRole("ci".to_owned())));
    }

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
