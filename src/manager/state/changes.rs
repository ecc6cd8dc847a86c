//! Comparisons of two states. They skip the parts that both states share.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_model::{
    Availability, FileId, Network, NetworkId, NodeId, Owner, Placement, Protocol, RequestId,
    ServiceId, Tag, Task, VolumeMove,
};
use imbl::ordmap::DiffItem;
use imbl::ordset::DiffItem as SetDiffItem;

use crate::{Cluster, Replaced, key, routed_containers, service_addresses};

/// Returns true if certificates were signed or revoked between these two states.
pub fn certificates_differ(cluster: &Cluster, other: &Cluster) -> bool {
    !cluster.certificates.ptr_eq(&other.certificates)
}

/// Returns true if the rights of an account on the managers' hosts may differ.
pub fn users_differ(cluster: &Cluster, other: &Cluster) -> bool {
    !cluster.users.ptr_eq(&other.users)
        || cluster.policy().refuses_unlisted_users != other.policy().refuses_unlisted_users
}

/// Returns the nodes that were added, changed or removed since `before`. Linear in the number of changes.
pub fn updated_nodes(cluster: &Cluster, before: &Cluster) -> Vec<NodeId> {
    let nodes = before.nodes.diff(&cluster.nodes);
    nodes.map(|item| key(&item)).collect()
}

/// Returns true if a protected volume or the backup repository differs from `before`.
pub fn protection_differs(cluster: &Cluster, before: &Cluster) -> bool {
    let now = &cluster.index.protected_volumes;
    let then = &before.index.protected_volumes;
    let is_protected = |name| now.contains(&name) || then.contains(&name);
    let volumes = || before.volumes.diff(&cluster.volumes).map(|item| key(&item));
    cluster.repository != before.repository
        || (!(now.is_empty() && then.is_empty()) && volumes().any(is_protected))
}

/// Returns true if a placement has gained or lost a published port since `before`.
pub fn publishers_differ(cluster: &Cluster, before: &Cluster) -> bool {
    !cluster.ports().has_same_publishers(before.ports())
}

/// Returns true if a node has gained or lost a scoped socket since `before`.
pub fn sockets_differ(cluster: &Cluster, before: &Cluster) -> bool {
    let mut changes = before.index.sockets.diff(&cluster.index.sockets);
    changes.any(|item| !matches!(item, DiffItem::Update { .. }))
}

/// Returns the tags that differ from `before`: each as it was, and as it is.
pub fn tags<'a>(cluster: &'a Cluster, before: &'a Cluster) -> impl Iterator<Item = &'a Arc<Tag>> {
    let items = before.tags.diff(&cluster.tags);
    items.flat_map(|item| match item {
        DiffItem::Add(_, tag) | DiffItem::Remove(_, tag) => vec![tag],
        DiffItem::Update { old, new } => vec![old.1, new.1],
    })
}

/// Returns the secrets and configs that differ from `before`.
pub fn files(cluster: &Cluster, before: &Cluster) -> Vec<FileId> {
    let files = before.files.diff(&cluster.files);
    files.map(|item| key(&item)).collect()
}

/// Returns the nodes that differ from `before`, in themselves or in the resources that their placements hold.
/// Linear in the number of changes.
pub fn nodes(cluster: &Cluster, before: &Cluster) -> BTreeSet<NodeId> {
    if cluster.policy() != before.policy() || cluster.measures_usage() != before.measures_usage() {
        return cluster
            .nodes
            .keys()
            .chain(before.nodes.keys())
            .copied()
            .collect();
    }
    let nodes = before.nodes.diff(&cluster.nodes).map(|item| key(&item));
    let totals = before.index.totals.diff(&cluster.index.totals);
    let generic = before.index.generic.diff(&cluster.index.generic);
    nodes
        .chain(crate::monitoring::changed_nodes(cluster, before))
        .chain(totals.map(|item| key(&item)))
        .chain(generic.map(|item| key(&item).0))
        .collect()
}

