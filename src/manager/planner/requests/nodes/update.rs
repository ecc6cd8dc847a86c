//! An operator's changes to a node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flotilla_model::{Availability, Node};

use crate::requests::Error;

/// An operator's changes to a node. Fields that are `None` stay as they are.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeChange {
    /// The new address that clients see for the node's published ports.
    pub address: Option<String>,
    /// The new availability.
    pub availability: Option<Availability>,
    /// With the availability `drain`: volumes leave with their containers.
    pub with_volumes: bool,
    /// Labels to add or change.
    pub add_labels: BTreeMap<String, String>,
    /// Labels to remove. Each must exist.
    pub remove_labels: BTreeSet<String>,
    /// The length of a maintenance window, starting now, during which the node's containers are not rescheduled.
    pub maintenance: Option<Duration>,
}

impl NodeChange {
    /// Returns the labels that the node has afterwards. Fails if it lacks one that is to be removed.
    pub fn labels(&self, node: &Node) -> Result<BTreeMap<String, String>, Error> {
        let mut labels = node.labels.clone();
        for key in &self.remove_labels {
            if labels.remove(key).is_none() {
                let why = format!("node {} has no label {key}", node.name);
                return Err(Error::Conflict(why));
            }
        }
        // `docker node update` sends all labels back. Those that the node already has are not checked again.
        for (key, value) in &self.add_labels {
            if node.labels.get(key) != Some(value) {
                let checked = api_compat::extensions::labels::check_of_node(key, value);
                checked.map_err(|refusal| Error::Conflict(refusal.message))?;
            }
        }
        labels.extend(self.add_labels.clone());
        Ok(labels)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::testing::{World, node};

    #[test]
    fn labels_are_added_changed_and_removed() {
        let mut world = World::new(1);
        let mut check = |add: &str, remove: &str, expected: &str| {
            let add = add.split_whitespace().map(|pair| {
                let (key, value) = pair.split_once('=').expect("a pair");
                (key.to_owned(), value.to_owned())
            });
            let change = NodeChange {
                add_labels: add.collect(),
                remove_labels: remove.split_whitespace().map(str::to_owned).collect(),
                ..NodeChange::default()
            };
            let labels = change.labels(world.cluster.node(node(1)).expect("there"));
            let actual = match &labels {
                Ok(labels) => format!("{labels:?}"),
                Err(error) => error.to_string(),
            };
            assert_eq!(actual, expected);
            if let Ok(labels) = labels {
                world.apply(flotilla_state::Command::UpdateNode {
                    node: node(1),
                    name: None,
                    address: None,
                    availability: None,
                    labels: Some(labels),
                    with_volumes: false,
                });
            }
        };
        check("a=1 b=1", "", r#"{"a": "1", "b": "1"}"#);
        check("a=2", "b", r#"{"a": "2"}"#);
        check("c=1", "b", "node host1 has no label b");
    }
}
