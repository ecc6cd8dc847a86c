//! Decisions for image removals and prunes.

pub mod prune_rules;
pub mod removal_plan;
