//! A cluster with healthy work, and faults that must not restart any of it. Tests and benchmarks share it.
//!
//! * [`Cluster`]: one or several managers on machines of their own, and four containers on each host
//! * [`Fault`]: what happens to the network or an engine for a while
//! * [`Snapshot`], [`Damage`]: what ran before, and what has changed since
//!
//! **Invariant**: damage is read from the engines' own sockets, which no network fault reaches, and never from a manager.

mod cluster;
mod damage;
mod fault;

pub use cluster::{CONTAINERS, Cluster, Setup, Transport, lab_spec};
pub use damage::{Container, Damage, Snapshot};
pub use fault::Fault;
