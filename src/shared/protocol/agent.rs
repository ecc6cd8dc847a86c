//! The messages between a manager and a node agent: the [ingress](crate::ingress), the [tunnel](crate::tunnel), the
//! [keeper](crate::keeper) or the [socket agent](crate::sockets).
//!
//! As with a switch, they are JSON lines on the container's standard input and output, unknown fields are ignored, and
//! fields that the previous release lacks need a default. An agent responds to each line with a [`Report`].
//!
//! To replace an agent of any release, a leader needs only its [`Phase`], and its successor only the handover.
//!
//! **Invariant**: a [`Desired`] state replaces the previous one, except for the parts that it marks as [`Partial`].

use std::fmt;

use serde::{Deserialize, Serialize};

/// The maximum length of a request line.
pub const MAX_LINE_BYTES: usize = 32 << 20;
/// Text in the executable of the ingress and the tunnel, by which a manager recognises it.
pub const AGENTS_MARKER: &str = "\0flotilla program: agents\0";
/// The same for the keeper.
pub const KEEPER_MARKER: &str = "\0flotilla program: keeper\0";

/// The kinds of agents. A node has at most one active agent of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Serves the published ports of services.
    Ingress,
    /// Carries the encrypted overlay networks.
    Tunnel,
    /// Copies volumes to standby nodes and to the backup repository.
    Keeper,
    /// Passes connections from the scoped sockets of containers to the leader.
    Sockets,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Ingress, Self::Tunnel, Self::Keeper, Self::Sockets];

    /// Returns the subcommand that runs the agent. Its arguments are the cluster's ID and the agent's generation.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Tunnel => "tunnel",
            Self::Keeper => "keeper",
            Self::Sockets => "sockets",
        }
    }

    /// Returns the kind with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A request to an agent whose configuration has the type `C`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request<C> {
    /// Saves and applies a configuration.
    Configure(Desired<C>),
    /// Requests only the report.
    Report,
}

/// A configuration that may lack what a new leader has not observed yet, because an engine does not list its containers.
pub trait Partial {
    /// Returns true if nothing is missing.
    fn is_complete(&self) -> bool;

    /// Takes the missing parts from the agent's previous configuration.
    fn fill_from(&mut self, previous: &Self);
}

/// A configuration with its revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Desired<C> {
    /// An agent ignores revisions older than its current one, which fences off a deposed leader.
    pub revision: u64,
    /// Authenticates the processes on the host that hand sockets to each other.
    pub token: Secret,
    /// The configuration.
    pub configuration: C,
}

/// The state of an agent whose status has the type `S`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report<S> {
    /// The revision of its configuration, or 0 before the first one.
    pub revision: u64,
    /// Its phase.
    pub phase: Phase,
    /// Why it could not start, or save its configuration.
    pub error: Option<String>,
    /// The status, once it has started.
    pub status: Option<S>,
}

/// The life cycle of an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// It has no configuration, or has not taken over from its predecessor yet.
    Starting,
    /// It owns the sockets.
    Active,
    /// A successor owns the sockets, but connections remain.
    Draining,
    /// It does nothing, and can be removed.
    Retired,
}

/// Text that is never logged.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// A public key: X25519 for the tunnel, Ed25519 for the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PublicKey(#[serde(with = "hex")] pub [u8; 32]);

/// The public keys of an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    /// The key in use.
    pub current: PublicKey,
    /// Its replacement, during a rotation. Peers accept both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<PublicKey>,
}
