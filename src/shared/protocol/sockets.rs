//! The configuration and status of the socket agent, which listens on one Docker socket for each scope.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::agent::Partial;

/// The directory of the agent's container that has a subdirectory for each scope.
pub const DIRECTORY: &str = "/sockets";
/// The name of the socket in such a subdirectory.
pub const SOCKET: &str = "docker.sock";
/// The subcommand that connects its standard streams to the agent in the same container.
pub const LINK_COMMAND: &str = "socket-link";
/// The maximum number of open connections to one socket.
pub const MAX_CONNECTIONS: usize = 256;

/// The sockets of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The names of the scopes, which are those of their subdirectories.
    pub scopes: BTreeSet<String>,
}

impl Partial for Configuration {
    fn is_complete(&self) -> bool {
        true
    }

    fn fill_from(&mut self, _previous: &Self) {}
}

/// The status of a socket agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The scopes whose sockets accept connections.
    pub listening: BTreeSet<String>,
    /// Why the others do not. The next configuration tries them again.
    #[serde(default)]
    pub failed: BTreeMap<String, String>,
}
