//! Decides which removed volumes are [retained](retained_volumes), and for how long.

use std::time::Duration;

use api_compat::extensions::labels::COMPOSE_PROJECT;
use flotilla_model::NodeId;
use flotilla_model::files::Storage;
use flotilla_state::{Command, retained_volumes};

use super::{compose, keeper_obstacle};
use crate::reconcile::Action;
use crate::view::View;

/// The longest wait, after which the clock is read again.
const MAX_REQUEUE_DELAY: Duration = Duration::from_mins(1);

/// Returns the node that retains a volume if a user removes it now. A bound path is left out, because it is removed
/// only to start over with the client's files. `is_recreated`: see [`may_be_recreated`].
pub fn node_for(view: &View<'_>, name: &str, is_recreated: bool) -> Option<NodeId> {
    let volume = view.cluster.volume(name)?;
    let node = volume.primary()?;
    let seen = view.inventory.node(node)?;
    (retained_volumes::is_enabled(view.cluster)
        && (volume.is_kept_in_prunes() || is_recreated)
        && Storage::of_volume(name).is_none()
        && (seen.volumes.has(name) || !view.is_observable(node)))
    .then_some(node)
}

/// Returns true if Compose may be removing a volume in order to recreate it, which it offers when it finds new labels. Only `down`
/// also removes the project's networks. Without a keeper, the old volume could not give up its name.
pub fn may_be_recreated(view: &View<'_>, name: &str) -> bool {
    view.cluster.volume(name).is_some_and(|volume| {
        let labels = volume.spec.labels.as_ref();
        let project = labels.and_then(|it| it.get(COMPOSE_PROJECT));
        let has_keeper = |node| keeper_obstacle(view, node).is_none();
        !volume.is_kept_in_prunes()
            && compose::key(volume).is_some()
            && volume.primary().is_some_and(has_keeper)
            && project.is_some_and(|it| view.cluster.networks_of_group(it).next().is_some())
    })
}

/// A retained volume that gives up its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Renaming {
    /// Its node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its next name, which is the same in every attempt.
    pub to: String,
}

/// Returns what to rename if no node fits a container with these volumes. Only a volume that has no node yet needs that.
pub fn renamings(view: &View<'_>, names: &[&str]) -> Vec<Renaming> {
    let is_new = |name: &str| {
        let record = view.cluster.volume(name);
        record.is_none_or(|it| it.location.bound().is_none() && it.protection.hold.is_none())
    };
    let nodes = view.inventory.nodes().filter(|it| it.is_up());
    let on_node = |node: NodeId| {
        let retained = retained_volumes::on(view.cluster, node);
        retained
            .filter(|(name, _)| names.contains(name) && is_new(name))
            .map(move |(name, since)| Renaming {
                node,
                name: name.to_owned(),
                to: format!("{name}.removed-{}", since.as_second()),
            })
    };
    nodes.flat_map(|it| on_node(it.info.id)).collect()
}

/// Ends the retention of a node's volumes once it is due.
pub(crate) fn expiry(view: &View<'_>, node: NodeId) -> Vec<Action> {
    let mut actions = Vec::new();
    let mut waits = Vec::new();
    for (name, since) in retained_volumes::on(view.cluster, node) {
        let age = Duration::try_from(view.now.duration_since(since)).unwrap_or_default();
        let remaining = view.policy().keep_replaced.saturating_sub(age);
        if remaining.is_zero() {
            let name = name.to_owned();
            actions.push(Action::Commit(Command::ExpireVolume { node, name }));
        } else {
            waits.push(remaining.min(MAX_REQUEUE_DELAY));
        }
    }
    actions.extend(waits.into_iter().min().map(Action::Requeue));
    actions
}
