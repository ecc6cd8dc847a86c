//! Derives the history: placements, moves, updates and node losses, with their reasons.
//!
//! Most entries follow from the difference between two states ([`changes`]). The control layer adds the rest.

mod changes;
pub mod failed_tasks;
mod services;
#[cfg(test)]
mod tests;

pub use changes::changes;
pub use flotilla_model::history::{Entry, History, Kind, Subject};
