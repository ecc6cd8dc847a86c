//! Carries connections from the scoped Docker sockets of containers to the leader. See `docs/development/architecture/agents.md`.
//!
//! ```text
//! container ── socket ── agent ── bridge (an exec instance) ── engine ── leader
//! ```
//!
//! | module | purpose |
//! | --- | --- |
//! | `agent` | opens and closes the sockets of a node |
//! | `clients` | passes their connections to the newest link |
//! | `bridge` | connects an exec instance's standard streams to the agent |
//! | [`link`] | both ends of the link: HTTP/2, with one stream for each connection |
//!
//! **Invariant**: the agent reads no request and has no credentials. It only names the socket that a client has used.

mod agent;
mod bridge;
mod clients;
pub mod link;
#[cfg(test)]
mod tests;

pub use crate::agent::SocketAgent;
pub use crate::bridge::bridge;

/// The socket in the agent's own container to which bridges connect.
const LINK_SOCKET: &str = "/link.sock";
