//! Names: each is unique in the cluster for its kind of object.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::{NetworkId, Realm, RequestId};

/// The kind of object that a name belongs to.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[serde(rename_all = "snake_case")]
#[display(rename_all = "lowercase")]
pub enum NameKind {
    /// A container.
    Container,
    /// A network.
    Network,
    /// A volume.
    Volume,
}

/// The key of a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Name {
    /// Unused.
    #[serde(skip_deserializing)]
    pub realm: Realm,
    /// The kind of the named object.
    pub kind: NameKind,
    /// The name, without a leading slash.
    pub name: String,
}

impl Name {
    /// Creates the key of a container's name.
    pub fn container(name: &str) -> Self {
        Self {
            realm: Realm,
            kind: NameKind::Container,
            name: name.to_owned(),
        }
    }

    /// Creates the key of a network's name.
    pub fn network(name: &str) -> Self {
        Self {
            realm: Realm,
            kind: NameKind::Network,
            name: name.to_owned(),
        }
    }

    /// Creates the key of a volume's name.
    pub fn volume(name: &str) -> Self {
        Self {
            realm: Realm,
            kind: NameKind::Volume,
            name: name.to_owned(),
        }
    }
}

/// The object that has a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NameHolder {
    /// A placement.
    Placement(RequestId),
    /// A network.
    Network(NetworkId),
}
