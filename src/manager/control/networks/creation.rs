//! Decides what to commit for a client's request to create a network.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use flotilla_model::NetworkId;
use flotilla_planner::requests::networks::new_network::NewNetwork;
use flotilla_planner::view::{View, overlay};
use flotilla_state::Command;

use crate::Error;

/// Returns the command for a create. If the request is repeated and its network has been removed since, the command
/// only confirms the removal. The state cannot decide that, because adopted containers may bring a removed network
/// back.
pub(super) fn creation(
    view: &View<'_>,
    id: NetworkId,
    new: &NewNetwork,
    managers: &[Ipv4Addr],
    random: u32,
) -> Result<Command, Error> {
    if view.cluster.is_network_removed(id) {
        return Ok(Command::RemoveNetwork {
            network: id,
            at_rest: BTreeSet::new(),
        });
    }
    let none_left = || {
        let pool = view.cluster.policy().overlay_pool;
        Error::Conflict(format!(
            "no subnet of {pool} is free for network {}: choose one with --subnet, or set another `overlay-pool`",
            new.name
        ))
    };
    let choose =
        |wanted| overlay::new_overlay(view, wanted, managers, random).ok_or_else(none_left);
    let overlay = new.overlay.as_ref().map(choose).transpose()?;
    Ok(Command::AddNetwork {
        network: id,
        name: new.name.clone(),
        spec: new.spec.clone(),
        group: new.group.clone(),
        node: new.node.filter(|_| overlay.is_none()),
        overlay,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_planner::view::testing::{World, network};

    /// Returns true if the network exists after the create.
    fn create(world: &mut World, id: NetworkId) -> bool {
        let new = NewNetwork {
            name: "back".to_owned(),
            spec: "{}".to_owned(),
            group: None,
            node: None,
            overlay: None,
        };
        let command = world.view(|view| creation(view, id, &new, &[], 0));
        world.apply(command.expect("a command"));
        world.view(|view| view.cluster.network(id).is_some())
    }

    #[test]
    fn a_repeated_create_does_not_undo_a_removal() {
        let mut world = World::new(1);
        assert!(create(&mut world, network(1)));
        assert!(create(&mut world, network(1)));
        world.apply(Command::RemoveNetwork {
            network: network(1),
            at_rest: BTreeSet::new(),
        });
        assert!(!create(&mut world, network(1)));
        assert!(create(&mut world, network(2)));
    }
}
