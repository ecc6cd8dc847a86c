//! Chooses the node for a job in the repository that could run anywhere. That node gets the repository's credentials.
//!
//! **Invariant**: a [dedicated](Dedication) node never gets the password, and the key only for a volume of its own, on an
//! admin's request.

use flotilla_model::{NodeId, TeamName};
use flotilla_state::protection;

use super::{has_keeper, keeper_obstacle, peer_obstacle};
use crate::access::dedication::Dedication;
use crate::view::View;

/// What a job reveals to its node, besides the credentials for S3.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Credential {
    /// The master key, which reads all volumes.
    Key,
    /// The password, which also unlocks the cluster's state.
    Password,
}

/// No node can run the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoCapableNode {
    /// None can run a keeper.
    #[error("no node is up that can copy volumes")]
    AllUnable,
    /// Those that can must not get the credentials.
    #[error(
        "only nodes that are dedicated to a team can reach the repository, and they must not get its credentials: add or \
         start another node"
    )]
    AllDedicated,
}

/// Returns the node that opens or lists the repository. `server` is the node that has it, if it is a directory.
pub fn for_repository(
    view: &View<'_>,
    server: Option<NodeId>,
    credential: Credential,
) -> Result<NodeId, NoCapableNode> {
    // The job fails at once, and names the reason.
    if let Some(server) = server.filter(|it| keeper_obstacle(view, *it).is_some()) {
        return Ok(server);
    }
    let dedication = Dedication::of(view);
    let reaches_it = |node| {
        let are_peers = |it| {
            [it, node]
                .iter()
                .all(|it| peer_obstacle(view, *it).is_none())
        };
        server.is_none_or(|it| it == node || are_peers(it))
    };
    let is_trusted = |node| {
        dedication.admits(node, None) || (credential == Credential::Key && has_key(view, node))
    };
    let rank = |node| {
        let is_other = server.is_some_and(|it| it != node);
        (
            !hosts_manager(view, node),
            is_other,
            !has_key(view, node),
            !is_active(view, node),
            !has_keeper(view, node),
        )
    };
    best(view, |node| reaches_it(node) && is_trusted(node), rank)
}

/// Returns the node for a restored volume that has none. A team can use it only on its own nodes, if it has any.
pub fn for_restore(view: &View<'_>, owner: Option<&TeamName>) -> Result<NodeId, NoCapableNode> {
    let dedication = Dedication::of(view);
    let rank = |node| {
        let is_own = owner.is_some_and(|team| dedication.is_for(node, team));
        let is_trusted = hosts_manager(view, node) || has_key(view, node);
        (
            !is_active(view, node),
            !is_own,
            !is_trusted,
            !has_keeper(view, node),
        )
    };
    best(view, |node| dedication.admits(node, owner), rank)
}

/// Returns true if a node's volumes get no scheduled backups, because the first one would give it the repository's key.
/// Teams can set the labels themselves.
pub(super) fn awaits_consent(view: &View<'_>, node: NodeId) -> bool {
    !has_key(view, node) && !Dedication::of(view).admits(node, None)
}

fn best<R: Ord>(
    view: &View<'_>,
    is_allowed: impl Fn(NodeId) -> bool,
    rank: impl Fn(NodeId) -> R,
) -> Result<NodeId, NoCapableNode> {
    let nodes = view.inventory.nodes_by_name().into_iter();
    let able = nodes.map(|it| it.info.id);
    let able = Vec::from_iter(able.filter(|node| keeper_obstacle(view, *node).is_none()));
    let allowed = able.iter().copied().filter(|node| is_allowed(*node));
    allowed
        .min_by_key(|node| rank(*node))
        .ok_or(match able.is_empty() {
            true => NoCapableNode::AllUnable,
            false => NoCapableNode::AllDedicated,
        })
}

/// Returns true if a node has the key already, because it backs up a volume.
fn has_key(view: &View<'_>, node: NodeId) -> bool {
    protection::volumes(view.cluster)
        .any(|it| it.primary() == Some(node) && it.protection.backed_up.is_some())
}

fn hosts_manager(view: &View<'_>, node: NodeId) -> bool {
    view.cluster.node(node).is_some_and(|it| it.is_manager())
}

fn is_active(view: &View<'_>, node: NodeId) -> bool {
    let node = view.cluster.node(node);
    node.is_some_and(|it| it.is_schedulable())
}

#[cfg(test)]
mod tests {
    use flotilla_model::VolumeSpec;
    use flotilla_state::Command;
    use flotilla_state::protection::ProtectionStep;
    use jiff::Timestamp;

    use super::*;
    use crate::view::testing::{World, node, owner};

    /// Returns the nodes for the password with S3 and with a directory on node 1, for a list, and for restores of the
    /// admins, `shop` and `blog`. 0 stands for none.
    fn chosen(world: &World) -> [u8; 6] {
        let all = world.view(|view| {
            [
                for_repository(view, None, Credential::Password),
                for_repository(view, Some(node(1)), Credential::Password),
                for_repository(view, None, Credential::Key),
                for_restore(view, None),
                for_restore(view, owner("shop").as_ref()),
                for_restore(view, owner("blog").as_ref()),
            ]
        });
        all.map(|it| it.map_or(0, |node| node.as_bytes()[0]))
    }

    #[test]
    fn credentials_go_to_a_managers_host_and_never_to_another_owners_node() {
        let mut world = World::with_teams(3);
        assert_eq!(chosen(&world), [1; 6]);
        world.confines("shop", "node.hostname==host1");
        assert_eq!(chosen(&world), [2, 2, 2, 2, 1, 2]);
        world.runs_manager(3);
        assert_eq!(chosen(&world), [3, 3, 3, 3, 1, 3]);
        world.loses(2);
        world.loses(3);
        assert_eq!(chosen(&world), [0, 0, 0, 0, 1, 0]);

        world.adds_volume_for("shop", VolumeSpec::plain("data"), Some(1));
        let name = "data".to_owned();
        let step = ProtectionStep::BackedUp(Timestamp::UNIX_EPOCH);
        world.apply(Command::ProtectVolume { name, step });
        assert_eq!(chosen(&world), [0, 0, 1, 0, 1, 0]);
    }
}
