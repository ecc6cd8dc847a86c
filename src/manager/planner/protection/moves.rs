//! Decides which volumes the keepers move. The destination becomes their standby, and installs its copy.

use std::collections::BTreeSet;

use flotilla_model::{NodeId, VolumeMove};
use flotilla_protocol::agent::Kind;
use flotilla_state::{retained_volumes, volume_moves};

use super::{Statuses, keeper_obstacle, peer_obstacle};
use crate::view::View;

/// Returns the volumes that need the destination as their standby. The others have it already, or move as archives.
pub fn to_pair(view: &View<'_>, moving: &VolumeMove) -> BTreeSet<String> {
    let has_keepers = view.settings.moves_through_keepers
        && volume_moves::may_lend_standby(view.cluster)
        && keeper_obstacle(view, moving.from).is_none()
        && peer_obstacle(view, moving.to).is_none();
    let is_unpaired = |name: &&String| {
        view.cluster.volume(name).is_some_and(|volume| {
            volume.spec.check_protectable().is_ok()
                && volume
                    .protection
                    .standby
                    .is_none_or(|it| it.node != moving.to)
        })
    };
    let volumes = moving.volumes.iter().filter(|_| has_keepers);
    volumes.filter(is_unpaired).cloned().collect()
}

/// Returns true if a node's keeper reports, and other keepers can be told its key.
pub fn is_ready(view: &View<'_>, statuses: &Statuses, node: NodeId) -> bool {
    let known = view.cluster.node(node);
    let key = known.and_then(|it| it.keys.get(&Kind::Keeper));
    key.zip(statuses.get(&node))
        .is_some_and(|(key, status)| key.keys.current == status.key)
}

/// Describes what a completed move has left out.
pub fn losses(view: &View<'_>, moved: &VolumeMove) -> Option<String> {
    let first = moved.archived.first()?;
    let names = Vec::from_iter(moved.archived.iter().map(String::as_str)).join(", ");
    let original = match retained_volumes::is_enabled(view.cluster) {
        true => format!(
            "From a minute after the move, the original is listed as {}/{first} for keep-replaced",
            view.node_name(moved.from)
        ),
        false => "The original is deleted in a minute, because keep-replaced is 0".to_owned(),
    };
    Some(format!(
        "no keeper could copy {names}, so ACLs and user attributes are missing on {}. {original}",
        view.node_name(moved.to)
    ))
}
