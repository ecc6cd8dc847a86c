//! Containers: creation, lifecycle changes, names and stored create specs.

pub(crate) mod bind_paths;
pub(crate) mod create;
pub(crate) mod create_spec;
pub(crate) mod engine_create;
mod lifecycle;
pub(crate) mod name_conflicts;
pub(crate) mod name_generator;
pub(crate) mod ports;
mod restarts;
mod resumed_create;
mod reverts;
pub(crate) mod spec_refresh;
mod spec_store;

use std::sync::{Arc, OnceLock};

use crate::{Cleanup, Core, Images, Networks, Nodes, Volumes};

/// Creates containers and records changes to them.
#[derive(Debug)]
pub struct Containers {
    core: Arc<Core>,
    nodes: Arc<Nodes>,
    images: Arc<Images>,
    cleanup: Arc<Cleanup>,
    networks: Arc<Networks>,
    volumes: Arc<Volumes>,
    /// Closes ingress listeners on this machine.
    port_releaser: OnceLock<ports::PortReleaser>,
}

impl Containers {
    pub(crate) fn new(
        core: &Arc<Core>,
        nodes: &Arc<Nodes>,
        images: &Arc<Images>,
        cleanup: &Arc<Cleanup>,
        networks: &Arc<Networks>,
        volumes: &Arc<Volumes>,
    ) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            nodes: Arc::clone(nodes),
            images: Arc::clone(images),
            cleanup: Arc::clone(cleanup),
            networks: Arc::clone(networks),
            volumes: Arc::clone(volumes),
            port_releaser: OnceLock::default(),
        })
    }
}
