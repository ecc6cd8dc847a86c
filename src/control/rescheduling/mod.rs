//! TODO

pub(crate) mod evacuation;
pub(crate) mod rebalance;
pub(crate) mod recreation;
pub(crate) mod volume_moves;
pub(crate) mod wait_reasons;
