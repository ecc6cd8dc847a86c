//! Combines a container's placement with its observed state.

use std::sync::Arc;

use flotilla_model::inventory::{Container, Node};
use flotilla_model::{Placement, PortOrigin, PublishedPort, Resources};

use super::View;
use crate::access::conflicts::describe;
use crate::access::ownership::team_of;

/// The length of a container ID as the Docker CLI prints it.
const SHORT_ID_LENGTH: usize = 12;

impl View<'_> {
    /// Returns the container's placement. A container that only carries copies of another one's labels has none.
    pub fn placement_of(&self, container: &Container) -> Option<&Arc<Placement>> {
        let placement = self.cluster.placement(container.request?)?;
        (placement.container == Some(container.id)).then_some(placement)
    }

    /// Returns the CPU and memory that the container needs.
    pub fn claim_of(&self, container: &Container) -> Resources {
        let placement = container
            .request
            .and_then(|request| self.cluster.placement(request));
        let committed = placement.map(|placement| placement.claim);
        let stated = container.details.as_ref().map(|details| details.claim);
        committed.or(stated).unwrap_or(Resources::ZERO)
    }

    /// Returns true if the placement's node is reachable and does not list its container.
    pub fn is_gone(&self, placement: &Placement) -> bool {
        let Some(container) = placement.container else {
            return false;
        };
        self.is_observable(placement.node) && self.inventory.get(&container).is_none()
    }

    /// Returns the host ports whose numbers the cluster chose for a container.
    pub fn chosen_ports(&self, container: &Container) -> Vec<PublishedPort> {
        let placement = container
            .request
            .and_then(|request| self.cluster.placement(request));
        let claims = placement.iter().flat_map(|placement| &placement.ports);
        let chosen = claims.filter(|claim| claim.origin == PortOrigin::Chosen);
        chosen.map(|claim| claim.port).collect()
    }

    /// Returns messages about the container's host ports that another container on its node holds.
    pub fn host_port_conflicts(&self, container: &Container) -> Vec<String> {
        let Some(placement) = container
            .request
            .and_then(|request| self.cluster.placement(request))
        else {
            return Vec::new();
        };
        let reader = placement.team.as_ref();
        let holder = |port: &PublishedPort| {
            let committed = self.cluster.ports().holder_on(placement.node, port);
            let committed = committed.and_then(|hold| self.cluster.placement(hold.request));
            let committed = committed.filter(|holder| holder.request != placement.request);
            let in_use = || {
                let user = self.inventory.publisher(&placement.node, port)?;
                let owner = team_of(self.cluster, user);
                (user.id != container.id).then(|| describe(reader, owner, "container", user.name()))
            };
            committed
                .map(|holder| describe(reader, holder.team.as_ref(), "container", &holder.name))
                .or_else(in_use)
        };
        let claims = placement.ports.iter().map(|claim| &claim.port);
        claims
            .filter_map(|port| Some(format!("{port} is taken by {}", holder(port)?)))
            .collect()
    }

    /// Finds a placement whose container the manager has not seen: its node went down before it listed the container,
    /// or has been down since the manager started. `reference` is a name, `node/name`, an ID or a prefix of one.
    pub fn last_known(&self, reference: &str) -> Option<(Arc<Node>, Arc<Placement>)> {
        let placement = self.recorded(reference)?;
        let host = self.inventory.node(placement.node)?;
        let is_shown = |id| self.inventory.get(&id).is_some();
        let is_unseen = !placement.container.is_some_and(is_shown);
        let is_silent = !host.is_up() || !host.is_listed;
        (is_unseen && is_silent).then(|| (Arc::clone(host), placement))
    }

    /// Returns the container's node if it is not in the inventory yet, because this manager has just started or just
    /// learned of it.
    pub fn unobserved_node(&self, reference: &str) -> Option<&str> {
        let node = self.recorded(reference)?.node;
        let is_met = self.inventory.node(node).is_some();
        let known = self.cluster.node(node).filter(|_| !is_met)?;
        Some(known.name.as_str())
    }

    /// Returns a node that is about to list its containers, if an unknown ID may belong to an unbound reservation on
    /// it.
    pub fn node_with_unknown_ids(&self, reference: &str) -> Option<&str> {
        if reference.len() < SHORT_ID_LENGTH || !reference.bytes().all(|it| it.is_ascii_hexdigit())
        {
            return None;
        }
        let unbound = self.cluster.unbound_requests();
        let mut unbound = unbound.filter_map(|request| self.cluster.placement(request));
        let unlisted = unbound.find(|it| {
            !it.is_created_by_cluster() && self.is_up(it.node) && !self.is_listed(it.node)
        })?;
        Some(self.cluster.node(unlisted.node)?.name.as_str())
    }

    /// Finds the placement of a rescheduled container by name or former ID. Returns `None` if it was never moved.
    pub fn find_rescheduled(&self, reference: &str) -> Option<Arc<Placement>> {
        let name = reference.strip_prefix('/').unwrap_or(reference);
        let named = self.cluster.placement_named(name);
        let named = named.filter(|placement| placement.is_rescheduled());
        named.or_else(|| self.moved(name)).cloned()
    }

    /// Resolves a name, `node/name`, ID or ID prefix to a placement.
    pub fn recorded(&self, reference: &str) -> Option<Arc<Placement>> {
        let bare = reference.strip_prefix('/').unwrap_or(reference);
        let (node, name) = match bare.split_once('/') {
            Some((node, name)) => (Some(node), name),
            None => (None, bare),
        };
        let by_id = || {
            let mut placements = self.cluster.placements_by_prefix(bare);
            placements.next().filter(|_| placements.next().is_none())
        };
        let placement = self.cluster.placement_named(name).or_else(by_id)?.clone();
        let is_on = |node: &str| {
            let host = self.cluster.node(placement.node);
            host.is_some_and(|host| host.name.as_str() == node || host.id.to_string() == node)
        };
        node.is_none_or(is_on).then_some(placement)
    }
}
