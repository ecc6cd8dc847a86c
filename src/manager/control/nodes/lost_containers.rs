//! Keeps the containers of lost nodes visible in lists while they are rescheduled.
//!
//! **Invariant**: this data is only displayed. Decisions use the replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_model::inventory::{Container, Unlisted};
use flotilla_model::{ContainerId, NodeId, Placement};
use parking_lot::Mutex;

use super::Nodes;

/// Containers as they were when their nodes were lost.
#[derive(Debug, Default)]
pub(crate) struct LastSeen(Mutex<BTreeMap<ContainerId, Arc<Container>>>);

/// A container that is being recreated.
#[derive(Debug)]
pub struct MovingContainer {
    /// The container as it was.
    pub container: Arc<Container>,
    /// Its new node.
    pub to: NodeId,
}

impl Nodes {
    /// Hides a container of a lost node, and remembers it if another one takes its place.
    pub(super) fn hide_lost(&self, id: ContainerId) {
        if self.is_superseded(id) {
            return;
        }
        let hidden = self.core.fleet.hide_lost(&id);
        if let Some(container) = hidden.filter(|_| self.core.cluster().replacement_of(id).is_some())
        {
            self.last_seen.0.lock().insert(id, container);
        }
    }

    /// Returns the containers that are being recreated, without those that are still listed themselves.
    pub fn being_moved(&self) -> Vec<MovingContainer> {
        let cluster = self.core.cluster();
        let mut last_seen = self.last_seen.0.lock();
        let is_made = |id: &ContainerId| {
            let new = cluster.replacement_of(*id);
            new.is_none_or(|new| new.container.is_some())
        };
        last_seen.retain(|id, _| !is_made(id));
        let moving = cluster.being_rescheduled().filter_map(|new| {
            let id = new.past.last()?;
            if self.core.fleet.inventory.get(id).is_some() && !self.is_superseded(*id) {
                return None;
            }
            let had = last_seen.get(id).cloned();
            let container = had.or_else(|| self.container_from_placement(new))?;
            let to = new.node;
            Some(MovingContainer { container, to })
        });
        moving.collect()
    }

    fn is_superseded(&self, id: ContainerId) -> bool {
        let seen = self.core.fleet.inventory.get(&id);
        seen.is_some_and(|seen| seen.superseded.is_some())
    }

    /// Builds a container from its placement, if this manager has never observed it.
    fn container_from_placement(&self, new: &Placement) -> Option<Arc<Container>> {
        let host = self.core.fleet.host(&new.node)?;
        let unlisted = Unlisted {
            id: *new.past.last()?,
            name: new.name.clone(),
            request: new.request,
            created: new.at,
            runs: new.holds_resources,
            networks: Vec::new(),
            volumes: new.volumes.clone(),
        };
        let container = Container::unlisted(&unlisted, &host.info).ok()?;
        Some(Arc::new(container))
    }
}
