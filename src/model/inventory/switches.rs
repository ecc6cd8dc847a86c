//! The switch containers that connect nodes to overlay networks.
//!
//! **Invariant**: switches are stored apart from other containers, so they appear in no list or count.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::extensions::labels;

use super::Container;
use super::container::label_hash;
use crate::{ContainerId, NetworkId, NodeId};

/// The switches of all nodes.
#[derive(Debug, Default)]
pub struct Switches {
    nodes: BTreeMap<ContainerId, NodeId>,
    by_node: BTreeMap<(NodeId, ContainerId), Arc<Container>>,
}

impl Container {
    /// Returns true if this is a switch that was created from the image with this name.
    pub fn is_switch_from(&self, image: &str) -> bool {
        let label = label_hash(labels::SWITCH_IMAGE, Some(image));
        self.labels.contains(&label)
    }
}

impl Switches {
    /// Records a switch's observed state.
    pub fn put(&mut self, switch: Arc<Container>) {
        self.remove(&switch.id);
        self.nodes.insert(switch.id, switch.host.id);
        self.by_node.insert((switch.host.id, switch.id), switch);
    }

    /// Removes a switch, and returns its last known state.
    pub fn remove(&mut self, id: &ContainerId) -> Option<Arc<Container>> {
        let node = self.nodes.remove(id)?;
        self.by_node.remove(&(node, *id))
    }

    /// Replaces all switches of a node.
    pub fn replace(&mut self, node: NodeId, switches: Vec<Arc<Container>>) {
        let before: Vec<_> = self.on(node).map(|switch| switch.id).collect();
        before.iter().for_each(|id| drop(self.remove(id)));
        switches.into_iter().for_each(|switch| self.put(switch));
    }

    /// Returns true if the container is a switch.
    pub fn contains(&self, id: &ContainerId) -> bool {
        self.nodes.contains_key(id)
    }

    /// Returns the switches of a node.
    pub fn on(&self, node: NodeId) -> impl Iterator<Item = &Arc<Container>> {
        let [first, last] = [0, u8::MAX].map(|byte| (node, ContainerId::from_bytes([byte; 32])));
        self.by_node.range(first..=last).map(|(_, switch)| switch)
    }

    /// Returns the switch of a network on a node.
    pub fn of(&self, node: NodeId, network: NetworkId) -> Option<&Arc<Container>> {
        self.on(node)
            .find(|switch| switch.switch_of == Some(network))
    }
}
