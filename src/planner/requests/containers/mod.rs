//! Decisions for container requests.

pub mod capacity;
pub mod prune_rules;
