//! Cleanup of containers that were removed, replaced or superseded.
//!
//! This is separate from `containers` because networks and volumes, on which containers depend, need it too.

pub(crate) mod presence;
mod removal;
pub(crate) mod replaced;
mod superseded;

use std::sync::Arc;

use crate::Core;

/// Retires containers that were removed, replaced or superseded.
#[derive(Debug)]
pub struct Cleanup {
    core: Arc<Core>,
}

impl Cleanup {
    pub(crate) fn new(core: &Arc<Core>) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
        })
    }
}
