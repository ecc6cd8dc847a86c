//! Finds a team's volumes, and other data that has appeared under their names.

use std::collections::BTreeMap;

use api_compat::protocol::error::ApiError;
use flotilla_model::{NodeId, Team, TeamName, Volume};
use flotilla_state::Object;
use flotilla_state::stray_volumes::volume_watch;

use super::containers_of;
use crate::access::{check_name, refusal};
use crate::requests::node_lists::NodeLists;
use crate::view::{View, volumes};

/// Returns true if a volume, or its copy `NODE/NAME`, is the team's.
pub fn owns_volume(view: &View<'_>, team: &TeamName, reference: &str) -> bool {
    owns_recorded_volume(view, team, reference)
        || (volumes::is_anonymous(reference)
            && anonymous_volumes(view, team).contains_key(reference))
}

/// Like [`owns_volume`], but only by the volume's record.
pub(in crate::access) fn owns_recorded_volume(
    view: &View<'_>,
    team: &TeamName,
    reference: &str,
) -> bool {
    let own = |name: &str| {
        let record = view.cluster.volume(name);
        record.filter(|record| record.team.as_ref() == Some(team))
    };
    let Some((node, name)) = reference.split_once('/') else {
        return own(reference).is_some_and(|record| unrecorded_holders(view, record).is_empty());
    };
    let (Some(record), Some(node)) = (own(name), view.inventory.node_by_reference(node)) else {
        return false;
    };
    // A plugin's volume may have a slash in its name, which would take precedence.
    record.location.nodes().any(|holder| holder == node.info.id) && !volume_exists(view, reference)
}

/// Returns the team's anonymous volumes, with their nodes. Such a volume is the team's for as long as one of its
/// containers mounts it.
pub(in crate::access) fn anonymous_volumes(
    view: &View<'_>,
    team: &TeamName,
) -> BTreeMap<String, NodeId> {
    let mut all = BTreeMap::new();
    for container in containers_of(view, team) {
        let Some(node) = view.inventory.node(container.host.id) else {
            continue;
        };
        for name in &container.volumes {
            let record = view.cluster.volume(name);
            if volumes::is_anonymous(name)
                && node.volumes.has(name)
                && record.is_none_or(|record| record.team.is_none())
            {
                all.insert(name.to_string(), node.info.id);
            }
        }
    }
    all
}

/// Returns the team's volumes as the nodes last listed them.
pub fn volume_lists(view: &View<'_>, team: &TeamName) -> NodeLists {
    let mut names: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    for (name, node) in anonymous_volumes(view, team) {
        names.entry(node).or_default().push(name);
    }
    for volume in view.cluster.volumes_of(team) {
        for node in volume.location.nodes() {
            names
                .entry(node)
                .or_default()
                .push(volume.spec.name.clone());
        }
    }
    NodeLists::selected(view, |node| {
        let own = names.get(&node.info.id).into_iter().flatten();
        own.filter_map(|name| node.volumes.item(name))
            .map(ToOwned::to_owned)
            .collect()
    })
}

fn volume_exists(view: &View<'_>, name: &str) -> bool {
    view.cluster.volume(name).is_some() || view.inventory.nodes().any(|node| node.volumes.has(name))
}

/// Returns the nodes with a volume of this name that the cluster did not create for it, and would take for it. Such a volume
/// has appeared after the name was taken, for example on a new node.
pub(crate) fn unrecorded_holders(view: &View<'_>, record: &Volume) -> Vec<NodeId> {
    if record.location.bound().is_some() || record.protection.hold.is_some() {
        return Vec::new();
    }
    let name = &record.spec.name;
    // An abandoned create may have left a volume on a node that is being watched.
    let is_known = |node: &NodeId| {
        record.location.nodes().any(|at| at == *node)
            || volume_watch(view.cluster, *node, name).is_some()
    };
    let holders = volumes::volume_holders(view, name).into_iter();
    holders
        .map(|node| node.info.id)
        .filter(|node| !is_known(node))
        .collect()
}

/// The name of a team's volume, under which a node has other data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "a team has created volume {0}, and a node has another volume of that name: an admin must decide whose \
     data that is, with `flotilla owner set TEAM volume/{0}` or `flotilla owner unset volume/{0}`"
)]
pub struct ContestedVolume(String);

/// Fails if a team has the name of a volume, and a node has other data under that name. Using the volume would give
/// that data to the team.
pub fn check_uncontested(view: &View<'_>, name: &str) -> Result<(), ContestedVolume> {
    let record = view.cluster.volume(name);
    match record.filter(|it| it.team.is_some() && !unrecorded_holders(view, it).is_empty()) {
        Some(_) => Err(ContestedVolume(name.to_owned())),
        None => Ok(()),
    }
}

/// Fails unless a volume is the team's, or it may create one with this name.
pub fn check_volume(view: &View<'_>, team: &Team, name: &str) -> Result<(), ApiError> {
    if !name.contains('/') && !name.starts_with("flotilla") && owns_volume(view, &team.name, name) {
        return Ok(());
    }
    check_name(view.cluster, team, name)?;
    if view.cluster.owner_of(&Object::Volume(name.to_owned())) == Some(&team.name) {
        check_uncontested(view, name).map_err(|error| ApiError::conflict(error.to_string()))?;
    }
    if volume_exists(view, name) {
        let remedy = "it has another owner, so use another name";
        return Err(refusal(team, format!("volume {name}"), remedy));
    }
    Ok(())
}
