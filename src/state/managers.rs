//! Tracks which nodes run managers. Each manager commits its own location, so that all agree.
//!
//! **Invariant**: a manager runs on at most one node.

use std::sync::Arc;

use flotilla_model::{ManagerId, Node, NodeId};

use crate::Cluster;
use crate::refusal::{Change, Refusal};

impl Cluster {
    /// Returns the node that a manager runs on.
    pub fn node_of_manager(&self, manager: ManagerId) -> Option<&Arc<Node>> {
        self.nodes()
            .find(|node| node.managers.contains_key(&manager))
    }

    /// Records which node a manager runs on, if any.
    pub(super) fn locate_manager(
        &mut self,
        manager: ManagerId,
        node: Option<NodeId>,
        sockets: Option<String>,
    ) -> Result<Change, Refusal> {
        let here = node.map(|node| self.expect_node(node).cloned());
        let here = here.transpose()?;
        let before = self.node_of_manager(manager);
        if let Some(before) = before.filter(|before| Some(before.id) != node) {
            let mut before = Node::clone(before);
            before.managers.remove(&manager);
            self.put_node(before);
        }
        if let Some(mut here) = here {
            here.managers.insert(manager, sockets);
            self.put_node(here);
        }
        Ok(Change::Manager(manager))
    }
}
