//! The nodes and objects whose observations have changed. The scheduler looks only at these nodes instead of all, and
//! reconciliation only at these objects.
//!
//! **Invariant**: a change is noted after it was made, or while readers are still locked out. So whoever takes the note
//! finds the change. There is at most one note per object.

use std::collections::BTreeSet;

use flotilla_model::{Key, NodeId};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Notes of changes, taken by the one task that acts on them.
#[derive(Debug, Default)]
pub struct Changes {
    nodes: Mutex<BTreeSet<NodeId>>,
    keys: Mutex<BTreeSet<Key>>,
    wake: Notify,
}

impl Changes {
    /// Notes that a node has changed in a way that placement depends on: its health, its facts, whether its usage is
    /// known, or its unmanaged containers.
    pub(super) fn note(&self, node: NodeId) {
        self.nodes.lock().insert(node);
    }

    /// Notes that these objects have changed.
    pub(super) fn note_keys(&self, keys: impl IntoIterator<Item = Key>) {
        let mut all = self.keys.lock();
        let before = all.len();
        all.extend(keys);
        if all.len() > before {
            self.wake.notify_one();
        }
    }

    /// Takes the nodes that have changed since the last call.
    pub fn take(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut *self.nodes.lock())
    }

    /// Takes the objects that have changed since the last call.
    pub fn take_keys(&self) -> BTreeSet<Key> {
        std::mem::take(&mut *self.keys.lock())
    }

    /// Resolves once an object may have changed.
    pub async fn wait(&self) {
        self.wake.notified().await;
    }
}
