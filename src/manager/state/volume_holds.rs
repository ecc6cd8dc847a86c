//! Commands for [holds](Hold) on volumes whose data is gone, or may be outdated.
//!
//! | hold | begins when | ends when |
//! | --- | --- | --- |
//! | lost | a named volume's node is removed; a node no longer has a protected volume or the data of a bound path; or a recovered state finds only its copy | it is restored or removed, or its node has it again |
//! | unconfirmed | the state is recovered from a backup or from one manager | the nodes have reported where its data is |
//!
//! A user ends either by creating the volume on a node.
//!
//! **Invariant**: a held volume is not newly mounted or moved.

use std::collections::BTreeSet;

use flotilla_model::{
    Arrival, Hold, Node, NodeId, Protection, Standby, Volume, VolumeLocation, VolumeOrigin,
    VolumeSpec,
};
use serde::{Deserialize, Serialize};

use crate::{
    Change, Cluster, DeferredJob, Refusal, deferred, nodes, placements, protection, superseded,
    tasks, volume_moves, volumes,
};

/// Stands for the node of a lost volume. No node can have this name.
const UNKNOWN_NODE: &str = "(unknown)";

/// Where a volume's data is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Whereabouts {
    /// The node with the newest data.
    pub node: NodeId,
    /// The pairing of the last copy that this node has installed.
    pub installed: Option<u64>,
    /// The pairing of the node's standby copy, if that is the only data. It becomes the volume.
    #[serde(default)]
    pub promoted: Option<u64>,
    /// The node with the newest standby copy of that data, and its pairing.
    pub copy: Option<(NodeId, u64)>,
    /// The nodes with older data.
    pub outdated: BTreeSet<NodeId>,
}

impl Whereabouts {
    /// Returns the whereabouts of data that has no copies.
    pub const fn on(node: NodeId) -> Self {
        Self {
            node,
            installed: None,
            promoted: None,
            copy: None,
            outdated: BTreeSet::new(),
        }
    }
}

/// Fails if a volume is held.
pub fn check(cluster: &Cluster, name: &str) -> Result<(), Refusal> {
    let record = cluster.volume(name);
    let volume = || name.to_owned();
    match record.and_then(|it| it.protection.hold.as_ref()) {
        None => Ok(()),
        Some(Hold::Lost { node, .. }) => Err(Refusal::VolumeLost {
            volume: volume(),
            node: node.clone(),
        }),
        Some(Hold::Unconfirmed { .. }) => Err(Refusal::VolumeUnconfirmed { volume: volume() }),
    }
}

/// Fails if one of the volumes is held.
pub fn check_all(
    cluster: &Cluster,
    names: impl IntoIterator<Item = impl AsRef<str>>,
) -> Result<(), Refusal> {
    let mut names = names.into_iter();
    names.try_for_each(|name| check(cluster, name.as_ref()))
}

/// Fails while a volume that is recorded on a node may have newer data elsewhere. Without the node, it would count as lost.
pub fn check_node(cluster: &Cluster, node: NodeId) -> Result<(), Refusal> {
    check_all(cluster, cluster.volumes_on(node).map(|it| &it.spec.name))
}

