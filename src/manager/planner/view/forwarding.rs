//! The [owners](forwarded_ports) of the ports that the managers forward, together with what is observed of them.
//!
//! **Invariant**: an owner that has run, or whose node is silent, never loses its port here.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_model::inventory::{Container, RunState};
use flotilla_model::{NodeId, Placement, PortClaim, TeamName};
use flotilla_state::Command;
use flotilla_state::forwarded_ports::{self, Group, Port};

use super::View;
use crate::access::conflicts::describe;
use crate::scheduler::Pin;

/// Returns a container of the owner of a claim's port, unless the claim is of the same group or the owner has never run.
pub fn other_owner<'a>(view: &View<'a>, claim: &PortClaim) -> Option<&'a Arc<Placement>> {
    let port = forwarded_ports::port_of(claim)?;
    recorded_owner(view, claim).filter(|_| !has_idle_owner(view, port))
}

/// The same, also if the owner has not run yet. Compose creates all containers before it starts any.
fn recorded_owner<'a>(view: &View<'a>, claim: &PortClaim) -> Option<&'a Arc<Placement>> {
    let port = forwarded_ports::port_of(claim)?;
    let owner = forwarded_ports::owner(view.cluster, port)?;
    if matches!(&owner.group, Group::Shared(group) if claim.group.as_ref() == Some(group)) {
        return None;
    }
    forwarded_ports::members(view.cluster, port).max_by_key(|it| it.holds_resources)
}

/// Returns the managers' hosts, if their ingress agents must leave a port to the managers.
pub fn forwarding_nodes(view: &View<'_>, port: Port) -> BTreeSet<NodeId> {
    match view.settings.has_ingress && forwarded_ports::is_kept(view.cluster, port) {
        true => hosts_of_managers(view),
        false => BTreeSet::new(),
    }
}

/// Keeps a container off the managers' hosts if one of its ports belongs to another, because its engine would take that
/// port from the manager. On a node that publishes the port already, the engine decides, as a single one does.
pub(crate) fn pins<'a>(
    view: &View<'_>,
    reader: Option<&TeamName>,
    claims: impl Iterator<Item = &'a PortClaim>,
) -> Vec<Pin> {
    let pin = |claim: &PortClaim| {
        let (protocol, number) = forwarded_ports::port_of(claim)?;
        let owner = recorded_owner(view, claim).filter(|_| view.settings.has_ingress)?;
        let mut excluded = hosts_of_managers(view);
        for node in view.cluster.ports().published_on(protocol, number) {
            excluded.remove(&node);
        }
        let owner = describe(reader, owner.team.as_ref(), "container", &owner.name);
        let nodes = view.cluster.nodes().map(|node| node.id);
        (!excluded.is_empty()).then(|| Pin {
            nodes: nodes.filter(|node| !excluded.contains(node)).collect(),
            why: format!(
                "port {number}/{protocol}, which its manager keeps for {owner}: remove that, publish another port, or \
                 give both the label com.flotilla.entry to share it"
            ),
        })
    };
    claims.filter_map(pin).collect()
}

/// Like [`pins`], for a container that moves.
pub(crate) fn pins_of_replacement(view: &View<'_>, placement: &Placement) -> Vec<Pin> {
    let claims = placement.ports.iter().filter(|claim| {
        let port = forwarded_ports::port_of(claim);
        port.is_some_and(|port| !forwarded_ports::owns(view.cluster, placement, port))
    });
    pins(view, placement.team.as_ref(), claims)
}

/// Gives a port to the oldest running container if its owner has never run, for example because its start failed.
pub(crate) fn takeover(
    view: &View<'_>,
    container: &Container,
    placement: &Placement,
) -> Option<Command> {
    if !container.state.is_up() {
        return None;
    }
    forwarded_ports::ports_of(placement).find_map(|port| {
        let from = forwarded_ports::owner(view.cluster, port)?.first;
        let heir = || {
            let all = forwarded_ports::publishers(view.cluster, port);
            let active = all.filter(|it| it.holds_resources && !has_never_run(view, it));
            active.min_by_key(|it| it.at).map(|it| it.request)
        };
        let request = placement.request;
        (has_idle_owner(view, port) && heir() == Some(request)).then_some(Command::TakeOverPort {
            request,
            port,
            from,
        })
    })
}

