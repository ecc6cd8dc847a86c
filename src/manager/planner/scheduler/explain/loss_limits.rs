//! Corrects the simulated loss of a node for what the scheduler does not see: the managers' majority, and the state of
//! standby copies.
//!
//! **Invariant**: a plan shows a move only if it would happen without an operator.

use flotilla_model::admin_api::{Loss, Moved, Stranded};
use flotilla_model::{ManagerId, NodeId};

use crate::protection::{Statuses, failover};
use crate::view::View;

/// Strands what could not move if the node were lost now. Only the leader has the `statuses` of the keepers.
pub fn limit_loss(
    view: &View<'_>,
    loss: &mut Loss,
    node: NodeId,
    voters: &[ManagerId],
    statuses: Option<&Statuses>,
) {
    loss.warning = without_majority(view, node, voters);
    let obstacle = |moved: &Moved| {
        if loss.warning.is_some() {
            return Some("no manager could move it".to_owned());
        }
        let mut volumes = moved
            .volumes
            .iter()
            .filter_map(|it| view.cluster.volume(it));
        volumes
            .find_map(|volume| failover::why_not_if_lost(view, statuses?, volume))
            .map(|why| why.to_string())
    };
    let obstacles: Vec<_> = loss.movable.iter().map(obstacle).collect();
    for (moved, obstacle) in std::mem::take(&mut loss.movable).into_iter().zip(obstacles) {
        match obstacle {
            Some(why) => loss.stranded.push(Stranded {
                container: moved.container,
                why,
                is_job: false,
            }),
            None => loss.movable.push(moved),
        }
    }
    loss.stranded.sort_by(|a, b| a.container.cmp(&b.container));
}

/// Returns a warning if the managers would have no majority without the node's host.
fn without_majority(view: &View<'_>, node: NodeId, voters: &[ManagerId]) -> Option<String> {
    let hosts = || {
        voters
            .iter()
            .filter_map(|it| view.cluster.node_of_manager(*it))
    };
    let name = &hosts().find(|host| host.id == node)?.name;
    let all = voters.len();
    let lost = hosts()
        .filter(|host| host.id == node || host.is_down())
        .count();
    let effect = "nothing would move, and tasks would not restart, until";
    match all {
        1 => Some(format!(
            "The only voting manager runs on {name}: {effect} it is back"
        )),
        _ => (2 * lost >= all).then(|| {
            format!(
                "Only {} of {all} voting managers would be left: {effect} most are back",
                all - lost
            )
        }),
    }
}

#[cfg(test)]
mod tests {
    use flotilla_model::Resources;
    use flotilla_state::Command;

    use super::*;
    use crate::view::testing::{World, node};

    /// Returns whether a container could leave node 1. `hosts` has the node of each voter, or 0 if it is on none.
    fn can_move(hosts: &[u8], down: Option<u8>) -> bool {
        let mut world = World::swarm(&[Resources::ZERO; 3]);
        let voters: Vec<_> = (1..)
            .zip(hosts)
            .map(|(id, _)| ManagerId::from_bytes([id; 16]))
            .collect();
        for (manager, host) in voters.iter().zip(hosts).filter(|(_, host)| **host > 0) {
            world.apply(Command::LocateManager {
                manager: *manager,
                node: Some(node(*host)),
                sockets: None,
            });
        }
        if let Some(down) = down {
            let reason = "off".to_owned();
            world.apply(Command::MarkNodeDown {
                node: node(down),
                reason,
            });
        }
        let mut loss = Loss {
            movable: vec![Moved {
                container: "web".to_owned(),
                node: "host2".to_owned(),
                volumes: Vec::new(),
                without: None,
            }],
            ..Loss::default()
        };
        world.view(|view| limit_loss(view, &mut loss, node(1), &voters, None));
        assert_eq!(loss.warning.is_some(), loss.stranded.len() == 1);
        loss.movable.len() == 1
    }

    #[test]
    fn nothing_moves_without_a_majority_of_managers() {
        for (hosts, down, expected) in [
            (&[0][..], None, true),
            (&[2], None, true),
            (&[1], None, false),
            (&[1, 2, 3], None, true),
            (&[1, 1, 0], None, false),
            (&[1, 2, 3], Some(3), false),
        ] {
            assert_eq!(can_move(hosts, down), expected, "{hosts:?} {down:?}");
        }
    }
}
