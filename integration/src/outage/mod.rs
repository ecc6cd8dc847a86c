//! A cluster with healthy work, and faults that must not restart any of it. Tests and benchmarks share it.
//!
//! * [`Workload`]: one or several managers on machines of their own, and four containers on each host
//! * [`Fault`]: what happens to the network or an engine for a while
//! * [`Snapshot`], [`Damage`]: what ran before, and what has changed since
//!
//! **Invariant**: damage is read from the engines' own sockets, which no network fault reaches, and never from a manager.

mod damage;
mod fault;
mod workload;

pub use damage::{Container, Damage, Snapshot};
pub use fault::Fault;
pub use workload::{CONTAINERS, Setup, Transport, Workload, lab_spec};
