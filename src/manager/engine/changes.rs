//! Dirty sets of nodes and objects whose observed state has changed, so that the scheduler and the reconciler need not
//! scan everything.
//!
//! **Invariant**: an object is marked after it has changed, or while the write lock is still held, so the consumer of a
//! mark always sees the change. Repeated marks are coalesced.

use std::collections::BTreeSet;

use flotilla_model::{Key, NodeId};
use flotilla_runtime::wait::KeyedSignal;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The dirty sets. Each has a single consumer.
#[derive(Debug, Default)]
pub struct Changes {
    nodes: Mutex<BTreeSet<NodeId>>,
    keys: Mutex<BTreeSet<Key>>,
    wake: Notify,
    /// Notified of each marked object, and of unmanaged containers, which are not marked.
    pub(super) signal: KeyedSignal<Key>,
}

impl Changes {
    /// Marks a node as changed in a way that affects placement: its health, its facts, whether its usage is known, or
    /// its unmanaged containers.
    pub(super) fn note(&self, node: NodeId) {
        self.nodes.lock().insert(node);
    }

    /// Marks objects as changed.
    pub(super) fn mark_keys(&self, keys: impl IntoIterator<Item = Key>) {
        let mut all = self.keys.lock();
        let before = all.len();
        all.extend(keys.into_iter().inspect(|key| self.signal.notify(key)));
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

    /// Signals the next change of any of these containers or nodes. A node includes its switches and superseded
    /// containers.
    pub fn next_of(&self, keys: Vec<Key>) -> impl Future<Output = ()> {
        self.signal.next(keys)
    }

    /// Resolves once an object may have changed.
    pub async fn wait(&self) {
        self.wake.notified().await;
    }
}
