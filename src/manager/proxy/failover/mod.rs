//! Forwards changes to the leader and retries them safely when the leader changes.

pub(crate) mod attempt;
pub(crate) mod leader;
pub(crate) mod leader_wait;
pub(crate) mod name_reuse;
pub(crate) mod operations;
pub(crate) mod peer_api;
pub(crate) mod precondition;
pub(crate) mod starts;
pub(crate) mod verdict;
