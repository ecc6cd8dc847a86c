//! The life cycle that the node agents share. An agent is a container in its host's network. Only the keeper
//! can reach the engine's socket.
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
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use flotilla_protocol::agent::{Kind, Partial};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use crate::daemon::run;

/// An agent. Its methods are called on the main thread; its traffic runs on others.
pub trait Agent: Sized {
    /// Its kind.
    const KIND: Kind;
    /// Others rely on the configuration that it has applied, so it must never restart with an earlier one.
    const IS_CONFIGURATION_BINDING: bool = false;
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
