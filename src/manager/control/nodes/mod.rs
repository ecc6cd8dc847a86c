//! Nodes: registration, engine connections and failure detection.

mod addresses;
mod claims;
mod cold_boot;
mod confirmed_loss;
mod endpoints;
pub(crate) mod engine_tls;
mod host_checks;
pub(crate) mod leftovers;
mod local_node;
pub(crate) mod lost_containers;
pub(crate) mod reachability;
pub(crate) mod registration;
mod removal;
mod watchers;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use flotilla_model::NodeId;

use crate::{Core, LocalIngress};

/// Adds, updates, monitors and removes nodes.
#[derive(Debug)]
pub struct Nodes {
    core: Arc<Core>,
    ingress: Arc<dyn LocalIngress>,
    /// The last observed state of containers on lost nodes.
    last_seen: lost_containers::LastSeen,
    /// The nodes that were unreachable after a cold boot.
    missing_after_cold_boot: OnceLock<BTreeSet<NodeId>>,
    /// Permits for asking the other managers about a node.
    peer_queries: tokio::sync::Semaphore,
    /// Held while nodes are added, changed or removed.
    membership_lock: tokio::sync::Mutex<()>,
    /// Held, by engine ID, while another cluster gets time to reject a claim.
    claims: flotilla_runtime::KeyedLock<String>,
}

impl Nodes {
    pub(crate) fn new(core: &Arc<Core>, ingress: &Arc<dyn LocalIngress>) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            ingress: Arc::clone(ingress),
            last_seen: lost_containers::LastSeen::default(),
            missing_after_cold_boot: OnceLock::default(),
            peer_queries: tokio::sync::Semaphore::new(reachability::MAX_CONCURRENT_QUERIES),
            membership_lock: tokio::sync::Mutex::default(),
            claims: Default::default(),
        })
    }
}
