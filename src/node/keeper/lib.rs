//! The keeper: the agent that copies a node's volumes to standby nodes and to a restic repository. See
//! `docs/development/architecture/volumes.md`.
//!
//! ```text
//! volume ── capture ──▶ stage ──┬── changed blocks ──▶ journal ──▶ standby copy ── install ──▶ volume
//!                               └── restic ──▶ repository ── restore ──────────────┘
//! ```
//!
//! It carries out the decisions of [`flotilla_keeper_decisions`].
//!
//! | module | subject |
//! | --- | --- |
//! | `tree` | Directory trees: manifests, scans and differences |
//! | `host` | The node's engine, cgroups, clock and files |
//! | `stage`, `capture` | A consistent local copy |
//! | `recovery` | Containers that an earlier keeper has left frozen |
//! | `link`, `server` | Connections between keepers |
//! | `replica` | Standby copies and fencing |
//! | `backup` | The restic repository |
//! | `jobs`, `install`, `inspection` | Work that the leader requests |
//! | `agent`, `context`, `error` | Startup, the state that the threads share, and their errors |
//!
//! **Invariant**: the keeper may be killed at any moment. That never damages a volume or its last good copy.

mod agent;
mod backup;
mod capture;
mod context;
mod error;
mod host;
mod inspection;
mod install;
mod jobs;
mod link;
mod recovery;
mod replica;
mod server;
mod stage;
mod tree;

pub use agent::Keeper;
pub use backup::{WORKER_COMMAND, run_worker};
pub use host::watchdog::{WATCHDOG_COMMAND, run_watchdog};
