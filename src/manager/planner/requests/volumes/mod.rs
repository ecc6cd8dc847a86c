//! Decisions for volume requests.

pub mod ignored_options;
pub mod lookup;
pub mod new_volume;
pub mod prune_rules;
