//! Decisions for adding and updating nodes.

pub mod admission;
pub mod bootstrap;
pub mod update;
