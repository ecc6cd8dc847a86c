//! Watches the cluster on behalf of its operators: alerts and graphs.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `alerts/` | gathers facts, commits alerts, and delivers them to the webhook |
//! | `graphs/` | samples usage, stores it in files, and copies those between managers |
//!
//! **Invariant**: no client request and no reconciliation waits for anything here.

mod alerts;
mod graphs;

pub use alerts::{Alerter, DeliveryError, DeliveryFailure, HttpSender, Sender};
pub use graphs::{GRAPHS_PATH, Graphs};
