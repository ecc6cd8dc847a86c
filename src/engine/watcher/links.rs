//! Names from links. They appear in the list item of the linked container, but come and go with the linking one. Engines
//! send events only for the latter.
//!
//! **Invariant**: containers without links cost no reads here.

use std::sync::Arc;

use api_compat::inspect::Link;
use flotilla_model::ContainerId;
use flotilla_model::inventory::Found;
use flotilla_runtime::clock;

use super::{Object, Waiter, Watcher};

impl Watcher {
    /// The containers whose list items show this container's name for them, or did until it was removed.
    pub(super) fn linked_by(&mut self, id: ContainerId) -> Vec<ContainerId> {
        if let Some(parted) = self.parted.remove(&id) {
            return parted;
        }
        let linking = self.inventory.get(&id);
        let name = linking.as_ref().and_then(|linking| linking.names.first());
        name.map_or_else(Vec::new, |name| {
            self.inventory.linked_by(&self.host.info.id, name)
        })
    }

    /// The containers of this node that a create links.
    pub(super) fn named_here(&self, references: &[String]) -> Vec<ContainerId> {
        let node = &self.host.info;
        let find = |reference: &String| {
            let there = self.inventory.find(&format!("{}/{reference}", node.name));
            match (there, self.inventory.find(reference)) {
                (Found::One(there), _) => Some(there.id),
                (_, Found::One(found)) if found.host.id == node.id => Some(found.id),
                _ => None,
            }
        };
        references.iter().filter_map(find).collect()
    }

    /// The linked containers whose list items lack a name that an inspect shows.
    pub(super) fn unaware_of(&self, links: &[Link]) -> Vec<ContainerId> {
        let linked = |link: &Link| {
            let found = self.named_here(std::slice::from_ref(&link.container));
            let unaware = |id: &ContainerId| {
                let linked = self.inventory.get(id);
                linked.is_some_and(|linked| !linked.is_linked_as(&link.name))
            };
            found.into_iter().find(unaware)
        };
        links.iter().filter_map(linked).collect()
    }

    /// Reads these containers again. `waiter` wakes when all of them are shown, and whatever else it waits for.
    pub(super) fn reread_linked(&mut self, linked: Vec<ContainerId>, waiter: Option<&Waiter>) {
        for id in linked {
            let object = Object::Container(id);
            self.rereads.hold(&object);
            let waiter = waiter.map(Arc::clone);
            let step = self.rereads.finish(&object, None, waiter, clock::instant());
            self.take(object, step);
        }
    }
}
