//! Copies the labels of the swarm's nodes to the cluster's nodes with the same host names.

use std::collections::BTreeMap;
use std::io::Write;

use flotilla_model::admin_api::{NODES, Node, UpdateNode};
use serde_json::Value;

use super::Import;
use super::translate::text;
use crate::command::Error;
use crate::health::name_of;
use crate::node::update;

impl Import<'_> {
    pub(super) async fn copy_labels(&mut self, out: &mut dyn Write) -> Result<(), Error> {
        let own: Vec<Node> = self.client.get(NODES).await?;
        for old in &self.swarm.nodes {
            let hostname = text(&old["Description"]["Hostname"]);
            let has_name = |it: &&Node| {
                it.description
                    .as_ref()
                    .is_some_and(|it| it.hostname == hostname)
            };
            let [node] = Vec::from_iter(own.iter().filter(has_name))[..] else {
                self.notes.push(format!("No single node has the host name {hostname}, so that host's labels are not copied"));
                continue;
            };
            let name = name_of(node);
            let (add_labels, conflicts) = new_labels(&old["Spec"]["Labels"], &node.spec.labels);
            self.notes.extend(
                conflicts
                    .iter()
                    .map(|key| format!("Node {name} keeps its own value of the label {key}")),
            );
            if old["Spec"]["Availability"]
                .as_str()
                .is_some_and(|it| it != "active")
            {
                self.notes.push(format!(
                    "Node {name} takes no tasks in the swarm, and its availability is not copied"
                ));
            }
            if add_labels.is_empty() {
                continue;
            }
            let keys = Vec::from_iter(add_labels.keys().cloned()).join(", ");
            let request = UpdateNode {
                add_labels,
                ..UpdateNode::default()
            };
            let outcome = match self.is_check {
                true => Ok(()),
                false => update(self.client, name, &request).await,
            };
            self.failures += usize::from(outcome.is_err());
            let outcome = outcome.map_or_else(
                |why| format!("NOT imported: {why}"),
                |()| self.done("copied"),
            );
            writeln!(out, "labels of node {name} ({keys}): {outcome}")?;
        }
        Ok(())
    }
}

/// Returns the labels that a node lacks, and the keys for which it has other values.
fn new_labels(
    old: &Value,
    own: &BTreeMap<String, String>,
) -> (BTreeMap<String, String>, Vec<String>) {
    let mut new = BTreeMap::new();
    let mut conflicts = Vec::new();
    for (key, value) in old.as_object().into_iter().flatten() {
        match own.get(key) {
            None => drop(new.insert(key.clone(), text(value).to_owned())),
            Some(own) if own != text(value) => conflicts.push(key.clone()),
            Some(_) => {}
        }
    }
    (new, conflicts)
}
