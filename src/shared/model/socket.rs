//! Scoped sockets: Docker sockets in containers that the cluster serves with limited rights.

use serde::{Deserialize, Serialize};

use crate::{Caller, ClientRole, TeamName};

/// The role of a container's socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SocketRole {
    /// That of its team's deployers.
    Deployer,
    /// Only `discovery`.
    Discovery,
}

/// The rights of a socket. The containers of a node with the same scope share one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SocketScope {
    /// The role `discovery`, limited to a team if there is one.
    Discovery(Option<TeamName>),
    /// The role `deployer` in a team.
    Deployer(TeamName),
}

impl SocketScope {
    /// Returns the scope of a role for an owner. There is no deployer without a team.
    pub fn new(role: SocketRole, team: Option<&TeamName>) -> Option<Self> {
        match role {
            SocketRole::Deployer => team.cloned().map(Self::Deployer),
            SocketRole::Discovery => Some(Self::Discovery(team.cloned())),
        }
    }

    /// Returns the name of its directory on a node. Existing containers depend on it.
    pub fn name(&self) -> String {
        match self {
            Self::Discovery(None) => "discovery".to_owned(),
            Self::Discovery(Some(team)) => format!("discovery-{team}"),
            Self::Deployer(team) => format!("deployer-{team}"),
        }
    }

    /// Returns the caller of the socket's requests. No certificate can have its name.
    pub fn caller(&self) -> Caller {
        let (identity, role, team) = match self {
            Self::Discovery(None) => ("discovery socket".to_owned(), ClientRole::Discovery, None),
            Self::Discovery(Some(team)) => (
                format!("discovery socket of {team}"),
                ClientRole::Discovery,
                Some(team),
            ),
            Self::Deployer(team) => (
                format!("socket of {team}"),
                ClientRole::Deployer,
                Some(team),
            ),
        };
        Caller {
            role,
            team: team.cloned(),
            ..Caller::admin(identity)
        }
    }
}
