//! What is known about a node's host and containers while its engine does not respond.

use std::collections::BTreeSet;

use crate::RequestId;

/// Whether the host of an unresponsive engine is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostStatus {
    /// The checks have no result yet.
    Unknown,
    /// The host accepts or refuses connections, or the switch of another node receives its packets.
    Running,
    /// The host does not respond at all.
    Silent,
}

/// The results of probing a node whose engine is unresponsive. Meaningless while the engine responds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evidence {
    /// Whether the host is running.
    pub host: HostStatus,
    /// The containers that accept connections on a published port. `None` until all have been checked.
    pub serving: Option<BTreeSet<RequestId>>,
}

impl Evidence {
    /// The state before the first check.
    pub const UNKNOWN: Self = Self {
        host: HostStatus::Unknown,
        serving: None,
    };

    /// The state of a completely unresponsive host.
    pub const SILENT: Self = Self {
        host: HostStatus::Silent,
        serving: Some(BTreeSet::new()),
    };

    /// Records that the host is running. If it was silent, its containers have to be checked again.
    pub fn note_running(&mut self) {
        if self.host == HostStatus::Silent {
            self.serving = None;
        }
        self.host = HostStatus::Running;
    }

    /// Returns the number of containers that are known to serve.
    pub fn serving_count(&self) -> usize {
        self.serving.as_ref().map_or(0, BTreeSet::len)
    }
}
