//! Image references, lists, inspect responses and pull progress.

pub mod distribution;
pub mod inspect;
pub mod list;
pub mod platform;
pub mod progress;
pub mod reference;
