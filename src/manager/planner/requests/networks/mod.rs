//! Decisions for network requests.

pub mod driver;
pub mod locations;
pub mod membership;
pub mod new_network;
pub mod prune_rules;
