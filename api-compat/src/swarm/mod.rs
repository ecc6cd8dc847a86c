//! Swarm mode's objects as one engine answers or accepts them: services, tasks, nodes, secrets, configs and the swarm.
//!
//! A spec is kept as the JSON text that the client sent, and read through the types here. So no field is lost, also none that
//! only a newer client knows.
//!
//! Source: Engine 28.5.2 (API 1.51), observed; swarmkit `manager/controlapi`, moby `daemon/cluster`.
//!
//! **Invariant**: every function is one of its arguments alone. No client's text makes one panic, or grow without bound.

pub mod container_body;
pub mod container_spec;
pub mod depends_on;
pub mod entry_spec;
mod fields;
pub mod file_spec;
pub mod filter;
pub mod kept;
pub mod names;
pub mod requests;
pub mod schedule;
pub mod service_spec;
pub mod show;
pub mod task_archive;
pub mod task_files;
pub mod task_payloads;
pub mod task_spec;
pub mod task_state;
pub mod template;
