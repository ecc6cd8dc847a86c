//! TODO

pub(crate) mod bind_paths;
pub(crate) mod capacity;
pub(crate) mod create;
pub(crate) mod create_spec;
pub(crate) mod engine_create;
pub(crate) mod lifecycle;
pub(crate) mod name_conflicts;
pub(crate) mod name_generator;
pub(crate) mod ports;
pub(crate) mod restarts;
pub(crate) mod resumed_create;
pub(crate) mod spec_refresh;
pub(crate) mod spec_store;
