//! The client or manager behind a request, and its permissions.

use std::net::IpAddr;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::{ClientCertificate, ClientName, ClientRole, Serial, TeamName};

/// A field that is written as 0 and never read. Managers of version 0.4.0 require it in commands and records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(into = "u32")]
pub struct Realm;

impl From<Realm> for u32 {
    fn from(_: Realm) -> Self {
        0
    }
}

/// The source of a request or command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{identity}")]
pub struct Caller {
    /// The name of a user or in a client certificate, `local` for another account of this host, or a manager.
    pub identity: String,
    /// Unused.
    #[serde(skip_deserializing)]
    pub realm: Realm,
    /// What the caller may do.
    #[serde(default, skip_serializing_if = "ClientRole::is_admin")]
    pub role: ClientRole,
    /// The team to whose objects the caller is limited. It owns what the caller creates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<TeamName>,
    /// The cluster's certificate from which the caller's permissions derive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Serial>,
}

impl Caller {
    /// Returns a caller with full access.
    pub const fn admin(identity: String) -> Self {
        Self {
            identity,
            realm: Realm,
            role: ClientRole::Admin,
            team: None,
            certificate: None,
        }
    }

    /// Returns a caller with access to this manager's socket.
    pub fn local() -> Self {
        Self::admin("local".to_owned())
    }

    /// Returns a client that authenticated with a certificate of an external CA.
    pub fn client(name: &ClientName) -> Self {
        Self::admin(name.to_string())
    }

    /// Returns a client that authenticated with a certificate of the cluster.
    pub fn holder_of(certificate: &ClientCertificate) -> Self {
        Self {
            role: certificate.access.role,
            team: certificate.access.team.clone(),
            certificate: Some(certificate.serial),
            ..Self::client(&certificate.name)
        }
    }

    /// Returns an unauthenticated remote client.
    pub fn client_at(address: IpAddr) -> Self {
        Self::admin(format!("client at {}", address.to_canonical()))
    }

    /// Returns a client that was refused, for the audit log. It has the lowest role.
    pub fn without_rights(identity: String) -> Self {
        Self {
            role: ClientRole::Discovery,
            ..Self::admin(identity)
        }
    }

    /// Returns a manager acting on its own behalf.
    pub fn manager(id: crate::ManagerId) -> Self {
        Self::admin(format!("manager {id}"))
    }

    /// Returns true if the caller may see an object with this owner.
    pub fn sees(&self, owner: Option<&TeamName>) -> bool {
        self.team.is_none() || self.team.as_ref() == owner
    }
}
