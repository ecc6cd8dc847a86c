//! Decisions for adding, updating and removing nodes.

pub mod admission;
pub mod bootstrap;
pub mod removal;
pub mod update;
