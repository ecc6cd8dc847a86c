//! Volumes: creation, removal and garbage collection.

pub(crate) mod deferred_removal;
pub(crate) mod missing;
pub(crate) mod operations;
pub(crate) mod stray;

use std::sync::Arc;

use crate::{Cleanup, Core};

/// Creates and removes volumes.
#[derive(Debug)]
pub struct Volumes {
    core: Arc<Core>,
    cleanup: Arc<Cleanup>,
    locks: operations::Turns,
}

impl Volumes {
    pub(crate) fn new(core: &Arc<Core>, cleanup: &Arc<Cleanup>) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            cleanup: Arc::clone(cleanup),
            locks: operations::Turns::default(),
        })
    }
}
