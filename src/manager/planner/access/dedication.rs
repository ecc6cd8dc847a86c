//! Finds the nodes that are dedicated to teams. Somebody who escapes from a team's container is root there.
//!
//! **Invariant**: the cluster sends such a node nothing of another owner by its own choice.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::extensions::constraint::{Constraint, Key};
use flotilla_model::{NodeId, TeamName};

use crate::scheduler::nodes_meeting;
use crate::view::View;

/// The dedicated nodes, each with its teams.
#[derive(Debug)]
pub struct Dedication(BTreeMap<NodeId, BTreeSet<TeamName>>);

impl Dedication {
    /// Finds the nodes that the constraints of a team single out. A manager's host has all keys anyway, so it never counts.
    pub fn of(view: &View<'_>) -> Self {
        let mut all = BTreeMap::<_, BTreeSet<_>>::new();
        for team in view.cluster.teams() {
            let constraints = team.constraints.iter();
            let constraints =
                Vec::from_iter(constraints.filter_map(|it| Constraint::parse(it).ok()));
            if !constraints.iter().any(names_nodes) {
                continue;
            }
            let nodes = nodes_meeting(view, constraints);
            if nodes.len() == view.cluster.nodes().count() {
                continue;
            }
            for node in nodes {
                if view.cluster.node(node).is_some_and(|it| !it.is_manager()) {
                    all.entry(node).or_default().insert(team.name.clone());
                }
            }
        }
        Self(all)
    }

    /// Returns the dedicated nodes.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }

    /// Returns true if a node may get what belongs to a team, or without one to the admins or the whole cluster.
    pub fn admits(&self, node: NodeId, owner: Option<&TeamName>) -> bool {
        let teams = self.0.get(&node);
        teams.is_none_or(|teams| owner.is_some_and(|it| teams.contains(it)))
    }

    /// Returns true if a node is dedicated to this team.
    pub fn is_for(&self, node: NodeId, team: &TeamName) -> bool {
        self.0.get(&node).is_some_and(|teams| teams.contains(team))
    }

    /// Returns true if a node may get a copy of an owner's data that is on `from`. That reveals nothing new to its teams.
    pub fn admits_copy(&self, node: NodeId, owner: Option<&TeamName>, from: NodeId) -> bool {
        self.admits(node, owner) || self.0.get(&node) == self.0.get(&from)
    }
}

/// Returns false for a constraint that only keeps a team off some nodes, or that asks for a kind of machine.
fn names_nodes(constraint: &Constraint) -> bool {
    !constraint.allows(&[]) && !matches!(constraint.key(), Key::Role | Key::Os | Key::Arch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::testing::{World, node, owner};

    #[test]
    fn only_constraints_that_name_some_nodes_dedicate_them() {
        for (constraint, expected) in [
            ("node.hostname==host3", &[3][..]),
            ("node==/host[23]/", &[2, 3]),
            ("node.hostname!=host3", &[]),
            ("node.hostname==host*", &[]),
            ("node.role==worker", &[]),
            ("node.labels.team==shop", &[]),
            // The manager's host.
            ("node.hostname==host1", &[]),
        ] {
            let mut world = World::with_teams(3);
            world.runs_manager(1);
            world.confines("shop", constraint);
            let found = Vec::from_iter(world.view(Dedication::of).nodes());
            assert_eq!(
                found,
                Vec::from_iter(expected.iter().map(|it| node(*it))),
                "{constraint}"
            );
        }
    }

    #[test]
    fn a_dedicated_node_admits_only_its_team_even_while_it_is_down() {
        let mut world = World::with_teams(3);
        world.confines("shop", "node==/host[23]/");
        world.loses(3);
        let dedication = world.view(Dedication::of);
        let admitted =
            |on| ["", "shop", "blog"].map(|it| dedication.admits(node(on), owner(it).as_ref()));
        assert_eq!(admitted(1), [true; 3]);
        assert_eq!(admitted(3), [false, true, false]);
        let copied = [1, 2].map(|from| dedication.admits_copy(node(3), None, node(from)));
        assert_eq!(copied, [false, true]);
    }
}
