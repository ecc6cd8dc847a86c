//! TODO

pub(crate) mod moved_tags;
pub(crate) mod replication;
pub(crate) mod tags;
pub(crate) mod transfer;