/// Returns true if no container of a port's owner has ever run. After a recreate, its first one is gone, and may have.
fn has_idle_owner(view: &View<'_>, port: Port) -> bool {
    let owner = forwarded_ports::owner(view.cluster, port);
    let first = owner.and_then(|owner| view.cluster.placement(owner.first));
    first.is_some_and(|first| has_never_run(view, first))
        && forwarded_ports::members(view.cluster, port).all(|it| has_never_run(view, it))
}

fn has_never_run(view: &View<'_>, placement: &Placement) -> bool {
    let seen = placement.container.and_then(|id| view.inventory.get(&id));
    !placement.is_rescheduled()
        && !placement.if_lost.was_started
        && view.is_observable(placement.node)
        && seen.is_some_and(|seen| seen.state == RunState::Created)
}

fn hosts_of_managers(view: &View<'_>) -> BTreeSet<NodeId> {
    let nodes = view.cluster.nodes();
    let hosts = nodes.filter(|node| !node.managers.is_empty());
    hosts.map(|node| node.id).collect()
}

#[cfg(test)]
mod tests {
    use flotilla_model::{ContainerId, ManagerId, PortOrigin, Protocol, PublishedPort, RequestId};
    use serde_json::json;

    use super::*;
    use crate::view::testing::{World, node, reservation};

    const PORT: Port = (Protocol::Tcp, 8080);

    fn claim(group: Option<&str>) -> PortClaim {
        PortClaim {
            port: PublishedPort::on_all("tcp", PORT.1).expect("a port"),
            container_port: 80,
            origin: PortOrigin::Requested,
            group: group.map(str::to_owned),
            substitutes: None,
        }
    }

    fn request(number: u8) -> RequestId {
        RequestId::from_bytes([number; 16])
    }

    /// Adds the container `cNUMBER` to the node `on`.
    fn add(
        world: &mut World,
        number: u8,
        on: u8,
        group: Option<&str>,
        state: &str,
    ) -> Arc<Container> {
        let mut reserved = reservation(on, number, &format!("c{number}"), &[], &[]);
        reserved.ports = vec![claim(group)];
        world.apply(Command::Reserve(reserved));
        let (request, container) = (request(number), ContainerId::from_bytes([number; 32]));
        world.apply(Command::Bind { request, container });
        let item =
            json!({"Id": container.to_string(), "Names": [format!("/c{number}")], "State": state});
        world.lists_container(on, &item)
    }

    #[test]
    fn only_an_owner_that_has_never_run_gives_way() {
        let takes_over = |world: &mut World| {
            let rival = add(world, 9, 3, None, "running");
            world.view(|view| {
                let placement = view.cluster.placement(request(9)).expect("a placement");
                takeover(view, &rival, placement).is_some()
            })
        };
        for (state, expected) in [("created", true), ("running", false), ("exited", false)] {
            let mut world = World::new(3);
            add(&mut world, 1, 1, None, state);
            assert_eq!(takes_over(&mut world), expected, "{state}");
        }
        // Compose has removed the old container, and is about to start the new one.
        let mut world = World::new(3);
        add(&mut world, 1, 1, Some("web"), "exited");
        add(&mut world, 2, 2, Some("web"), "created");
        world.apply(Command::Remove {
            request: request(1),
        });
        assert!(!takes_over(&mut world));
        // It may have been started since its node was last heard of.
        let mut world = World::new(3);
        add(&mut world, 1, 1, None, "created");
        world.loses(1);
        assert!(!takes_over(&mut world));
    }

    #[test]
    fn others_stay_off_the_hosts_of_managers() {
        let mut world = World::new(3);
        world.settings.has_ingress = true;
        for number in [1, 2] {
            world.apply(Command::LocateManager {
                manager: ManagerId::from_bytes([number; 16]),
                node: Some(node(number)),
                sockets: None,
            });
        }
        add(&mut world, 1, 1, Some("web"), "created");
        let allowed = |group| {
            let pins = world.view(|view| pins(view, None, [claim(group)].iter()));
            pins.into_iter().next().map(|pin| pin.nodes)
        };
        assert_eq!(allowed(Some("web")), None);
        for group in [None, Some("api")] {
            assert_eq!(allowed(group), Some([node(1), node(3)].into()));
        }
        let nodes = world.view(|view| forwarding_nodes(view, PORT));
        assert_eq!(nodes, [node(1), node(2)].into());
    }
}
