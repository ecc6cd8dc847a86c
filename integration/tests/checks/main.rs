//! Tests that need no real engine. Some measure a manager's resources, so they should run one at a time.

mod corpus;
mod features;
mod hostile;
mod layout;
mod links;
#[path = "../../fuzz/targets"]
mod targets {
    pub(crate) mod access;
    pub(crate) mod bodies;
    pub(crate) mod commands;
    pub(crate) mod filters;
    pub(crate) mod frames;
    pub(crate) mod front;
    pub(crate) mod names;
    pub(crate) mod relay;
    pub(crate) mod routes;
    pub(crate) mod streams;
    pub(crate) mod tunnel;
}
