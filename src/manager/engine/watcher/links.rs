//! Keeps legacy link aliases current. An alias appears in the list item of the link's target, but changes with its
//! source, and engines emit events only for the source.
//!
//! **Invariant**: containers without links cause no extra reads.

use std::sync::Arc;

use api_compat::containers::inspect::Link;
use flotilla_model::ContainerId;
use flotilla_model::inventory::Found;
use flotilla_runtime::clock;

use super::{Object, Waiter, Watcher};

impl Watcher {
    /// Returns the targets of a container's links, even if it has just been removed.
    pub(super) fn linked_by(&mut self, id: ContainerId) -> Vec<ContainerId> {
        if let Some(pending_unlinks) = self.pending_unlinks.remove(&id) {
            return pending_unlinks;
        }
        let linking = self.inventory.get(&id);
        let name = linking.as_ref().and_then(|linking| linking.names.first());
        name.map_or_else(Vec::new, |name| {
            self.inventory.linked_by(&self.host.info.id, name)
        })
    }

    /// Resolves the link targets of a create among this node's containers.
    pub(super) fn resolve_on_node(&self, references: &[String]) -> Vec<ContainerId> {
        let node = &self.host.info;
        let find = |reference: &String| {
            let present = self.inventory.find(&format!("{}/{reference}", node.name));
            match (present, self.inventory.find(reference)) {
                (Found::One(present), _) => Some(present.id),
                (_, Found::One(found)) if found.host.id == node.id => Some(found.id),
                _ => None,
            }
        };
        references.iter().filter_map(find).collect()
    }

    /// Returns the link targets whose list items lack their alias.
    pub(super) fn missing_link_names(&self, links: &[Link]) -> Vec<ContainerId> {
        let linked = |link: &Link| {
            let found = self.resolve_on_node(std::slice::from_ref(&link.container));
            let unaware = |id: &ContainerId| {
                let linked = self.inventory.get(id);
                linked.is_some_and(|linked| !linked.is_linked_as(&link.name))
            };
            found.into_iter().find(unaware)
        };
        links.iter().filter_map(linked).collect()
    }

    /// Refreshes link targets. `waiter` is not woken before all are done.
    pub(super) fn refresh_linked(&mut self, linked: Vec<ContainerId>, waiter: Option<&Waiter>) {
        for id in linked {
            let object = Object::Container(id);
            self.refreshes.hold(&object);
            let waiter = waiter.map(Arc::clone);
            let step = self
                .refreshes
                .finish(&object, None, waiter, clock::instant());
            self.run_step(object, step);
        }
    }
}
