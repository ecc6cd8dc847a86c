//! Finds changes of which no event has told. An engine drops events if a listener is slow, and its stream goes on.
//!
//! **Invariant**: what differs is read again before it is shown, because an event may have overtaken the list.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_model::inventory::Container;
use flotilla_model::{ContainerId, NodeId};
use serde_json::value::RawValue;

use super::{IMAGES, Landed, Object, Watcher};
use crate::call::EngineCall;
use crate::host::ListKind;
use crate::reads::in_time;

/// The pause between two looks at an engine's lists.
const PAUSE: Duration = Duration::from_secs(120);
/// Number of nodes beyond which the pause grows, so that looking costs no more.
const NODES_IN_A_PAUSE: u32 = 200;
/// Stands for the event that did not come.
const MISSED: &str = "missed";

/// The pause between two looks in a cluster of this size.
pub(super) fn pause(nodes: usize) -> Duration {
    let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
    PAUSE.max(PAUSE * nodes / NODES_IN_A_PAUSE)
}

/// The pause before the first look. It differs from node to node, since a manager that starts follows all of them at once.
pub(super) fn first_pause(node: NodeId, nodes: usize) -> Duration {
    let part = u32::from(node.as_bytes()[0]);
    PAUSE / 2 + (pause(nodes) - PAUSE / 2) * part / 256
}

impl Watcher {
    /// The number of nodes in the cluster.
    pub(super) fn nodes(&self) -> usize {
        self.inventory.read().nodes().count()
    }

    /// Reads all lists. Containers are compared first, because most of them have not changed.
    pub(super) fn look_for_missed(&mut self) {
        let host = Arc::clone(&self.host);
        let host_tells = host.facts().tells_of_each_image();
        self.flights.push(Box::pin(async move {
            let all = EngineCall::get("/containers/json?all=1");
            let listed = in_time(&host, host.client.ask(all)).await;
            Landed::All(listed.map(|listed| listed.body))
        }));
        // Some engines need long to list images.
        if !host_tells {
            self.images_due.lose_track();
            self.changed(IMAGES, MISSED);
        }
        for kind in [ListKind::Networks, ListKind::Volumes] {
            self.changed(Object::List(kind), MISSED);
        }
    }

    /// Reads the containers again that an engine lists in another way than they are known.
    pub(super) fn compare(&mut self, listed: &[u8]) {
        let items: Vec<&RawValue> = match serde_json::from_slice(listed) {
            Ok(items) => items,
            Err(error) => {
                let error = self.host.client.invalid_response(error);
                tracing::warn!(%error, "the containers of this engine cannot be read");
                return;
            }
        };
        let items = items.into_iter().map(|item| item.get().as_bytes());
        let listed = items.filter_map(|item| Container::read(item, &self.host.info).ok());
        let mut unlisted = self.known_here();
        let mut changed = Vec::new();
        for container in listed {
            unlisted.remove(&container.id);
            if !self.is_known(&container) {
                changed.push(container.id);
            }
        }
        // A list item does not say when a container was started.
        self.inspects.extend(&changed);
        for id in changed.into_iter().chain(unlisted) {
            self.changed(Object::Container(id), MISSED);
        }
    }

    fn known_here(&self) -> BTreeSet<ContainerId> {
        let inventory = self.inventory.read();
        let node = self.host.info.id;
        let switches = inventory.switches.on(node);
        let known = inventory.on_node(&node).chain(switches);
        known.map(|container| container.id).collect()
    }

    /// Returns true if a container is known as it was listed. Those that are never shown need no further look.
    fn is_known(&self, listed: &Container) -> bool {
        let inventory = self.inventory.read();
        let known = match listed.switch_of {
            Some(network) => inventory.switches.of(self.host.info.id, network),
            None => inventory.get(&listed.id),
        };
        listed.is_helper() || known.is_some_and(|known| known.is_listed_as(listed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_clusters_look_less_often_and_not_all_at_once() {
        let check = |nodes, expected| {
            let first = |byte| first_pause(NodeId::from_bytes([byte; 16]), nodes);
            let pauses = [first(0), first(128), pause(nodes)];
            assert_eq!(pauses.map(|pause| pause.as_secs()), expected, "{nodes}");
        };
        check(2, [60, 90, 120]);
        check(200, [60, 90, 120]);
        check(1000, [60, 330, 600]);
    }
}
