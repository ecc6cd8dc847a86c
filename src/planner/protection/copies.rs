//! Decides which standby copies may be deleted.
//!
//! **Invariant**: a copy goes only if its volume was removed, or if the data is known to be elsewhere.

use std::collections::BTreeSet;

use flotilla_model::{NodeId, Realm, Volume};
use flotilla_state::{protection, volume_holds};
use flotilla_switch_protocol::keeper::CopyStatus;

use super::{Statuses, copy_of, has_keeper, primary_status};
use crate::view::{View, volumes};

/// Returns true if a node's copy of a volume can be deleted: the volume is gone, or its data is safe elsewhere.
pub fn is_obsolete(view: &View<'_>, statuses: &Statuses, node: NodeId, name: &str) -> bool {
    let Some(volume) = view.cluster.volume(Realm::DEFAULT, name) else {
        // The record may be lost, and the volume may be on a node that is down.
        let is_complete = view.cluster.nodes().all(|it| has_listed(view, it.id));
        let copy = statuses.get(&node).and_then(|it| it.copies.get(name));
        return is_complete
            && volumes::volume_holders(view, name).is_empty()
            && !copy.is_some_and(|it| is_unknown(view, name, it));
    };
    match volume.protection.standby {
        _ if volume.protection.hold.is_some() => false,
        Some(standby) => standby.node != node && has_verified_copy(statuses, volume),
        None => volume.primary().is_some_and(|primary| {
            view.is_observable(primary) && (primary == node || !volume.is_replicated())
        }),
    }
}

/// Returns the volumes that are newer than the backup from which the managers were restored, and of which only a standby
/// copy is left.
pub fn of_unknown_volumes(view: &View<'_>, statuses: &Statuses) -> BTreeSet<String> {
    let has_reported = |id| has_listed(view, id) || (view.cluster.is_down(id) && !view.is_up(id));
    let is_last = |(name, copy): &(&String, &CopyStatus)| {
        is_unknown(view, name, copy)
            && view.cluster.nodes().all(|it| has_reported(it.id))
            && volumes::volume_holders(view, name).is_empty()
    };
    let copies = statuses.values().flat_map(|it| &it.copies);
    copies.filter(is_last).map(|it| it.0.clone()).collect()
}

/// Returns a volume whose original is gone or out of reach, and of which this node has a copy.
pub fn last_on<'a>(view: &View<'_>, statuses: &'a Statuses, node: NodeId) -> Option<&'a str> {
    let is_last = |(name, copy): &(&String, &CopyStatus)| {
        let Some(volume) = view.cluster.volume(Realm::DEFAULT, name) else {
            return is_unknown(view, name, copy) && volumes::volume_holders(view, name).is_empty();
        };
        let is_original_gone = volume.protection.hold.is_some()
            || volume.primary().is_some_and(|it| !view.is_observable(it))
            || primary_status(statuses, volume).is_some_and(|it| it.is_replaced);
        is_original_gone && volume.is_kept_in_prunes() && !is_obsolete(view, statuses, node, name)
    };
    let mut copies = statuses.get(&node)?.copies.iter();
    let last = copies.find(|it| it.1.age.is_some() && is_last(it));
    last.map(|it| it.0.as_str())
}

/// Returns true if the keeper's volume must outlast the node's removal. It may have the last copy of a volume, or the
/// records by which the node's own volumes are recognised if it is added again.
pub fn must_outlast_node(view: &View<'_>, statuses: &Statuses, node: NodeId) -> bool {
    let is_silent = has_keeper(view, node) && !statuses.contains_key(&node);
    let is_unreported = |it: &Volume| primary_status(statuses, it).is_none();
    let is_needed = |it: &Volume| {
        let is_standby = it.protection.standby.is_some_and(|it| it.node == node);
        (it.location.bound() == Some(node)
            && (it.is_kept_in_prunes() || it.protection.installing.is_some()))
            || (is_standby && is_unreported(it))
    };
    is_silent
        || last_on(view, statuses, node).is_some()
        || protection::volumes(view.cluster).any(|it| is_needed(it))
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