/// Prepares a recovered state. Holds the volumes that may be on other nodes by now: those that are protected, and those
/// in a move. Moves are not resumed, because they would replace the data at their destinations.
pub fn hold_recovered(cluster: &mut Cluster) {
    let has_copies =
        |own: &Protection| own.standby.is_some() || own.installing.is_some() || own.hold.is_some();
    let known = protection::volumes(cluster).filter(|it| has_copies(&it.protection));
    let known = known.map(|it| it.spec.name.clone());
    cluster.recovered_volumes = Some(known.collect());
    cluster.pairings_since_recovery.clear();
    // A retained volume may be in use again by now.
    cluster.retained_volumes.clear();
    let mut names = volume_moves::abandon_all(cluster);
    names.extend(protection::volumes(cluster).map(|it| it.spec.name.clone()));
    let sources = cluster
        .nodes()
        .flat_map(|it| deferred::deferred_volumes_on(cluster, it.id));
    names.extend(sources.map(str::to_owned));
    let mut is_any_held = false;
    for name in names {
        let volume = cluster.volume(&name);
        let is_in_doubt =
            |it: &Volume| it.location.bound().is_some() && it.protection.hold.is_none();
        let Some(mut volume) = volume.map(|it| Volume::clone(it)).filter(is_in_doubt) else {
            continue;
        };
        let own = &mut volume.protection;
        let pairing = own.installing.or(own.standby.map(|it| it.pairing));
        let since = pairing.unwrap_or_else(|| protection::next_number(cluster, own));
        own.hold = Some(Hold::Unconfirmed { since });
        cluster.put_volume(volume);
        is_any_held = true;
    }
    // A node that was off may have returned since, and may have taken a volume over.
    let off = cluster
        .nodes()
        .filter(|it| is_any_held && it.confirmed_lost);
    for mut node in Vec::from_iter(off.map(|it| Node::clone(it))) {
        node.confirmed_lost = false;
        cluster.put_node(node);
    }
}

/// Returns true if the state comes from a backup, or from one of several managers.
pub const fn was_recovered(cluster: &Cluster) -> bool {
    cluster.recovered_volumes.is_some()
}

/// Returns true if a copy with this pairing is older than a recovery, and the recovered state knew of no such copy.
pub fn is_unknown(cluster: &Cluster, name: &str, pairing: u64) -> bool {
    let known = cluster.recovered_volumes.as_ref();
    known.is_some_and(|it| !it.contains(name)) && is_before_log(cluster, pairing)
}

/// Returns true if a copy [is unknown](is_unknown), or if a lost volume was recorded because of such a copy.
pub fn is_of_forgotten_original(cluster: &Cluster, name: &str, pairing: u64) -> bool {
    let hold = cluster
        .volume(name)
        .and_then(|it| it.protection.hold.as_ref());
    is_unknown(cluster, name, pairing)
        || (matches!(hold, Some(Hold::Lost { node, .. }) if node == UNKNOWN_NODE)
            && is_before_log(cluster, pairing))
}

fn is_before_log(cluster: &Cluster, pairing: u64) -> bool {
    !cluster.pairings_since_recovery.contains(&pairing)
}

pub(super) fn hold_unknown(cluster: &mut Cluster, name: String) -> Change {
    if cluster.volume(&name).is_none()
        && let Some(known) = &mut cluster.recovered_volumes
        && known.insert(name.clone()).is_none()
    {
        let spec = VolumeSpec::plain(&name);
        let origin = VolumeOrigin::Requested;
        let volume = volumes::new_volume(cluster, None, spec, origin);
        cluster.put_volume(lost(&volume, UNKNOWN_NODE.to_owned()));
    }
    Change::Volume(name)
}

/// Returns the record of a volume whose data was on the node with this name.
pub(super) fn lost(volume: &Volume, node: String) -> Volume {
    Volume {
        location: VolumeLocation::Unbound,
        // The record outlives the containers that mount it.
        origin: VolumeOrigin::Requested,
        protection: Protection {
            standby: None,
            // Until a promoted copy is installed, its node has older data or none. No directory has this identity.
            identity: match volume.protection.installing {
                Some(_) => Some(String::new()),
                None => volume.protection.identity.clone(),
            },
            installing: None,
            arrival: None,
            was_lost: volume.protection.backed_up.is_some(),
            hold: Some(Hold::Lost {
                node,
                is_restoring: false,
            }),
            ..volume.protection.clone()
        },
        ..volume.clone()
    }
}

