//! The nodes on which the helper container of a volume move was seen.
//!
//! The inventory does not list helpers. But an engine may carry out a create long after the manager has given up on it, and
//! that helper would keep its volumes in use for ever.

use std::collections::BTreeSet;

use api_compat::extensions::labels;
use flotilla_model::inventory::Container;
use flotilla_model::{NodeId, RequestId};
use parking_lot::Mutex;

/// The nodes that may have the helper of a volume move.
#[derive(Debug, Default)]
pub struct MoveHelpers(Mutex<BTreeSet<NodeId>>);

impl MoveHelpers {
    /// Returns the nodes, and forgets them.
    pub fn take(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.0.lock())
    }

    /// Records a node.
    pub fn insert(&self, node: NodeId) {
        self.0.lock().insert(node);
    }

    /// Records the node of a helper with this label. The helpers of tasks and uploads have other labels than a move's ID.
    pub(crate) fn note_label(&self, node: NodeId, label: Option<&str>) {
        if label.is_some_and(|label| label.parse::<RequestId>().is_ok()) {
            self.insert(node);
        }
    }

    /// Records the node of a listed container, if it is the helper of a move.
    pub(crate) fn note_listed(&self, container: &Container) {
        if container.is_helper() {
            let label = container.label(labels::HELPER);
            self.note_label(container.host.id, label.as_deref());
        }
    }
}
