//! Finds the team of a container, and the containers of a team.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_model::inventory::{Ambiguous, Container};
use flotilla_model::{ContainerId, NodeId, Placement, TeamName};
use flotilla_state::Cluster;

use crate::requests::containers::lookup::resolve;
use crate::view::View;

/// Returns the team of a container.
pub fn team_of<'a>(cluster: &'a Cluster, container: &Container) -> Option<&'a TeamName> {
    // A single manager responds to a create before the container's ID is committed.
    let unbound = || {
        let placement = cluster.placement(container.request?)?;
        (placement.container.is_none() && placement.node == container.host.id).then_some(placement)
    };
    let placement = cluster.placement_of(container.id);
    let placement = placement
        .or_else(|| cluster.replacement_of(container.id))
        .or_else(unbound);
    placement?.team.as_ref()
}

/// Like [`team_of`], for a container that need not be listed.
pub fn team_of_id<'a>(view: &View<'a>, id: ContainerId) -> Option<&'a TeamName> {
    let cluster = view.cluster;
    match cluster
        .placement_of(id)
        .or_else(|| cluster.replacement_of(id))
    {
        Some(placement) => placement.team.as_ref(),
        None => team_of(cluster, view.inventory.get(&id)?),
    }
}

/// Returns the team's listed containers, newest first. That includes those that were replaced and still exist.
pub fn containers_of(view: &View<'_>, team: &TeamName) -> Vec<Arc<Container>> {
    let mut all = Vec::new();
    for placement in view.cluster.placements_of(team) {
        let listed = ids_of(view, placement).filter_map(|id| view.inventory.get(&id));
        let own = listed.filter(|container| team_of(view.cluster, container) == Some(team));
        all.extend(own.cloned());
    }
    all.sort_by_key(|container| (Reverse(container.created_nanos), container.id));
    all.dedup_by_key(|container| container.id);
    all
}

/// Returns the nodes that have one of the team's containers, listed or not.
pub fn container_nodes(view: &View<'_>, team: &TeamName) -> BTreeSet<NodeId> {
    let placed = view
        .cluster
        .placements_of(team)
        .map(|placement| placement.node);
    let listed = containers_of(view, team).into_iter();
    placed
        .chain(listed.map(|container| container.host.id))
        .collect()
}

/// Resolves a name, an ID or an ID prefix among the team's containers, listed or not. Returns a reference that names
/// the same container in the whole cluster: its full ID, or its name while it has none.
pub fn container(view: &View<'_>, team: &TeamName, reference: &str) -> Result<String, ApiError> {
    let bare = reference.strip_prefix('/').unwrap_or(reference);
    let (node, name) = match bare.split_once('/') {
        Some((node, name)) => (Some(node), name),
        None => (None, bare),
    };
    if name.is_empty() {
        return Err(no_such_container(reference));
    }
    if let Ok(Some(found)) = resolve(view, reference)
        && team_of(view.cluster, &found) == Some(team)
        && !view.is_former_holder(&found, name)
    {
        return Ok(found.alias().unwrap_or(found.id).to_string());
    }
    let is_on_node = |placement: &Placement| {
        let host = view.inventory.node(placement.node);
        node.is_none_or(|node| host.is_some_and(|host| host.info.is(node)))
    };
    if let Some(placement) = view.cluster.placement_named(name)
        && placement.team.as_ref() == Some(team)
        && is_on_node(placement)
    {
        let id = ids_of(view, placement).next();
        return Ok(id.map_or_else(|| name.to_owned(), |id| id.to_string()));
    }
    if !name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(no_such_container(reference));
    }
    let has_prefix = |id: &ContainerId| id.to_string().starts_with(name);
    let mut found = Vec::new();
    for placement in view.cluster.placements_of(team) {
        if is_on_node(placement) {
            // The former IDs of a rescheduled container all resolve to its replacement.
            found.extend(ids_of(view, placement).find(has_prefix));
            let former = placement.past.iter();
            let aliases = former.filter_map(|id| view.inventory.get(id)?.alias());
            found.extend(aliases.filter(has_prefix));
        }
    }
    match found.as_slice() {
        [] => Err(no_such_container(reference)),
        [id] => Ok(id.to_string()),
        _ => {
            let prefix = reference.to_owned();
            Err(ApiError::bad_parameter(
                Ambiguous::Prefix { prefix }.to_string(),
            ))
        }
    }
}

/// Like [`container`], for a container that a node lists.
pub fn listed_container(
    view: &View<'_>,
    team: &TeamName,
    reference: &str,
) -> Result<Arc<Container>, ApiError> {
    let exact = container(view, team, reference)?;
    let found = resolve(view, &exact).ok().flatten();
    let own = found.filter(|found| team_of(view.cluster, found) == Some(team));
    own.ok_or_else(|| no_such_container(reference))
}

/// Returns the error for a container that does not exist, or has another owner.
pub fn no_such_container(reference: &str) -> ApiError {
    ApiError::not_found(format!("No such container: {reference}"))
}

/// Returns the IDs of a placement's containers, the newest first. That one's may not be committed yet.
fn ids_of<'p>(
    view: &View<'_>,
    placement: &'p Placement,
) -> impl Iterator<Item = ContainerId> + use<'p> {
    let unbound = || {
        let mut named = view.inventory.named(&placement.name).into_iter();
        let own = named.find(|container| {
            container.request == Some(placement.request) && container.host.id == placement.node
        });
        own.map(|container| container.id)
    };
    let current = placement.container.or_else(unbound);
    current
        .into_iter()
        .chain(placement.past.iter().rev().copied())
}
