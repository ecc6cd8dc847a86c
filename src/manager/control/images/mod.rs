//! Images: cluster-wide tags, and distribution to the nodes that need them.

mod deferred_removal;
mod import;
mod import_archive;
pub(crate) mod moved_tags;
mod replication;
pub(crate) mod tags;
pub(crate) mod transfer;

use std::sync::Arc;

use crate::Core;

/// Tracks tags and distributes images.
#[derive(Debug)]
pub struct Images {
    core: Arc<Core>,
    transfers: transfer::Transfers,
    tag_locks: moved_tags::Locks,
}

impl Images {
    pub(crate) fn new(core: &Arc<Core>) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            transfers: transfer::Transfers::default(),
            tag_locks: moved_tags::Locks::default(),
        })
    }
}
