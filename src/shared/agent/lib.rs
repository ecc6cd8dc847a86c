//! The life cycle that the node agents share. An agent is a container that the leader configures through its standard
//! streams. The switch is in its overlay network, and the others are in their host's. Only the keeper can reach the engine's
//! socket.
//!
//! | module | purpose |
//! | --- | --- |
//! | `daemon` | the event loop |
//! | `streams` | requests and reports on the standard streams |
//! | [`handover`] | passing sockets between processes of one host |
//! | [`identity`] | TLS with an agent's key |
//! | [`storage`] | files that survive a power cut |
//!
//! **Invariant**: an agent retires only after its successor has started.

mod daemon;
pub mod handover;
pub mod identity;
pub mod storage;
mod streams;

use std::io::{self, Write as _};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use flotilla_protocol::agent::{Desired, Kind, MAX_LINE_BYTES, Partial, Report, Request};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use crate::daemon::{run, run_configured};

/// An agent. Its methods are called on the main thread. Its traffic runs on others, unless it has [sources](Self::sources).
pub trait Agent: Sized {
    /// The kind of the agents that it takes over from. `None` if it is stopped before its replacement starts.
    const KIND: Option<Kind>;
    /// How its configuration is stored.
    const DURABILITY: Durability = Durability::Synced;
    /// The maximum length of a request.
    const MAX_REQUEST_BYTES: usize = MAX_LINE_BYTES;
    /// The configuration that managers send.
    type Configuration: Partial + Serialize + DeserializeOwned;
    /// The status that it reports.
    type Status: Serialize;

    /// Starts serving. A predecessor shares the inherited sockets until this returns. A failure is retried.
    fn start(
        configuration: &Self::Configuration,
        inherited: Inheritance,
        notifier: Notifier,
    ) -> io::Result<Self>;

    /// Prepares the configuration that an earlier process has stored.
    fn restore(_stored: &mut Self::Configuration) {}

    /// Applies a configuration. Also called while the agent drains.
    fn configure(&mut self, configuration: &Self::Configuration);

    /// Returns the status.
    fn status(&self) -> Self::Status;

    /// Returns copies of what a successor needs. The agent keeps serving.
    fn inheritance(&self) -> io::Result<Inheritance>;

    /// Stops using the sockets, because a successor has started.
    fn retire(&mut self);

    /// Called before the process exits on SIGTERM.
    fn terminate(&mut self) {}

    /// Returns true if a retired agent has no connections left.
    fn is_drained(&self) -> bool {
        true
    }

    /// Takes over a listening socket from a manager on this host. Returns false if the agent does not serve that port.
    fn adopt(&mut self, _socket: OwnedFd) -> bool {
        false
    }

    /// Returns the sockets that the agent serves on the main thread.
    fn sources(&self) -> Vec<BorrowedFd<'_>> {
        Vec::new()
    }

    /// Returns the time until [`Self::serve`] is due although no source is readable.
    fn timeout(&self) -> Option<Duration> {
        None
    }

    /// Serves the readable sources, and the timers that have expired. `readable` has an entry for each source.
    fn serve(&mut self, _readable: &[bool]) {}

    /// Parses a line from a manager. `current` is the configuration in use.
    fn decode(line: &[u8], _current: Option<&Self::Configuration>) -> Input<Self::Configuration> {
        match serde_json::from_slice(line) {
            Ok(Request::Configure(desired)) => Input::Configure(desired),
            // An invalid line is the remainder of a broken connection. The report shows that it had no effect.
            Ok(Request::Report) | Err(_) => Input::Report,
        }
    }

    /// Returns the lines of a report.
    fn encode(report: Report<Self::Status>) -> String {
        line(&report)
    }
}

/// How an agent's configuration is stored for its next start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// It survives a restart, but maybe not a power cut. The main thread never waits for the disk.
    Cached,
    /// It is on the disk before it is acknowledged.
    Synced,
    /// It is on the disk before it is applied. Others rely on it, so the agent must never restart with an earlier one.
    Binding,
}

/// A line from a manager.
#[derive(Debug)]
pub enum Input<C> {
    /// A configuration to apply, unless its revision is outdated.
    Configure(Desired<C>),
    /// A request for a report.
    Report,
    /// A request that the agent rejects with these lines.
    Rejected(String),
}

/// Returns a value as a line of JSON.
pub fn line(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default() + "\n"
}

/// What an agent passes to its successor. Empty if there is no predecessor.
#[derive(Default)]
pub struct Inheritance {
    /// Private keys and other state, at most 128 KiB as JSON. Other versions must be able to read it.
    pub state: serde_json::Value,
    /// Open sockets and devices.
    pub sockets: Vec<OwnedFd>,
}

/// Triggers reports that no manager has requested.
#[derive(Debug)]
pub struct Notifier(UnixStream);

impl Notifier {
    /// Triggers a report. Never blocks.
    pub fn notify(&self) {
        // A full pipe means that a report is already due.
        let _ = (&self.0).write(&[0]);
    }
}