pub(super) fn lose(cluster: &mut Cluster, name: String, node: NodeId) -> Result<Change, Refusal> {
    volume_moves::check_not_moving(cluster, &name)?;
    let users = cluster.volume_users(&name);
    if users > 0 {
        return Err(Refusal::VolumeInUse {
            volume: name,
            users,
        });
    }
    let volume = cluster.volume(&name);
    if let Some(volume) = volume.filter(|it| it.primary() == Some(node)) {
        cluster.put_volume(lost(volume, cluster.node_label(node)));
    }
    Ok(Change::Volume(name))
}

/// Takes a user's word that an unconfirmed volume has its data on another node than the recorded one.
pub(super) fn choose(cluster: &mut Cluster, name: &str, node: NodeId) -> Result<(), Refusal> {
    let is_elsewhere = |it: &Volume| {
        it.protection.hold.is_some() && it.location.bound().is_some_and(|it| it != node)
    };
    if cluster.volume(name).is_some_and(|it| is_elsewhere(it)) {
        locate(cluster, name.to_owned(), &Whereabouts::on(node))?;
    }
    Ok(())
}

/// Ends a hold, because a user or a restore has created the volume on a node.
pub(super) fn end(own: &mut Protection) {
    if let Some(Hold::Lost { is_restoring, .. }) = own.hold.take() {
        own.identity = None;
        own.backup_directory.identity = None;
        own.was_lost &= !is_restoring;
    }
}

pub(super) fn locate(
    cluster: &mut Cluster,
    name: String,
    found: &Whereabouts,
) -> Result<Change, Refusal> {
    let node = nodes::expect_node(cluster, found.node)?.id;
    let before = cluster.volume(&name);
    let Some(before) = before.filter(|it| it.protection.hold.is_some()).cloned() else {
        return Ok(Change::Volume(name));
    };
    let former = before.location.bound().filter(|it| *it != node);
    let mut volume = match before.location.bound() == Some(node) {
        true => Volume::clone(&before),
        false => protection::relocated(&before, node, found.promoted),
    };
    let epoch = protection::next_number(cluster, &before.protection);
    let own = &mut volume.protection;
    own.was_lost &= found.promoted.is_none();
    let recorded = own.standby.map(|it| (it.node, it.pairing));
    let copy = found.copy.filter(|it| cluster.node(it.0).is_some());
    own.identity.take_if(|_| copy.is_some() && copy != recorded);
    // It may have left and returned since the recovered state was saved.
    own.backup_directory.identity = None;
    if let Some(arrival) = &mut own.arrival {
        *arrival = Arrival::Unreported;
    }
    // The keepers may know later epochs than the record.
    own.standby = copy.or(recorded).map(|(node, pairing)| Standby {
        node,
        pairing,
        epoch,
        seal: None,
        flushed: None,
    });
    own.installing = own.installing.filter(|it| Some(*it) > found.installed);
    own.hold = None;
    cluster.put_volume(volume);
    let removal = DeferredJob::RemoveVolume { name: name.clone() };
    cluster.deferred.remove(&(node, removal));
    superseded::forget_volume(cluster, node, &name);
    for other in found.outdated.iter().copied().chain(former) {
        if other != node && cluster.node(other).is_some() {
            cluster.superseded_volumes.insert((other, name.clone()));
        }
    }
    if let Some(former) = former {
        release_users(cluster, former, &name);
    }
    Ok(Change::Volume(name))
}

/// Ends the placements that mount outdated data. Containers other than tasks stay on their node, superseded.
fn release_users(cluster: &mut Cluster, node: NodeId, name: &str) {
    let users = cluster.placements_on(node);
    let users = users.filter(|it| it.volumes.iter().any(|it| it == name));
    for user in Vec::from_iter(users.cloned()) {
        // Neither can fail: the node exists, and the placement has this container or none.
        let _ = match user.container {
            _ if user.belongs_to_task() => {
                tasks::evict(cluster, &user, "its volume has newer data on another node");
                continue;
            }
            Some(id) => superseded::supersede(cluster, user.request, id, node, user.name.clone()),
            None => placements::release(cluster, user.request),
        };
    }
}
