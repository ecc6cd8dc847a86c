//! TODO

pub(crate) mod missing;
pub(crate) mod operations;
pub(crate) mod stray;
