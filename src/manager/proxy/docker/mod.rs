//! Handlers for the Docker Engine API, one module per resource type.

pub(crate) mod build;
pub(crate) mod containers;
pub(crate) mod events;
pub(crate) mod exec;
pub(crate) mod images;
pub(crate) mod list_refresh;
pub(crate) mod lookup_history;
pub(crate) mod networks;
pub(crate) mod projects;
pub(crate) mod prunes;
pub(crate) mod swarm;
pub(crate) mod system;
pub(crate) mod unsupported;
pub(crate) mod validation;
pub(crate) mod volumes;
