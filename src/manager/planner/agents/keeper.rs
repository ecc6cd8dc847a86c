//! Plans the keeper of each node that has a protected volume, a standby copy or a job.
//!
//! **Invariant**: a keeper is removed only after it has reported that it holds nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api_compat::extensions::labels;
use flotilla_model::{Arrival, Hold, NodeId};
use flotilla_protocol::agent::Kind;
use flotilla_protocol::keeper::{Configuration, Job, Location, Peer, Primary, Standby};
use flotilla_state::{protection, superseded, volume_holds};

use super::AgentPlan;
use super::ingress::remote_address;
use crate::protection::{
    Statuses, check_interval, consistency, copies, has_keeper, pause_groups, whereabouts,
};
use crate::view::View;

/// The jobs in progress by ID, each with its node.
pub type Jobs = BTreeMap<String, (NodeId, Job)>;

#[derive(Default)]
struct Draft {
    nodes: BTreeMap<NodeId, Configuration>,
    /// The pairs of nodes that exchange data.
    links: BTreeSet<[NodeId; 2]>,
}

impl Draft {
    fn on(&mut self, node: NodeId) -> &mut Configuration {
        self.nodes.entry(node).or_default()
    }
}

/// Returns the plan. `is_leaving` returns true for a node whose keeper the previous plan has left out.
pub fn plan(
    view: &View<'_>,
    statuses: &Statuses,
    jobs: &Jobs,
    is_leaving: impl Fn(NodeId) -> bool,
) -> AgentPlan {
    let mut draft = Draft::default();
    add_volumes(view, statuses, &mut draft);
    add_unattended(view, is_leaving, &mut draft);
    let unconfirmed = protection::volumes(view.cluster)
        .filter(|it| matches!(it.protection.hold, Some(Hold::Unconfirmed { .. })));
    let unconfirmed: BTreeSet<_> = unconfirmed.map(|it| it.spec.name.clone()).collect();
    for (id, (node, job)) in jobs {
        draft.on(*node).jobs.insert(id.clone(), job.clone());
        if let Some(Location::Directory { node: server, path }) = job.location()
            && let Ok(server) = server.parse()
            && server != *node
        {
            draft.on(server).served_directory = Some(path.clone());
            draft.links.insert([*node, server]);
            // The job would give up while the other keeper starts.
            let is_new = match statuses.get(node) {
                Some(own) => !own.jobs.contains_key(id),
                None => !has_keeper(view, *node),
            };
            // That keeper was idle, and may have been on its way out when the job began.
            let is_running = statuses
                .get(node)
                .is_some_and(|it| it.jobs.get(id) == Some(&None));
            let has_lost_server = is_running && !has_keeper(view, server);
            if (is_new || has_lost_server) && !statuses.contains_key(&server) {
                draft.on(*node).jobs.remove(id);
            }
        }
    }
    let keepers = || {
        view.inventory
            .switches
            .all_agents(Kind::Keeper)
            .map(|it| it.host.id)
    };
    // An idle keeper may have the records by which the original of another's copy is recognised.
    let is_surveying = !unconfirmed.is_empty()
        || (volume_holds::was_recovered(view.cluster)
            && keepers().any(|it| view.is_observable(it) && !statuses.contains_key(&it)));
    for node in keepers() {
        if is_surveying || statuses.get(&node).is_none_or(|it| !it.is_idle()) {
            draft.on(node);
        }
    }
    for [a, b] in std::mem::take(&mut draft.links) {
        draft.on(a).peers.extend(peer(view, b));
        draft.on(b).peers.extend(peer(view, a));
    }
    add_backup_directories(view, &mut draft);
    let complete = |(node, mut own): (NodeId, Configuration)| {
        own.cluster = view.settings.cluster.to_string();
        own.node = node.to_string();
        own.fences_handover = true;
        own.unconfirmed.clone_from(&unconfirmed);
        // A container that is started again might write to outdated data.
        own.boot = statuses
            .get(&node)
            .filter(|_| unconfirmed.is_empty())
            .and_then(|it| it.unconfirmed_boot.clone());
        let superseded = superseded::superseded_volumes_on(view.cluster, node);
        own.superseded = superseded.map(str::to_owned).collect();
        let copies = statuses
            .get(&node)
            .into_iter()
            .flat_map(|it| it.copies.keys());
        own.discarded = copies
            .filter(|it| copies::is_obsolete(view, statuses, node, it))
            .cloned()
            .collect();
        (node, super::Configuration::Keeper(own))
    };
    draft.nodes.into_iter().map(complete).collect()
}

/// Returns the interval at which the leader needs reports, if that is shorter than usual.
pub fn poll_interval(configuration: &Configuration) -> Option<Duration> {
    let is_sealed = configuration.standbys.values().any(|it| it.seal.is_some());
    if is_sealed || !configuration.jobs.is_empty() {
        return Some(Duration::from_millis(150));
    }
    let has_leases = !(configuration.primaries.is_empty() && configuration.standbys.is_empty());
    (has_leases || !configuration.unconfirmed.is_empty()).then_some(Duration::from_secs(1))
}

