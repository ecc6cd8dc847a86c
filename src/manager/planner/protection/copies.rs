//! Decides which standby copies may be deleted.
//!
//! **Invariant**: a copy goes only if its volume was removed, or if the data is known to be elsewhere.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::extensions::labels;
use flotilla_model::{NodeId, Volume};
use flotilla_protocol::agent::Kind;
use flotilla_protocol::keeper::CopyStatus;
use flotilla_state::{protection, volume_holds, volume_moves};

use super::{Statuses, copy_of, has_keeper, primary_status};
use crate::view::{View, volumes};

/// Returns true if a node's copy of a volume can be deleted: the volume is gone, or its data is safe elsewhere.
pub fn is_obsolete(view: &View<'_>, statuses: &Statuses, node: NodeId, name: &str) -> bool {
    let Some(volume) = view.cluster.volume(name) else {
        // The record may be lost, and the volume may be on a node that is down.
        let is_complete = view.cluster.nodes().all(|it| has_listed(view, it.id));
        let copy = statuses.get(&node).and_then(|it| it.copies.get(name));
        return is_complete
            && volumes::volume_holders(view, name).is_empty()
            && !copy.is_some_and(|it| is_unknown(view, name, it));
    };
    match volume.protection.standby {
        _ if volume.protection.hold.is_some() || is_disputed(view, statuses, node, name) => false,
        // If the move fails, the former standby takes its place again.
        Some(_) if is_displaced(view, node, name) => false,
        Some(standby) => standby.node != node && has_verified_copy(statuses, volume),
        None => volume.primary().is_some_and(|primary| {
            view.is_observable(primary)
                && volumes::has_volume(view, primary, name)
                && (primary == node || !volume.is_replicated())
        }),
    }
}

/// Returns the volumes that are newer than the backup from which the managers were restored, and of which only a standby
/// copy is left.
pub fn of_unknown_volumes(view: &View<'_>, statuses: &Statuses) -> BTreeSet<String> {
    let has_reported = |id| has_listed(view, id) || (view.cluster.is_down(id) && !view.is_up(id));
    let is_last = |(name, copy): &(&String, &CopyStatus)| {
        is_unknown(view, name, copy)
            && view.cluster.volume(name).is_none()
            && view.cluster.nodes().all(|it| has_reported(it.id))
            && volumes::volume_holders(view, name).is_empty()
    };
    let copies = statuses.values().flat_map(|it| &it.copies);
    copies.filter(is_last).map(|it| it.0.clone()).collect()
}

/// Returns the nodes with a copy that restored managers do not know, each with the volume that has its name now.
pub fn forgotten<'a>(
    view: &'a View<'_>,
    statuses: &'a Statuses,
) -> impl Iterator<Item = (NodeId, &'a Arc<Volume>)> {
    statuses.iter().flat_map(move |(node, status)| {
        let unknown = status
            .copies
            .iter()
            .filter(|(name, copy)| is_unknown(view, name, copy));
        unknown.filter_map(|(name, _)| Some((*node, view.cluster.volume(name)?)))
    })
}

/// Returns true if a node has a [forgotten] copy, and the volume of that name is not known to be its original. It may be
/// a new, empty one. A user gives such a copy up by turning the replica off.
pub fn is_disputed(view: &View<'_>, statuses: &Statuses, node: NodeId, name: &str) -> bool {
    let copy = statuses.get(&node).and_then(|it| it.copies.get(name));
    let copy = copy.filter(|it| is_unknown(view, name, it));
    let Some((copy, volume)) = copy.zip(view.cluster.volume(name)) else {
        return false;
    };
    let primary = volume.primary().and_then(|it| statuses.get(&it));
    let found = primary.and_then(|it| it.inspected.get(name)?.as_ref());
    let is_original = found.is_some() && found == copy.identity.as_ref();
    !is_original && !is_given_up(volume)
}

/// Returns true if a user has turned a volume's replica off, and so allows its copies to be deleted.
pub(super) fn is_given_up(volume: &Volume) -> bool {
    volume.protection.overrides.contains_key(labels::REPLICA) && volume.options().replica.is_none()
}

