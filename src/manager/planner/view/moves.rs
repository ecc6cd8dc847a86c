//! Queries about containers that are moving while their former node still exists.

use std::sync::Arc;

use api_compat::containers::create::{Create, DependencyKind};
use api_compat::volumes::protection::Options;
use flotilla_model::inventory::{Container, Found, RunState};
use flotilla_model::{NodeId, Owner, Placement, PortOrigin};
use flotilla_state::{connections, deferred, volume_holds, volume_moves};

use super::View;
use crate::view::{networks, services};

impl View<'_> {
    /// Returns true if the container of a placement runs and is not unhealthy.
    pub fn runs(&self, placement: &Placement) -> bool {
        let container = placement.container.and_then(|id| self.inventory.get(&id));
        container.is_some_and(|container| {
            container.state.is_up() && connections::is_healthy(self.cluster, container)
        })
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

/// Returns true if the container of a placement has been started.
pub fn has_begun(view: &View<'_>, placement: &Placement) -> bool {
    let container = placement.container.and_then(|id| view.inventory.get(&id));
    container.is_some_and(|container| container.state != RunState::Created)
}

/// Returns a replacement that is about to be started with a host port that this container publishes too.
pub fn replacement_needing_port<'a>(
    view: &'a View<'a>,
    container: &Container,
) -> Option<&'a Arc<Placement>> {
    let own = view.cluster.placement_of(container.id)?;
    let claims = own
        .ports
        .iter()
        .filter(|claim| claim.origin != PortOrigin::Exposed);
    let port_holders =
        claims.filter_map(|claim| view.cluster.ports().holder_on(own.node, &claim.port));
    let mut holders = port_holders.filter_map(|hold| view.cluster.placement(hold.request));
    holders.find(|holder| {
        holder.request != own.request
            && holder.is_rescheduled()
            && holder.should_be_running()
            && !has_begun(view, holder)
    })
}

/// Returns true if the container runs although the cluster would have refused its start, and it cannot stay so: its
/// network was removed or is on another node, or it has no reservation and exceeds its team's quota or has taken the port
/// of a replacement.
pub fn must_revert_start(view: &View<'_>, container: &Container) -> bool {
    let cannot_stay = |placement: &Placement| {
        let fits = view
            .cluster
            .check_quota(placement.team.as_ref(), placement.claim);
        fits.is_err() || replacement_needing_port(view, container).is_some()
    };
    let placement = view.cluster.placement_of(container.id);
    let unreserved = placement.filter(|it| !it.holds_resources && container.state.is_up());
    networks::runs_in_stale_network(view, container) || unreserved.is_some_and(|it| cannot_stay(it))
}

/// Returns true if the former container must be gone before this one starts: two would write to the same volume,
/// have the same address, must not run at once, or have one name on one engine.
pub fn predecessor_stops_first(view: &View<'_>, new: &Placement) -> bool {
    !new.volumes.is_empty()
        || new.if_lost.exclusive.is_some()
        || keeps_address(view, new)
        || is_back_beside_former(view, new)
}

/// Returns true if a container has come back to the node that it was leaving, because its new node failed.
fn is_back_beside_former(view: &View<'_>, new: &Placement) -> bool {
    let mut former = new.past.iter().filter_map(|id| view.inventory.get(id));
    former.any(|former| former.host.id == new.node && former.superseded.is_none())
}

/// Returns true if the container cannot start unless an exclusive container is running.
pub fn needs_exclusive(view: &View<'_>, wanted: &Create<'_>) -> bool {
    let needs = wanted.needs.iter();
    needs
        .filter(|need| need.kind != DependencyKind::VolumesFrom)
        .filter_map(|need| placement_of_needed(view, &need.container))
        .any(|placement| placement.if_lost.exclusive.is_some())
}

/// Returns true if the container mounts a volume whose standby copy may be promoted without an operator.
pub fn mounts_fenced_volume(view: &View<'_>, wanted: &Create<'_>) -> bool {
    wanted.volumes.iter().any(|mount| {
        let given = |name: &str| mount.labels.iter().find(|it| it.0 == name).map(|it| &*it.1);
        let options = match view.cluster.volume(&mount.name) {
            Some(record) => record.options(),
            None => Options::parse(given).unwrap_or_default(),
        };
        options.is_fenced()
    })
}

