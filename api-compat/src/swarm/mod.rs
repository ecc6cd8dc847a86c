//! Swarm mode objects in the Engine API's format: services, tasks, nodes, secrets, configs and the swarm.
//!
//! A spec is stored as the JSON text that the client sent and read through the types here. Clients get it back in an
//! engine's form, see [`normalize`].
//!
//! Source: Engine 28.5.2 (API 1.51), observed; swarmkit `manager/controlapi`, moby `daemon/cluster`.
//!
//! **Invariant**: all functions are pure. No client input causes a panic or unbounded memory use.

pub mod container_body;
pub mod container_spec;
pub mod depends_on;
mod fields;
pub mod file_spec;
pub mod filter;
pub mod ingress_spec;
pub mod names;
pub mod normalize;
pub mod pre_deploy;
pub mod requests;
pub mod responses;
pub mod schedule;
mod schema;
pub mod service_spec;
pub mod stored_spec;
pub mod task_archive;
pub mod task_files;
pub mod task_logs;
pub mod task_payloads;
pub mod task_spec;
pub mod task_state;
pub mod template;
