//! Volumes: creation, removal and garbage collection.

mod deferred_removal;
pub(crate) mod holders;
mod missing;
pub(crate) mod operations;
mod protected;
mod retained;
mod stray;

use std::sync::Arc;

use flotilla_model::NodeId;
use flotilla_runtime::KeyedLock;

use crate::{Cleanup, Core};

/// Creates and removes volumes.
#[derive(Debug)]
pub struct Volumes {
    core: Arc<Core>,
    cleanup: Arc<Cleanup>,
    locks: operations::Locks,
    /// Held while a retained volume of the node is renamed.
    renamings: KeyedLock<NodeId>,
}

impl Volumes {
    pub(crate) fn new(core: &Arc<Core>, cleanup: &Arc<Cleanup>) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            cleanup: Arc::clone(cleanup),
            locks: operations::Locks::default(),
            renamings: KeyedLock::default(),
        })
    }
}
