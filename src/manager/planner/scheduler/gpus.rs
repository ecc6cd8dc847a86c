//! Chooses the devices for a container that requests a number of GPUs. An engine would give every container the first ones.
//!
//! A container keeps its devices for life, but releases them while it is stopped. So its start is checked too.
//!
//! **Invariant**: the caller holds the node's GPU lock until the inventory or the state shows the result.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::extensions::generic_resources::{GPU, advertised_gpus};
use flotilla_model::NodeId;
use flotilla_model::RequestId;
use flotilla_model::inventory::{Container, RunState};

use crate::view::View;

/// Bounds the work for a node that declares an absurd number.
const MAX_DEVICES: usize = 1024;

/// Another container's use of a device. Of several, the greatest counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Use {
    /// It is stopped, and could not start while the new container has the device.
    Stopped,
    /// It hands its reservation over to the new container.
    Predecessor,
    /// It runs, or has a reservation.
    Held,
}

/// Returns the IDs of `count` devices for a reserved container. Returns none if the cluster does not count them, so that the
/// engine chooses. The error is a message for the client.
pub fn choose(view: &View<'_>, request: RequestId, count: usize) -> Result<Vec<String>, String> {
    let Some(placement) = view.cluster.placement(request) else {
        return Ok(Vec::new());
    };
    let node = placement.node;
    let amount = |amount: Option<u64>| usize::try_from(amount.unwrap_or(0)).unwrap_or(usize::MAX);
    let total = amount(view.cluster.node(node).and_then(|it| it.generic().get(GPU)));
    if count > total.min(amount(placement.generic.get(GPU))) {
        return Ok(Vec::new());
    }
    let mut holders = view.cluster.placements_on(node).filter(|other| {
        other.request != request && other.holds_resources && other.generic.get(GPU).is_some()
    });
    let is_unknown = |id| {
        view.inventory
            .get(&id)
            .is_none_or(|it| it.details.is_none())
    };
    if let Some(other) = holders.find(|other| other.container.is_some_and(is_unknown)) {
        return Err(format!(
            "the GPUs of container {} are not known yet: try again",
            other.name
        ));
    }
    let names = device_names(view, node);
    let mut uses = BTreeMap::<usize, Use>::new();
    for other in view.inventory.on_node(&node) {
        for device in devices(other, &names) {
            // Its binding may not be committed yet.
            let reserved = other.request.and_then(|id| view.cluster.placement(id));
            let usage = match reserved {
                Some(it) if it.request == request || it.successor == Some(request) => {
                    Use::Predecessor
                }
                _ if other.state.is_up() || holds_resources(view, other) => Use::Held,
                _ => Use::Stopped,
            };
            let known = uses.entry(device).or_insert(usage);
            *known = usage.max(*known);
        }
    }
    // In a deploy or an update, the two versions may run at the same time.
    let may_overlap = placement.deploy.is_some() || placement.belongs_to_task();
    let chosen = best(total, &uses, count, may_overlap);
    let is_held = |device: &usize| uses.get(device) == Some(&Use::Held);
    if placement.holds_resources && chosen.iter().any(is_held) {
        return Err(format!(
            "other containers use more GPUs of node {} than they reserve: stop one of them",
            view.node_name(node)
        ));
    }
    let names = Some(names).filter(|names| names.len() >= total);
    let id = |device: usize| {
        let name = names.as_ref().and_then(|names| names.get(device));
        name.map_or_else(|| device.to_string(), String::clone)
    };
    Ok(chosen.into_iter().map(id).collect())
}

/// Returns why a container must not start, if another one has one of its GPUs.
pub fn start_conflict(view: &View<'_>, container: &Container) -> Option<String> {
    let node = container.host.id;
    view.cluster.node(node)?.generic().get(GPU)?;
    let names = device_names(view, node);
    let own = devices(container, &names);
    let is_reserved = holds_resources(view, container);
    let other = view.inventory.on_node(&node).find(|other| {
        // Of two new containers that name the same device, the first to start gets it.
        let has_precedence = || {
            other.state.is_up()
                || (holds_resources(view, other)
                    && !(is_reserved && other.state == RunState::Created))
        };
        other.id != container.id && !own.is_disjoint(&devices(other, &names)) && has_precedence()
    })?;
    Some(format!(
        "container {} has a GPU that container {} uses now: stop that one, or recreate this one to get a free GPU",
        container.name(),
        other.name()
    ))
}

/// Returns the positions of the `count` best of `total` devices.
fn best(total: usize, uses: &BTreeMap<usize, Use>, count: usize, may_overlap: bool) -> Vec<usize> {
    let mut all = Vec::from_iter(0..total.min(MAX_DEVICES));
    all.sort_by_key(|device| match uses.get(device) {
        Some(Use::Predecessor) if !may_overlap => 0,
        None => 1,
        Some(Use::Predecessor) => 2,
        Some(Use::Stopped) => 3,
        Some(Use::Held) => 4,
    });
    all.truncate(count);
    all
}

fn holds_resources(view: &View<'_>, container: &Container) -> bool {
    let placement = container.request.and_then(|id| view.cluster.placement(id));
    placement.is_some_and(|it| {
        it.holds_resources
            && it.node == container.host.id
            && it.container.is_none_or(|id| id == container.id)
    })
}

fn device_names(view: &View<'_>, node: NodeId) -> Vec<String> {
    let node = view.inventory.node(node);
    node.map_or_else(Vec::new, |node| advertised_gpus(&node.facts.info))
}

/// Returns the positions of a container's devices.
fn devices(container: &Container, names: &[String]) -> BTreeSet<usize> {
    let ids = container.details.iter().flat_map(|it| it.generic.gpus());
    ids.filter_map(|id| position(id, names)).collect()
}

/// Resolves an index, or a name that the engine advertises. Such a name is often the beginning of a UUID.
fn position(id: &str, names: &[String]) -> Option<usize> {
    let exact = names.iter().position(|name| name == id);
    exact
        .or_else(|| id.parse().ok())
        .or_else(|| names.iter().position(|name| id.starts_with(name.as_str())))
}

#[cfg(test)]
mod tests {
    use super::Use::{Held, Predecessor, Stopped};
    use super::*;

    #[test]
    fn devices_that_others_hold_are_chosen_last() {
        let check = |uses: &[(usize, Use)], count, may_overlap, expected: &[usize]| {
            let uses: BTreeMap<_, _> = uses.iter().copied().collect();
            assert_eq!(best(3, &uses, count, may_overlap), expected, "{uses:?}");
        };
        check(&[], 2, false, &[0, 1]);
        check(&[(0, Held)], 1, false, &[1]);
        check(&[(0, Stopped), (1, Held)], 2, false, &[2, 0]);
        check(&[(1, Predecessor)], 1, false, &[1]);
        check(&[(0, Predecessor)], 1, true, &[1]);
        check(&[(0, Held), (1, Stopped), (2, Predecessor)], 1, true, &[2]);
    }

    #[test]
    fn a_device_is_found_by_index_or_name() {
        let names = ["GPU-a1".to_owned(), "GPU-b2".to_owned()];
        for (id, expected) in [
            ("1", Some(1)),
            ("GPU-a1", Some(0)),
            ("GPU-b2-77", Some(1)),
            ("GPU-c3", None),
        ] {
            assert_eq!(position(id, &names), expected, "{id}");
        }
    }
}
