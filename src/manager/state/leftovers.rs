//! The containers that need a last change when their node is removed.
//!
//! **Invariant**: a leftover stays recorded until its engine has confirmed the change, or is a node again.

use api_compat::containers::restart_policy::RestartPolicy;
use api_compat::extensions::labels;
use flotilla_model::{Availability, ContainerId, NodeId, Placement, Volume};
use serde::{Deserialize, Serialize};

use crate::{Change, Cluster, Retired, deferred, nodes};

/// A container on a removed node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftover {
    /// The container.
    pub container: ContainerId,
    /// The restart policy that the cluster has applied instead of the engine.
    pub restart: Option<RestartPolicy>,
    /// Its work may continue on another node, so it must not run here.
    pub must_stop: bool,
}

impl Leftover {
    /// Returns the restart policy that the container is left with. `current` is the one that its engine has.
    ///
    /// One that must stop must not start with its engine either. Only `unless-stopped` ensures that, and only after a stop
    /// request has ended the container.
    pub fn policy(&self, current: RestartPolicy, was_stopped: bool) -> RestartPolicy {
        let given_back = self.restart.filter(|_| was_stopped || !self.must_stop);
        match (given_back.unwrap_or(current), self.must_stop) {
            (RestartPolicy::Always, true) => RestartPolicy::UnlessStopped,
            (RestartPolicy::OnFailure { .. }, true) => RestartPolicy::No,
            (policy, _) => policy,
        }
    }
}

/// Returns the leftovers that the removal of a node would have.
pub fn on(cluster: &Cluster, node: NodeId) -> Vec<Leftover> {
    let placed = cluster.placements_on(node).filter_map(|placement| {
        let is_task = placement.belongs_to_task();
        let leftover = Leftover {
            container: placement.container?,
            restart: placement.if_lost.exclusive.filter(|_| !is_task),
            must_stop: match is_task {
                true => placement.holds_resources,
                false => is_writer(cluster, placement),
            },
        };
        (leftover.must_stop || leftover.restart.is_some()).then_some(leftover)
    });
    // These were removed or replaced while the node was down.
    let removed = deferred::deferred_removals_on(cluster, node).filter_map(|tombstone| {
        Some(Leftover {
            container: tombstone.container?,
            restart: None,
            must_stop: true,
        })
    });
    placed.chain(removed).collect()
}

/// Returns true if a container's protected volume or exclusive work may continue on another node once its own is removed.
pub fn is_writer(cluster: &Cluster, placement: &Placement) -> bool {
    let volumes = || placement.volumes.iter().filter_map(|it| cluster.volume(it));
    let is_copied = |volume: &Volume| {
        let options = volume.options();
        options.replica.is_some() || options.backup.is_some()
    };
    let has_manual_backups = |volume: &Volume| {
        let own = &volume.protection;
        own.backed_up.is_some() && !own.overrides.contains_key(labels::BACKUP)
    };
    let is_movable =
        placement.if_lost.exclusive.is_some() && volumes().all(|it| it.primary().is_none());
    // `flotilla uninstall` pauses all nodes and ends all copies first, so that the containers keep running.
    let has_other_node = || {
        let mut others = cluster.nodes().filter(|it| it.id != placement.node);
        others.any(|it| it.availability == Availability::Active)
    };
    volumes().any(|it| is_copied(it))
        || ((is_movable || volumes().any(|it| has_manual_backups(it))) && has_other_node())
}

/// Returns true if the state would accept the forced removal of a node.
pub fn may_remove(cluster: &Cluster, node: NodeId) -> bool {
    nodes::remove_node(&mut cluster.clone(), node, true).is_ok()
}

/// Returns the removed engines that have leftovers, by endpoint.
pub fn pending(cluster: &Cluster) -> impl Iterator<Item = (&String, &Retired)> {
    let retired = cluster.retired.iter();
    retired.filter(|(_, it)| !it.leftovers.is_empty())
}

pub(super) fn settle(cluster: &mut Cluster, endpoint: String, done: &[ContainerId]) -> Change {
    if let Some(retired) = cluster.retired.get_mut(&endpoint) {
        retired.leftovers.retain(|it| !done.contains(&it.container));
    }
    Change::EngineRetired(endpoint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_writer_does_not_start_with_its_engine() {
        let parse = |text: &str| text.parse::<RestartPolicy>().expect("a policy");
        for (must_stop, restart, current, was_stopped, expected) in [
            (false, Some("always"), "no", false, "always"),
            (false, Some("on-failure:3"), "no", false, "on-failure:3"),
            (true, Some("always"), "no", true, "unless-stopped"),
            (true, Some("always"), "no", false, "no"),
            (
                true,
                Some("always"),
                "unless-stopped",
                false,
                "unless-stopped",
            ),
            (true, None, "always", true, "unless-stopped"),
            (true, None, "on-failure", true, "no"),
        ] {
            let leftover = Leftover {
                container: ContainerId::from_bytes([1; 32]),
                restart: restart.map(parse),
                must_stop,
            };
            let policy = leftover.policy(parse(current), was_stopped);
            assert_eq!(policy, parse(expected), "{leftover:?} with {current}");
        }
    }
}
