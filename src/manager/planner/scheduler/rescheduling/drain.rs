//! Paces a drain so that services stay available.
//!
//! **Invariant**: only one container per service moves at a time.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::containers::list_item::ItemFields;
use api_compat::extensions::labels;
use flotilla_model::NodeId;
use flotilla_model::inventory::Container;
use flotilla_state::deferred;

use super::{Departure, Departures};
use crate::view::{View, moves};

/// The number of groups that leave a node at a time.
const MAX_CONCURRENT_MOVES: usize = 4;

/// Returns the departures that can start now. The rest wait for moves in progress, which may be on other nodes.
pub fn next_to_leave(view: &View<'_>, node: NodeId, mut departures: Departures) -> Departures {
    let mut busy = BTreeSet::new();
    let mut running: BTreeMap<&str, u32> = BTreeMap::new();
    for container in view.inventory.containers() {
        let Some(service) = container.entry.as_deref() else {
            continue;
        };
        match view.is_leaving(container) {
            true => drop(busy.insert(service)),
            false => *running.entry(service).or_default() += u32::from(container.state.is_up()),
        }
    }
    let mut permits = MAX_CONCURRENT_MOVES
        .saturating_sub(deferred::deferred_removals_on(view.cluster, node).count());
    let groups = departures.leaving.len();
    departures.leaving.retain(|group| {
        let members = group.iter();
        let members = members.filter_map(|member| container_of(view, member));
        // Stopped containers do not affect availability.
        let members = members.filter(|member| member.state.is_up());
        let services: Vec<_> = members
            .filter_map(|member| Some((member.entry.as_deref()?, member)))
            .collect();
        let may_leave = |(service, member): &(&str, &Container)| {
            let left = running
                .get(service)
                .map_or(0, |running| running.saturating_sub(1));
            !busy.contains(service)
                && (has_successor_first(view, member) || left >= min_available(member))
        };
        let leaves = permits > 0 && services.iter().all(may_leave);
        if leaves {
            permits -= 1;
            busy.extend(services.iter().map(|(service, _)| service));
        }
        leaves
    });
    departures.waits_for_capacity |= departures.leaving.len() < groups;
    departures
}

fn container_of<'a>(view: &'a View<'a>, departure: &Departure) -> Option<&'a Container> {
    let placement = view.cluster.placement(departure.request)?;
    view.inventory.get(&placement.container?).map(AsRef::as_ref)
}

/// Returns true if the container stops only after its replacement is running.
fn has_successor_first(view: &View<'_>, container: &Container) -> bool {
    let placement = view.cluster.placement_of(container.id);
    placement.is_some_and(|placement| !moves::predecessor_stops_first(view, placement))
}

/// Returns the minimum number of running replicas, from the container's label.
fn min_available(container: &Container) -> u32 {
    let item = container.list_item();
    let labels = ItemFields::parse(&item)
        .map(|head| head.labels)
        .unwrap_or_default();
    let requested = labels.iter().find(|(key, _)| key == labels::MIN_AVAILABLE);
    requested
        .and_then(|(_, number)| api_compat::extensions::values::parse(number))
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::view::testing::{World, node, reservation};

    #[test]
    fn one_container_of_a_service_leaves_at_a_time() {
        check("a=web b=web c=db", "", "a c");
        check("a b c", "", "a b c");
        check("a=web", "b=web", "a");
        // With a volume, a container stops before the next one runs.
        check("a=web/1", "", "");
        check("a=web/1", "b=web", "a");
        check("a=web/1 b=web/1", "c=web", "a");
    }

    /// Checks which containers may leave the drained node. `a=web/1` is container `a` of service `web`, with a volume
    /// and a minimum availability of 1.
    #[track_caller]
    fn check(here: &str, elsewhere: &str, expected: &str) {
        let mut world = World::new(2);
        let mut leaving = Vec::new();
        let here = here.split(' ').map(|text| (1, text));
        let elsewhere = elsewhere.split_whitespace().map(|text| (2, text));
        for (number, (on, text)) in (1..).zip(here.chain(elsewhere)) {
            let (name, service) = text.split_once('=').unwrap_or((text, ""));
            let (service, least) = service.split_once('/').unwrap_or((service, ""));
            let volumes: &[_] = if least.is_empty() { &[] } else { &[name] };
            let reservation = reservation(on, number, name, &[], volumes);
            if on == 1 {
                leaving.push(vec![Departure {
                    request: reservation.request,
                    to: Some(node(2)),
                    is_needed: false,
                }]);
            }
            let labels = json!({ labels::ENTRY: service, labels::MIN_AVAILABLE: least });
            world.starts(reservation, json!({ "Labels": labels }));
        }
        let departures = Departures {
            leaving,
            ..Departures::default()
        };
        let leaving = world.view(|view| super::next_to_leave(view, node(1), departures).leaving);
        let name = |one: &Departure| Some(world.cluster.placement(one.request)?.name.clone());
        let leaving: Vec<_> = leaving.iter().flatten().filter_map(name).collect();
        assert_eq!(leaving.join(" "), expected);
    }
}
