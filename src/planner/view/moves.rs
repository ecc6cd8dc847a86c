//! Queries about containers that are moving while their former node still exists.

use std::sync::Arc;

use api_compat::containers::create::{Create, Dependency, DependencyKind};
use flotilla_model::inventory::{Container, Found, RunState};
use flotilla_model::{NodeId, Placement, PortOrigin};

use super::View;

impl View<'_> {
    /// Returns true if the container of a placement runs and is not unhealthy.
    pub fn runs(&self, placement: &Placement) -> bool {
        let container = placement.container.and_then(|id| self.inventory.get(&id));
        container.is_some_and(|container| container.state.is_up() && container.is_healthy())
    }

    /// Returns true if the container of a placement has been started.
    pub fn has_begun(&self, placement: &Placement) -> bool {
        let container = placement.container.and_then(|id| self.inventory.get(&id));
        container.is_some_and(|container| container.state != RunState::Created)
    }

    /// Returns a replacement that is about to be started with a host port that this container publishes too.
    pub fn replacement_needing_port(&self, container: &Container) -> Option<&Arc<Placement>> {
        let own = self.cluster.placement_of(container.id)?;
        let claims = own
            .ports
            .iter()
            .filter(|claim| claim.origin != PortOrigin::Exposed);
        let holds =
            claims.filter_map(|claim| self.cluster.ports().holder_on(own.node, &claim.port));
        let mut holders = holds.filter_map(|hold| self.cluster.placement(hold.request));
        holders.find(|holder| {
            holder.request != own.request
                && holder.is_rescheduled()
                && holder.should_be_running()
                && !self.has_begun(holder)
        })
    }

    /// Returns true if the container runs although the cluster would have refused its start, and it cannot stay so: its
    /// network was removed or is on another node, or it has taken the port of a replacement without a reservation.
    pub fn must_revert_start(&self, container: &Container) -> bool {
        let placement = self.cluster.placement_of(container.id);
        let is_unreserved = placement.is_some_and(|it| !it.holds_resources);
        self.runs_in_stale_network(container)
            || (is_unreserved
                && container.state.is_up()
                && self.replacement_needing_port(container).is_some())
    }

    /// Returns true if the former container must be gone before this one starts: two would write to the same volume,
    /// have the same address, must not run at once, or have one name on one engine.
    pub fn predecessor_stops_first(&self, new: &Placement) -> bool {
        !new.volumes.is_empty()
            || new.if_lost.exclusive.is_some()
            || self.keeps_address(new)
            || self.is_back_beside_former(new)
    }

    /// Returns true if a container has come back to the node that it was leaving, because its new node failed.
    fn is_back_beside_former(&self, new: &Placement) -> bool {
        let mut former = new.past.iter().filter_map(|id| self.inventory.get(id));
        former.any(|former| former.host.id == new.node && former.superseded.is_none())
    }

    /// Returns true if the container cannot start unless an exclusive container is running.
    pub fn needs_exclusive(&self, wanted: &Create<'_>) -> bool {
        let needs = wanted.needs.iter();
        needs
            .filter(|need| need.kind != DependencyKind::VolumesFrom)
            .filter_map(|need| self.placement_of_needed(need))
            .any(|placement| placement.if_lost.exclusive.is_some())
    }

    /// Returns the placement of a needed container. Its client may know it by the ID that it had before a move.
    fn placement_of_needed(&self, need: &Dependency<'_>) -> Option<&Arc<Placement>> {
        let current = || match self.inventory.find(&need.container) {
            Found::One(needed) => self.cluster.placement(needed.request?),
            Found::None | Found::SameName(_) | Found::SamePrefix => None,
        };
        self.moved(&need.container).or_else(current)
    }

    /// Returns true if its client chose the container's address in an overlay network.
    fn keeps_address(&self, placement: &Placement) -> bool {
        let known = placement.container.iter().chain(placement.past.last());
        let mut known = known.filter_map(|id| self.inventory.get(id));
        known.any(|container| container.crossing.iter().any(|its| its.chosen.is_some()))
    }

    /// Returns the node that has not yet confirmed removing a predecessor of this exclusive container. An unreachable
    /// engine cannot confirm it.
    pub fn predecessor_node(&self, new: &Placement) -> Option<NodeId> {
        new.if_lost.exclusive?;
        let mut past = new.past.iter();
        past.find_map(|id| self.cluster.node_to_remove_from(*id))
    }

    /// Returns true while the container's volumes are moving. An exclusive container also must not start while a
    /// predecessor may be running, or while its node is confirmed lost and it could be rescheduled at any moment.
    pub fn must_not_start(&self, placement: &Placement) -> bool {
        let node = self.cluster.node(placement.node);
        let is_off = node.is_some_and(|node| node.confirmed_lost);
        let is_exclusive = placement.if_lost.exclusive.is_some();
        let is_exclusive_task = || {
            let task = placement.container.and_then(|id| self.cluster.task_in(id));
            task.is_some_and(|task| self.is_exclusive_task(task))
        };
        (is_off && (is_exclusive || is_exclusive_task()))
            || self.predecessor_node(placement).is_some()
            || self.cluster.open_volume_move_of(placement).is_some()
    }

    /// Returns the replacements that are waiting because this node may still run their predecessors.
    pub fn waiting_for_former_on(&self, node: NodeId) -> impl Iterator<Item = &Placement> {
        let due = self.cluster.deferred_removals_on(node);
        let new = due.filter_map(|tombstone| self.cluster.replacement_of(tombstone.container?));
        let new = new.map(AsRef::as_ref);
        new.filter(|new| self.predecessor_node(new).is_some())
    }

    /// Returns true while the container that this one replaces runs and has to leave first.
    pub fn waits_for_predecessor(&self, new: &Placement) -> bool {
        if self.predecessor_node(new).is_some() {
            return true;
        }
        let former = new.past.last().and_then(|id| self.inventory.get(id));
        let former = former.filter(|former| former.superseded.is_none());
        self.predecessor_stops_first(new)
            && former.is_some_and(|former| former.state.is_up() && self.is_up(former.host.id))
    }

    /// Returns the placement that receives requests for this rescheduled container, or `None` if the container is
    /// superseded or a user has reclaimed it.
    pub fn replacement(&self, container: &Container) -> Option<&Arc<Placement>> {
        self.cluster.tombstone(container.request?)?;
        let replacement = self.cluster.replacement_of(container.id);
        replacement.filter(|_| container.superseded.is_none())
    }

    /// Returns true if the container is being replaced and is not retained.
    pub fn is_leaving(&self, container: &Container) -> bool {
        container.superseded.is_none() && self.cluster.replacement_of(container.id).is_some()
    }
}