/// Returns true if a volume may get a standby on a node. That would replace a [disputed](is_disputed) copy there,
/// and one elsewhere would later be mistaken for the older one.
pub fn may_begin(view: &View<'_>, statuses: &Statuses, node: NodeId, name: &str) -> bool {
    let may_be_unknown =
        volume_holds::is_unknown(view.cluster, name, 0) && is_silent(view, statuses, node);
    !may_be_unknown
        && !statuses
            .keys()
            .any(|it| is_disputed(view, statuses, *it, name))
}

/// Returns true if a node has a keeper, or should have one, and has not reported.
pub(super) fn is_silent(view: &View<'_>, statuses: &Statuses, node: NodeId) -> bool {
    let has_key = || {
        view.cluster
            .node(node)
            .is_some_and(|it| it.keys.contains_key(&Kind::Keeper))
    };
    !statuses.contains_key(&node) && (has_keeper(view, node) || has_key())
}

/// Returns a problem for each [disputed](is_disputed) copy of a volume.
pub fn disputes(view: &View<'_>, statuses: &Statuses, name: &str) -> Vec<String> {
    let nodes = statuses
        .keys()
        .filter(|it| is_disputed(view, statuses, **it, name));
    let describe = |node: &NodeId| {
        format!(
            "node {} has a standby copy from before the managers were restored, which may have other data. If this volume \
             is not its original, remove the volume, which deletes its data, or its node if that is gone, and run `flotilla volume promote {name}`. \
             To delete the copy instead, run `flotilla volume protect {name} --replica off`",
            view.node_name(*node)
        )
    };
    nodes.map(describe).collect()
}

/// Returns a volume whose original is gone or out of reach, and of which this node has a copy.
pub fn last_on<'a>(view: &View<'_>, statuses: &'a Statuses, node: NodeId) -> Option<&'a str> {
    let is_last = |(name, copy): &(&String, &CopyStatus)| {
        let Some(volume) = view.cluster.volume(name) else {
            return is_unknown(view, name, copy) && volumes::volume_holders(view, name).is_empty();
        };
        let is_original_gone = volume.protection.hold.is_some()
            || volume.primary().is_some_and(|it| !view.is_observable(it))
            || primary_status(statuses, volume).is_some_and(|it| it.is_replaced);
        is_disputed(view, statuses, node, name)
            || (is_original_gone
                && volume.is_kept_in_prunes()
                && !is_obsolete(view, statuses, node, name))
    };
    let mut copies = statuses.get(&node)?.copies.iter();
    let last = copies.find(|it| it.1.age.is_some() && is_last(it));
    last.map(|it| it.0.as_str())
}

/// Returns true if the keeper's volume must outlast the node's removal. It may have the last copy of a volume, or the
/// records by which the node's own volumes are recognised if it is added again.
pub fn must_outlast_node(view: &View<'_>, statuses: &Statuses, node: NodeId) -> bool {
    let is_unreported = |it: &Volume| primary_status(statuses, it).is_none();
    let is_needed = |it: &Volume| {
        let is_standby = it.protection.standby.is_some_and(|it| it.node == node);
        // A keeper with a failing disk may not report its copy.
        it.protection.hold.is_some()
            || (it.location.bound() == Some(node)
                && (it.is_kept_in_prunes() || it.protection.installing.is_some()))
            || (is_standby && is_unreported(it))
    };
    is_silent(view, statuses, node)
        || last_on(view, statuses, node).is_some()
        || protection::volumes(view.cluster).any(|it| is_needed(it))
}

fn is_displaced(view: &View<'_>, node: NodeId, name: &str) -> bool {
    let moving = volume_moves::volume_move_of(view.cluster, name).filter(|it| it.is_copying());
    let former = moving.and_then(|it| *it.former_standbys.get(name)?);
    former.is_some_and(|it| it.node == node)
}

fn is_unknown(view: &View<'_>, name: &str, copy: &CopyStatus) -> bool {
    copy.age.is_some() && volume_holds::is_unknown(view.cluster, name, copy.pairing)
}

fn has_listed(view: &View<'_>, node: NodeId) -> bool {
    let seen = view.inventory.node(node);
    view.is_observable(node) && seen.is_some_and(|it| it.volumes.is_known)
}

fn has_verified_copy(statuses: &Statuses, volume: &Volume) -> bool {
    copy_of(statuses, volume).is_some_and(|it| it.age.is_some() && it.is_verified)
}
