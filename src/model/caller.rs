//! The client or manager behind a request, and its realm.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::ClientName;

/// A namespace. There is only one today. Tenants can get their own without a new storage format.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct Realm(u32);

impl Realm {
    /// The realm of all callers that have no other.
    pub const DEFAULT: Self = Self(0);
}

/// The source of a request or command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The common name of a client certificate, `local` for a socket of this host, or a manager.
    pub identity: String,
    /// The realm in which the caller's names are looked up.
    pub realm: Realm,
}

impl Caller {
    /// Returns a caller with access to this manager's socket.
    pub fn local() -> Self {
        Self {
            identity: "local".to_owned(),
            realm: Realm::DEFAULT,
        }
    }

    /// Returns a client that authenticated with a certificate.
    pub fn client(name: &ClientName) -> Self {
        Self {
            identity: name.to_string(),
            realm: Realm::DEFAULT,
        }
    }

    /// Returns an unauthenticated remote client.
    pub fn client_at(address: IpAddr) -> Self {
        Self {
            identity: format!("client at {}", address.to_canonical()),
            realm: Realm::DEFAULT,
        }
    }

    /// Returns a manager acting on its own behalf.
    pub fn manager(id: crate::ManagerId) -> Self {
        Self {
            identity: format!("manager {id}"),
            realm: Realm::DEFAULT,
        }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.identity)
    }
}
