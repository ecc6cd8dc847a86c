//! Combines the network or volume lists of several nodes.
//!
//! **Invariant**: ready nodes come first, so they take precedence if nodes disagree.

use std::sync::Arc;

use api_compat::json::view::View as Json;
use flotilla_model::NodeId;
use flotilla_model::inventory::Node;
use serde_json::value::RawValue;

use crate::view::View;

/// The elements of one node's list.
pub type List = Arc<Vec<Box<RawValue>>>;

/// The lists of several nodes.
#[derive(Debug, Clone)]
pub struct NodeLists {
    /// The nodes, ready ones first.
    pub nodes: Vec<Arc<Node>>,
    lists: Vec<List>,
}

impl NodeLists {
    /// Gathers the lists that the nodes last sent.
    pub fn cached(view: &View<'_>, list: impl Fn(&Node) -> &List) -> Self {
        let nodes = view.nodes_by_health();
        let lists = nodes.iter().map(|node| Arc::clone(list(node))).collect();
        Self { nodes, lists }
    }

    /// Gathers some elements of each node's list.
    pub fn selected(view: &View<'_>, select: impl Fn(&Node) -> Vec<Box<RawValue>>) -> Self {
        let nodes = view.nodes_by_health();
        let lists = nodes.iter().map(|node| Arc::new(select(node))).collect();
        Self { nodes, lists }
    }

    /// Replaces the list of a node.
    pub fn put(&mut self, node: NodeId, list: List) {
        let at = self.nodes.iter().position(|known| known.info.id == node);
        if let Some(old) = at.and_then(|at| self.lists.get_mut(at)) {
            *old = list;
        }
    }

    /// Returns all elements, each with the index of its node in [`Self::nodes`].
    pub fn views(&self) -> impl Iterator<Item = (usize, Json<'_>)> {
        let lists = self.lists.iter().enumerate();
        lists
            .flat_map(|(node, list)| list.iter().map(move |item| (node, item)))
            .filter_map(|(node, item)| Some((node, Json::parse(item.get().as_bytes()).ok()?)))
    }

    /// Returns the nodes whose lists are not empty.
    pub fn nodes_with_items(&self) -> Vec<NodeId> {
        let lists = self.nodes.iter().zip(&self.lists);
        let filled = lists.filter(|(_, list)| !list.is_empty());
        filled.map(|(node, _)| node.info.id).collect()
    }

    /// Returns the nodes' IDs, in order.
    pub fn node_ids(&self) -> Vec<NodeId> {
        self.nodes.iter().map(|node| node.info.id).collect()
    }

    /// Returns the nodes' names, in order.
    pub fn names(&self) -> Vec<&str> {
        let nodes = self.nodes.iter();
        nodes.map(|node| node.info.name.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::view::testing::{World, node};

    #[test]
    fn ready_nodes_come_first_and_a_fresh_list_replaces_its_own() {
        let mut world = World::new(3);
        world.loses(1);
        for number in 1..=3 {
            world.lists_volumes(number, &json!([{ "Name": format!("v{number}") }]));
        }
        let mut gathered = world.view(|view| NodeLists::cached(view, |node| &node.volumes.items));
        let describe = |gathered: &NodeLists| {
            let names = gathered.names();
            let all = gathered.views();
            let all = all.map(|(node, item)| format!("{}/{}", names[node], item.text_of("Name")));
            all.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(describe(&gathered), "host2/v2 host3/v3 host1/v1");
        gathered.put(node(3), Arc::default());
        gathered.put(node(7), Arc::default());
        assert_eq!(describe(&gathered), "host2/v2 host1/v1");
    }
}
