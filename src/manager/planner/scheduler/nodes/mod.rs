//! The scheduler's model of nodes: their attributes, capacity and usage.

pub(crate) mod cache;
pub(crate) mod candidate;
mod demand;
pub(crate) mod ledger;
pub(crate) mod ranking;
pub(crate) mod resources;
pub(crate) mod usage;