/// Returns the placement of a needed container. Its client may know it by the ID that it had before a move.
pub(super) fn placement_of_needed<'a>(
    view: &'a View<'a>,
    reference: &str,
) -> Option<&'a Arc<Placement>> {
    let current = || match view.inventory.find(reference) {
        Found::One(needed) => view.cluster.placement(needed.request?),
        Found::None | Found::SameName(_) | Found::SamePrefix => None,
    };
    view.moved(reference).or_else(current)
}

/// Returns true if its client chose the container's address in an overlay network.
fn keeps_address(view: &View<'_>, placement: &Placement) -> bool {
    let known = placement.container.iter().chain(placement.past.last());
    let mut known = known.filter_map(|id| view.inventory.get(id));
    known.any(|container| {
        container
            .overlay_memberships
            .iter()
            .any(|its| its.chosen.is_some())
    })
}

/// Returns the node that has not yet confirmed removing a predecessor of this exclusive container. An unreachable
/// engine cannot confirm it.
pub fn predecessor_node(view: &View<'_>, new: &Placement) -> Option<NodeId> {
    new.if_lost.exclusive?;
    let mut past = new.past.iter();
    past.find_map(|id| view.cluster.node_to_remove_from(*id))
}

/// Returns true while the container's volumes are moving or held. An exclusive container also must not start while a
/// predecessor may be running, or while its node is confirmed lost and it could be rescheduled at any moment.
pub fn must_not_start(view: &View<'_>, placement: &Placement) -> bool {
    let node = view.cluster.node(placement.node);
    let is_off = node.is_some_and(|node| node.confirmed_lost);
    let is_exclusive = placement.if_lost.exclusive.is_some();
    let is_exclusive_task = || {
        let task = placement
            .container
            .and_then(|id| connections::task_in(view.cluster, id));
        task.is_some_and(|task| services::is_exclusive_task(view, task))
    };
    (is_off && (is_exclusive || is_exclusive_task()))
        || predecessor_node(view, placement).is_some()
        || volume_moves::open_volume_move_of(view.cluster, placement).is_some()
        || volume_holds::check_all(view.cluster, &placement.volumes).is_err()
        || shares_volume_with_forgotten_task(view, placement)
        || is_of_recovering_service(view, placement)
        || crate::deploys::waits_for_successor(view, placement)
}

fn is_of_recovering_service(view: &View<'_>, placement: &Placement) -> bool {
    let Owner::Task { service, .. } = &placement.owner else {
        return false;
    };
    let service = view.cluster.service(*service);
    service.is_some_and(|service| service.recovery.is_some())
}

fn shares_volume_with_forgotten_task(view: &View<'_>, placement: &Placement) -> bool {
    let volumes = placement
        .volumes
        .iter()
        .filter(|_| placement.belongs_to_task());
    let mut users = volumes.flat_map(|it| view.inventory.mounting(&placement.node, it));
    users.any(|it| it.state.is_up() && view.is_forgotten_task(&it))
}

/// Returns the replacements that are waiting because this node may still run their predecessors.
pub fn waiting_for_former_on<'a>(
    view: &'a View<'a>,
    node: NodeId,
) -> impl Iterator<Item = &'a Placement> {
    let due = deferred::deferred_removals_on(view.cluster, node);
    let new = due.filter_map(|tombstone| view.cluster.replacement_of(tombstone.container?));
    let new = new.map(AsRef::as_ref);
    new.filter(|new| predecessor_node(view, new).is_some())
}

/// Returns true while the container that this one replaces runs and has to leave first.
pub fn waits_for_predecessor(view: &View<'_>, new: &Placement) -> bool {
    if predecessor_node(view, new).is_some() {
        return true;
    }
    let former = new.past.last().and_then(|id| view.inventory.get(id));
    let former = former.filter(|former| former.superseded.is_none());
    predecessor_stops_first(view, new)
        && former.is_some_and(|former| former.state.is_up() && view.is_up(former.host.id))
}
