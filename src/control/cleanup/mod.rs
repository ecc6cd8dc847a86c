//! TODO

pub(crate) mod replaced;
pub(crate) mod superseded;
