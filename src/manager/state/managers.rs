//! Tracks which nodes run managers. Each manager commits its own location, so that all agree.
//!
//! **Invariant**: a manager runs on at most one node.

use std::sync::Arc;

use flotilla_model::{ManagerId, Node, NodeId};

use crate::refusal::{Change, Refusal};
use crate::{Cluster, nodes};

impl Cluster {
    /// Returns the node that a manager runs on.
    pub fn node_of_manager(&self, manager: ManagerId) -> Option<&Arc<Node>> {
        self.nodes()
            .find(|node| node.managers.contains_key(&manager))
    }
}

/// Records which node a manager runs on, if any.
pub(super) fn locate_manager(
    cluster: &mut Cluster,
    manager: ManagerId,
    node: Option<NodeId>,
    sockets: Option<String>,
) -> Result<Change, Refusal> {
    let here = node.map(|node| nodes::expect_node(cluster, node).cloned());
    let here = here.transpose()?;
    let before = cluster.node_of_manager(manager);
    if let Some(before) = before.filter(|before| Some(before.id) != node) {
        let mut before = Node::clone(before);
        before.managers.remove(&manager);
        cluster.put_node(before);
    }
    if let Some(mut here) = here {
        here.managers.insert(manager, sockets);
        cluster.put_node(here);
    }
    Ok(Change::Manager(manager))
}
