//! TODO

pub(crate) mod addresses;
pub(crate) mod admission;
pub(crate) mod bootstrap;
pub(crate) mod cold_boot;
pub(crate) mod confirmed_loss;
pub(crate) mod endpoints;
pub(crate) mod engine_tls;
pub(crate) mod host_checks;
pub(crate) mod local_node;
pub(crate) mod lost_containers;
pub(crate) mod reachability;
pub(crate) mod registration;
pub(crate) mod update;
pub(crate) mod watchers;