/// Returns the placements that differ from `before`. Removed placements appear as they were. Linear in the number
/// of changes.
pub fn placements<'a>(
    cluster: &'a Cluster,
    before: &'a Cluster,
) -> impl Iterator<Item = &'a Arc<Placement>> {
    before.placements.diff(&cluster.placements).map(latest)
}

/// Returns the placements with a volume that has gained or lost its fencing since `before`.
pub fn refenced<'a>(cluster: &'a Cluster, before: &'a Cluster) -> Vec<&'a Arc<Placement>> {
    let mut users = Vec::new();
    for item in before.volumes.diff(&cluster.volumes) {
        if let DiffItem::Update { old, new } = item
            && old.1.options().is_fenced() != new.1.options().is_fenced()
            && let Some(node) = new.1.primary()
        {
            let there = cluster.placements_on(node);
            users.extend(there.filter(|it| it.volumes.contains(&new.1.spec.name)));
        }
    }
    users
}

/// Returns the ingress ports of the routed containers that differ from `before`.
pub fn routed_ports(cluster: &Cluster, before: &Cluster) -> BTreeSet<(Protocol, u16)> {
    let mut routed = cluster
        .routed_containers()
        .chain(before.routed_containers());
    if routed.next().is_none() {
        return BTreeSet::new();
    }
    placements(cluster, before)
        .flat_map(|placement| routed_containers::ports(placement))
        .collect()
}

/// Returns the records of replaced containers that differ from `before`. Linear in the number of changes.
pub fn replaced<'a>(
    cluster: &'a Cluster,
    before: &'a Cluster,
) -> impl Iterator<Item = &'a Replaced> {
    before.replaced.diff(&cluster.replaced).map(latest)
}

/// Returns the networks that differ from `before`. Linear in the number of changes.
pub fn networks<'a>(
    cluster: &'a Cluster,
    before: &'a Cluster,
) -> impl Iterator<Item = &'a Arc<Network>> {
    before.networks.diff(&cluster.networks).map(latest)
}

/// Returns the nodes that need reconciling because of changes since `before`. Linear in the number of changes.
/// `changed` is the result of [`placements`].
pub fn nodes_to_reconcile(
    cluster: &Cluster,
    before: &Cluster,
    changed: &[&Arc<Placement>],
) -> BTreeSet<NodeId> {
    let mut nodes: BTreeSet<_> = before
        .nodes
        .diff(&cluster.nodes)
        .map(|item| key(&item))
        .collect();
    if cluster.policy() != before.policy() {
        nodes.extend(cluster.nodes.keys());
    }
    let deferred = before.deferred.diff(&cluster.deferred);
    nodes.extend(deferred.map(|item| match item {
        SetDiffItem::Add((node, _)) | SetDiffItem::Remove((node, _)) => *node,
    }));
    let watched = before.watched_volumes.diff(&cluster.watched_volumes);
    nodes.extend(watched.map(|item| key(&item).0));
    let retained = before.retained_volumes.diff(&cluster.retained_volumes);
    nodes.extend(retained.map(|item| key(&item).0));
    for placement in changed {
        let node = cluster.node(placement.node);
        let is_drained = node.is_some_and(|node| node.availability == Availability::Drain);
        // A container on a drained node may just have become movable: it was started, or its create spec was
        // stored.
        if is_drained || !placement.networks.is_empty() || !placement.volumes.is_empty() {
            nodes.insert(placement.node);
        }
    }
    nodes.extend(volume_moves(cluster, before).map(|one| one.from));
    for item in before.networks.diff(&cluster.networks) {
        let id = key(&item);
        let bound = [before, cluster].map(|cluster| cluster.network(id).and_then(|n| n.node()));
        nodes.extend(bound.into_iter().flatten());
    }
    nodes
}

