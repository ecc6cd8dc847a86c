//! Containers: creation, lifecycle changes, names and stored create specs.

pub(crate) mod bind_paths;
mod binds;
mod copied_files;
pub(crate) mod create;
mod create_attempts;
pub(crate) mod create_spec;
pub(crate) mod engine_create;
mod gpus;
mod lifecycle;
pub(crate) mod links;
pub(crate) mod name_conflicts;
pub(crate) mod name_generator;
pub(crate) mod ports;
mod queries;
mod queue;
mod restarts;
mod resumed_create;
mod reverts;
mod routed;
mod service_binds;
mod sockets;
pub(crate) mod spec_refresh;
pub(crate) mod spec_store;
pub(crate) mod term_state;
mod unhealthy;

use std::sync::Arc;

use flotilla_model::NodeId;
use flotilla_runtime::KeyedLock;

use crate::{Cleanup, Core, Files, History, Images, LocalIngress, Networks, Nodes, Volumes};

/// Creates containers and records changes to them.
#[derive(Debug)]
pub struct Containers {
    core: Arc<Core>,
    nodes: Arc<Nodes>,
    images: Arc<Images>,
    history: Arc<History>,
    cleanup: Arc<Cleanup>,
    networks: Arc<Networks>,
    volumes: Arc<Volumes>,
    pub(crate) files: Arc<Files>,
    /// Serialises creates by project name, then by missing path.
    bind_locks: KeyedLock<String>,
    /// Serialises the creates and starts of containers with GPUs, by node.
    gpu_locks: KeyedLock<NodeId>,
    ingress: Arc<dyn LocalIngress>,
}

impl Containers {
    #[expect(clippy::too_many_arguments, reason = "one handle per dependency")]
    pub(crate) fn new(
        core: &Arc<Core>,
        nodes: &Arc<Nodes>,
        images: &Arc<Images>,
        history: &Arc<History>,
        cleanup: &Arc<Cleanup>,
        networks: &Arc<Networks>,
        volumes: &Arc<Volumes>,
        files: &Arc<Files>,
        ingress: &Arc<dyn LocalIngress>,
    ) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            nodes: Arc::clone(nodes),
            images: Arc::clone(images),
            history: Arc::clone(history),
            cleanup: Arc::clone(cleanup),
            networks: Arc::clone(networks),
            volumes: Arc::clone(volumes),
            files: Arc::clone(files),
            bind_locks: KeyedLock::default(),
            gpu_locks: KeyedLock::default(),
            ingress: Arc::clone(ingress),
        })
    }
}