/// Adds the nodes that may have copies, but no keeper to report them. Someone may have removed its container, or the node
/// may have left the cluster for a while.
fn add_unattended(view: &View<'_>, is_leaving: impl Fn(NodeId) -> bool, draft: &mut Draft) {
    let is_any_lost = protection::volumes(view.cluster)
        .any(|it| matches!(it.protection.hold, Some(Hold::Lost { .. })));
    for node in view.cluster.nodes() {
        let is_missing = node.keys.contains_key(&Kind::Keeper)
            && !has_keeper(view, node.id)
            && !is_leaving(node.id);
        let has_volume = || {
            view.inventory
                .node(node.id)
                .is_some_and(|it| it.volumes.has_keepers)
        };
        if is_missing || (is_any_lost && has_volume()) {
            draft.on(node.id);
        }
    }
}

fn add_volumes(view: &View<'_>, statuses: &Statuses, draft: &mut Draft) {
    for (_, volume) in copies::forgotten(view, statuses) {
        if let Some(node) = volume.primary() {
            draft.on(node).inspected.insert(volume.spec.name.clone());
        }
    }
    let server = protection::repository(view.cluster).map(|it| it.node);
    let groups = pause_groups(view, |it| it.protection.standby.is_some());
    for volume in protection::volumes(view.cluster) {
        let name = &volume.spec.name;
        let options = volume.options();
        // Its keeper remembers that the copy is in place, until the leader has recorded that.
        if let Some(node) = volume.protection.installing.and(volume.location.bound()) {
            draft.on(node);
        }
        if let Some(node) = whereabouts::returned_to(view, volume)
            && whereabouts::needs_inspection(volume)
        {
            draft.on(node).inspected.insert(name.clone());
        }
        let Some(node) = volume.primary() else {
            continue;
        };
        if let Some(server) = server.filter(|_| options.backup.is_some()) {
            draft.on(node).backed_up.insert(name.clone());
            if let Some(server) = server {
                draft.on(server);
            }
        }
        let own = &volume.protection;
        let is_unreported = own.arrival == Some(Arrival::Unreported);
        // A former standby may have a copy, and the keeper's record protects that from a replaced directory.
        if options.replica.is_some()
            && own.arrival.is_some()
            && (is_unreported || own.standby.is_none())
        {
            draft.on(node).inspected.insert(name.clone());
        }
        let Some(standby) = own.standby else {
            continue;
        };
        let group = groups.get(name).and_then(BTreeSet::first).unwrap_or(name);
        let primary = Primary {
            standby: standby.node.to_string(),
            pairing: standby.pairing,
            epoch: protection::needs_lease(view.cluster, volume).then_some(standby.epoch),
            identity: own.identity.clone().or(own.arrived_in()),
            has_just_arrived: is_unreported,
            group: group.clone(),
            interval: options.replica.unwrap_or(Duration::from_hours(1)),
            consistency: consistency(&options),
            check_interval: check_interval(&options),
        };
        let copy = Standby {
            primary: node.to_string(),
            pairing: standby.pairing,
            epoch: standby.epoch,
            seal: standby.seal,
            check_interval: check_interval(&options),
        };
        draft.on(node).primaries.insert(name.clone(), primary);
        // The standby may have been promoted, and must then not grant a lease.
        if volume.protection.hold.is_none() {
            draft.on(standby.node).standbys.insert(name.clone(), copy);
        }
        draft.links.insert([node, standby.node]);
    }
}

/// Has the keepers report the directories of the volumes that have, or are about to get, a backup. A keeper stays between
/// manual backups too, because its records would go with it, unless a user has turned the backups off.
fn add_backup_directories(view: &View<'_>, draft: &mut Draft) {
    for volume in protection::volumes(view.cluster).filter(|it| it.protection.backed_up.is_some()) {
        let is_off = volume.options().backup.is_none()
            && volume.protection.overrides.contains_key(labels::BACKUP);
        if let Some(node) = volume
            .primary()
            .filter(|it| !is_off || draft.nodes.contains_key(it))
        {
            draft.on(node).inspected.insert(volume.spec.name.clone());
        }
    }
    for own in draft.nodes.values_mut() {
        for job in own.jobs.values() {
            if let Job::Backup(_, sources) = job {
                own.inspected.extend(sources.keys().cloned());
            }
        }
    }
}

fn peer(view: &View<'_>, id: NodeId) -> Option<(String, Peer)> {
    let node = view.cluster.node(id)?;
    let peer = Peer {
        name: node.name.to_string(),
        address: remote_address(view, id).unwrap_or_default().to_owned(),
        key: node.keys.get(&Kind::Keeper)?.keys.current,
    };
    Some((id.to_string(), peer))
}
