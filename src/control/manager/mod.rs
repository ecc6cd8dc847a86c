//! TODO

pub(crate) mod jobs;
pub(crate) mod reconciler;
