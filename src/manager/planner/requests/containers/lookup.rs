//! Resolves container names and IDs, including those of rescheduled containers.

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_model::inventory::{Container, Found};
use flotilla_state::Cluster;

use crate::view::View;

/// Returns the listed container that a reference resolves to. Fails if the reference is ambiguous.
pub fn resolve(view: &View<'_>, reference: &str) -> Result<Option<Arc<Container>>, ApiError> {
    let cluster = view.cluster;
    let name = reference.trim_start_matches('/');
    // A delayed rename has reached the engine and has not been reverted yet.
    let is_renamed_late =
        |it: &Container| is_reserved_for_another(cluster, it, name) && it.name() == name;
    // While a node is down, the state decides which names its containers have.
    let is_outdated = |it: &Container| {
        let node = view.inventory.node(it.host.id);
        let is_down = node.is_some_and(|node| !node.is_up());
        is_down && view.is_former_holder(it, name)
    };
    let is_misnamed = |it: &Container| is_renamed_late(it) || is_outdated(it);
    let found = match view.inventory.find(reference) {
        Found::One(container) if is_misnamed(&container) => Found::None,
        // One of the duplicates is being replaced by the other, or is about to be renamed back.
        Found::SameName(duplicates) => {
            let stays = |duplicate: &Arc<Container>| {
                let tombstone = duplicate
                    .request
                    .and_then(|request| cluster.tombstone(request));
                tombstone.is_none()
                    && cluster.replacement_of(duplicate.id).is_none()
                    && !is_misnamed(duplicate)
            };
            let mut staying = duplicates.iter().filter(|duplicate| stays(duplicate));
            match (staying.next().cloned(), staying.next()) {
                (Some(one), None) => Found::One(one),
                _ => Found::SameName(duplicates),
            }
        }
        found => found,
    };
    let found = found.sole(reference);
    let found = found.map_err(|ambiguous| ApiError::bad_parameter(ambiguous.to_string()))?;
    // The engine's ID of a superseded container resolves to its replacement.
    let is_former_id = |it: &Container| it.alias().is_some() && is_id_of(it, reference);
    let is_former_name = |it: &Container| {
        cluster.replacement_of(it.id).is_some()
            && !is_id_of(it, reference)
            && view.has_released_its_name(it)
    };
    let found = found.filter(|it| !is_former_id(it) && !is_former_name(it));
    let by_alias = || view.inventory.find_by_alias(reference);
    let by_new_id = || {
        view.inventory
            .get(&view.find_rescheduled(reference)?.container?)
            .cloned()
    };
    Ok(found.or_else(by_new_id).or_else(by_alias))
}

/// Returns true if `reference` is the container's ID or a prefix of it.
pub fn is_id_of(container: &Container, reference: &str) -> bool {
    let id = container.id.to_string();
    id.starts_with(reference.trim_start_matches('/'))
}

/// Returns true if the container has a placement and `name` belongs to a different placement.
pub fn is_reserved_for_another(cluster: &Cluster, container: &Container, name: &str) -> bool {
    let holder = cluster.placement_named(name);
    let both = holder.zip(cluster.placement_of(container.id));
    both.is_some_and(|(holder, own)| holder.request != own.request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::testing::{World, reservation};
    use serde_json::json;

    #[test]
    fn the_state_decides_between_containers_with_one_name() {
        let mut world = World::new(2);
        for (node, number, name) in [(1, 1, "web"), (2, 2, "old"), (2, 3, "older")] {
            world.starts(reservation(node, number, name, &[], &[]), json!({}));
        }
        world.reserves(4, "reserved", &[], &[]);
        // Delayed renames have given the first two the names of other placements. The rest are unmanaged.
        for (node, id, name) in [
            (2, "02", "/web"),
            (2, "03", "/reserved"),
            (1, "a1", "/twin"),
            (2, "a2", "/twin"),
        ] {
            world.lists_container(node, &json!({"Id": id.repeat(32), "Names": [name]}));
        }
        for (reference, expected) in [
            ("web", "01"),
            ("/web", "01"),
            ("0202", "02"),
            ("reserved", "none"),
            ("unknown", "none"),
            ("twin", "400"),
            ("host2/twin", "a2"),
            ("a1a1", "a1"),
        ] {
            let actual = match world.view(|view| resolve(view, reference)) {
                Ok(Some(container)) => container.id.to_string()[..2].to_owned(),
                Ok(None) => "none".to_owned(),
                Err(error) => error.status.as_str().to_owned(),
            };
            assert_eq!(actual, expected, "{reference}");
        }
    }
}