/// Returns the overlay networks that may have changed since `before`: their records, their containers' placements,
/// or their nodes. `placements` is the result of [`placements`].
pub fn overlays(
    cluster: &Cluster,
    before: &Cluster,
    placements: &[&Arc<Placement>],
) -> BTreeSet<NetworkId> {
    let records = before.networks.diff(&cluster.networks);
    let mut changed: BTreeSet<_> = records.map(|item| key(&item)).collect();
    for placement in placements {
        changed.extend(&placement.networks);
    }
    changed.extend(service_addresses::service_networks_changed_since(
        cluster, before,
    ));
    for item in before.nodes.diff(&cluster.nodes) {
        let node = key(&item);
        let has_it = |network: &&Arc<Network>| {
            let overlay = network.overlay.as_ref();
            overlay.is_some_and(|overlay| overlay.numbers.contains_key(&node))
        };
        changed.extend(cluster.networks().filter(has_it).map(|network| network.id));
    }
    changed.retain(|id| {
        cluster
            .network(*id)
            .is_some_and(|network| network.is_overlay())
    });
    changed
}

/// Returns the services that were added, changed or removed since `before`. Linear in the number of changes.
pub fn updated_services(cluster: &Cluster, before: &Cluster) -> BTreeSet<ServiceId> {
    let services = before.services.diff(&cluster.services);
    services.map(|item| key(&item)).collect()
}

/// Returns the services that need reconciling because they, their tasks or nodes changed since `before`. Linear in
/// the number of changes, and in the number of services if a node changed.
pub fn services(cluster: &Cluster, before: &Cluster) -> BTreeSet<ServiceId> {
    let mut changed = updated_services(cluster, before);
    let tasks = before.tasks.diff(&cluster.tasks);
    changed.extend(tasks.map(|item| key(&item).0));
    let has_tasks = !(cluster.tasks.is_empty() && before.tasks.is_empty());
    for placement in has_tasks
        .then(|| placements(cluster, before))
        .into_iter()
        .flatten()
    {
        if let Owner::Task { service, .. } = &placement.owner {
            changed.insert(*service);
        }
    }
    if !cluster.services.is_empty() && affects_all_services(cluster, before) {
        changed.extend(cluster.services.keys());
    }
    changed
}

/// Returns true if a setting or a node has changed since `before`.
pub fn affects_all_services(cluster: &Cluster, before: &Cluster) -> bool {
    cluster.policy() != before.policy() || !updated_nodes(cluster, before).is_empty()
}

/// Returns the tasks that differ from `before`. Removed tasks appear as they were.
pub fn tasks<'a>(cluster: &'a Cluster, before: &'a Cluster) -> impl Iterator<Item = &'a Arc<Task>> {
    before.tasks.diff(&cluster.tasks).map(latest)
}

/// Returns the old and new value of each task that was modified since `before`.
pub fn updated_tasks<'a>(
    cluster: &'a Cluster,
    before: &'a Cluster,
) -> impl Iterator<Item = (&'a Arc<Task>, &'a Arc<Task>)> {
    before
        .tasks
        .diff(&cluster.tasks)
        .filter_map(|item| match item {
            DiffItem::Update { old, new } => Some((old.1, new.1)),
            DiffItem::Add(..) | DiffItem::Remove(..) => None,
        })
}

/// Returns the volume moves that differ from `before`.
pub fn volume_moves<'a>(
    cluster: &'a Cluster,
    before: &'a Cluster,
) -> impl Iterator<Item = &'a Arc<VolumeMove>> {
    before.volume_moves.diff(&cluster.volume_moves).map(latest)
}

/// Returns the containers whose volume moves differ from `before`.
pub fn waiting_containers(cluster: &Cluster, before: &Cluster) -> BTreeSet<RequestId> {
    let changed = volume_moves(cluster, before);
    changed
        .flat_map(|one| one.running.keys().copied())
        .collect()
}

/// Returns the new value, or the old one if it was removed.
fn latest<'a, K, V>(item: DiffItem<'a, 'a, K, V>) -> &'a V {
    match item {
        DiffItem::Add(_, value)
        | DiffItem::Remove(_, value)
        | DiffItem::Update {
            new: (_, value), ..
        } => value,
    }
}
