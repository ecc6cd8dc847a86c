//! Decisions for container requests.

pub mod capacity;
pub mod create;
pub mod lookup;
pub mod old_volumes;
pub mod prune_rules;
pub mod retry;
