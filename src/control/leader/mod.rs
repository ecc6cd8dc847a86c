//! TODO

pub(crate) mod attempts;
pub(crate) mod certificates;
pub(crate) mod expected_state;
pub(crate) mod history;
pub(crate) mod in_progress;
pub(crate) mod join_tokens;
pub(crate) mod leadership;
pub(crate) mod log;
pub(crate) mod peers;
pub(crate) mod queries;
pub(crate) mod term;
pub(crate) mod work_queue;
