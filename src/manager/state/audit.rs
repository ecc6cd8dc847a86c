//! Checks the invariants of a cluster. The simulator does so after every step, an operator on request.

use std::collections::BTreeSet;

use derive_more::Display;
use flotilla_model::{
    Name, NameHolder, Network, NetworkBinding, Node, NodeId, Overlay, Placement, SubnetLayout,
    Task, Volume, VolumeLocation, VolumeOrigin,
};

use crate::index::{Index, names, volumes};
use crate::node_numbers::MAX_RETIRED_NUMBERS;
use crate::ports::held;
use crate::task_ports::{self, TaskPort};
use crate::tombstones::Tombstones;
use crate::{Cluster, DeferredJob, FEATURE_LEVEL};

/// The description of a violated invariant.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
pub struct Broken(String);

/// Lists all broken invariants. Scans the whole cluster.
pub fn audit(cluster: &Cluster) -> Vec<Broken> {
    let mut violations = Vec::new();
    let report = &mut |text: String| violations.push(Broken(text));
    audit_whole(cluster, report);
    cluster
        .nodes()
        .for_each(|it| audit_node(cluster, it, report));
    audit_retired(cluster, report);
    cluster
        .networks()
        .for_each(|it| audit_network(cluster, it, report));
    audit_tags(cluster, report);
    cluster
        .volumes()
        .for_each(|it| audit_volume(cluster, it, report));
    audit_volume_moves(cluster, report);
    audit_deferred(cluster, report);
    audit_superseded_volumes(cluster, report);
    audit_replaced(cluster, report);
    audit_watched_volumes(cluster, report);
    cluster
        .placements()
        .for_each(|it| audit_placement(cluster, it, report));
    cluster
        .tasks()
        .for_each(|it| audit_task(cluster, it, report));
    violations
}

fn audit_whole(cluster: &Cluster, report: &mut impl FnMut(String)) {
    if cluster.initialisation.is_none() && !is_empty(cluster) {
        report("something exists in a cluster that was never initialised".to_owned());
    }
    if cluster.feature_level() > FEATURE_LEVEL {
        report("the cluster is newer than this binary".to_owned());
    }
    if index_of(cluster) != cluster.index {
        report(
            "the index does not match the nodes, placements, networks, volumes, services, tasks, tags, secrets and configs"
                .to_owned(),
        );
    }
    if !cluster.tombstones.is_consistent() || cluster.tombstones.len() > Tombstones::MAX {
        report("the tombstones are out of order".to_owned());
    }
}

fn is_empty(cluster: &Cluster) -> bool {
    let mut empty = Cluster::new();
    empty.now = cluster.now;
    *cluster == empty
}

/// Rebuilds the index from the records.
fn index_of(cluster: &Cluster) -> Index {
    let mut index = Index::default();
    cluster.nodes().for_each(|it| index.add_node(it));
    cluster.networks().for_each(|it| index.add_network(it));
    cluster.volumes().for_each(|it| index.add_volume(it));
    cluster.placements().for_each(|it| index.add_placement(it));
    cluster.services().for_each(|it| index.add_service(it));
    cluster.tasks().for_each(|it| index.put_task(it, None));
    cluster.files().for_each(|it| index.add_file(it));
    cluster.tags().for_each(|tag| index.add_tag(tag));
    crate::uploads::add_to_index(cluster, &mut index);
    index
}

fn audit_node(cluster: &Cluster, node: &Node, report: &mut impl FnMut(String)) {
    if cluster.node_named(&node.name).map(|it| it.id) != Some(node.id) {
        report(format!("two nodes are called {}", node.name));
    }
    if cluster.node_at(&node.endpoint).map(|it| it.id) != Some(node.id) {
        report(format!("two nodes are {}", node.endpoint));
    }
}

fn audit_retired(cluster: &Cluster, report: &mut impl FnMut(String)) {
    for endpoint in cluster.retired.keys() {
        if cluster.node_at(endpoint).is_some() {
            report(format!("{endpoint} is a node and retired"));
        }
    }
}

fn audit_network(cluster: &Cluster, network: &Network, report: &mut impl FnMut(String)) {
    let name = &network.name;
    if let NetworkBinding::On { node, .. } = &network.binding
        && cluster.node(*node).is_none()
    {
        report(format!("network {name} is on a node that is gone"));
    }
    let users = cluster.network_users(network.id);
    if network.node().is_some() && users == 0 && !network.pinned {
        report(format!("network {name} is bound and nothing joins it"));
    }
    if let Some(overlay) = &network.overlay {
        audit_overlay(cluster, name, overlay, report);
    }
    if network.pinned && network.node().is_none() {
        report(format!("network {name} was given a node and has none"));
    }
    if network.deleting && users > 0 {
        report(format!("network {name} is being removed and in use"));
    }
}

fn audit_tags(cluster: &Cluster, report: &mut impl FnMut(String)) {
    for (name, tag) in &cluster.tags {
        if *name != tag.name {
            report(format!("tag {} is kept as {name}", tag.name));
        }
        if tag.alternate_ids.contains(&tag.image) {
            report(format!("tag {name} lists its image as an alternate ID"));
        }
    }
}

fn audit_volume_moves(cluster: &Cluster, report: &mut impl FnMut(String)) {
    for one in cluster.volume_moves().filter(|one| one.is_open()) {
        let is_on_source = |name: &String| {
            let record = cluster.volume(name);
            record.is_some_and(|record| record.location.bound() == Some(one.from))
        };
        if !one.volumes.iter().all(is_on_source) {
            report(format!(
                "{:?} are moving, but are not on the source node",
                one.volumes
            ));
        }
    }
}

fn audit_deferred(cluster: &Cluster, report: &mut impl FnMut(String)) {
    for (node, job) in &cluster.deferred {
        if cluster.node(*node).is_none() {
            report(format!("{job:?} is due on a node that is gone"));
        }
        if let DeferredJob::Disconnect { request, .. } = job
            && cluster.placement(*request).is_none()
        {
            report(format!("{job:?} is deferred without a placement"));
        }
    }
}

fn audit_watched_volumes(cluster: &Cluster, report: &mut impl FnMut(String)) {
    for (node, name) in cluster.watched_volumes.keys() {
        if cluster.node(*node).is_none() {
            report(format!("volume {name} is watched on a node that is gone"));
        }
    }
}

fn audit_superseded_volumes(cluster: &Cluster, report: &mut impl FnMut(String)) {
    for key in cluster.retained_volumes.keys() {
        if !cluster.superseded_volumes.contains(key) {
            report(format!("volume {} is retained but not superseded", key.1));
        }
    }
    for (node, name) in &cluster.superseded_volumes {
        if cluster.node(*node).is_none() {
            report(format!(
                "volume {name} is superseded on a node that is gone"
            ));
        }
        if cluster.volumes_on(*node).any(|it| it.spec.name == *name) {
            report(format!("volume {name} is on a node where it is superseded"));
        }
    }
}

fn audit_replaced(cluster: &Cluster, report: &mut impl FnMut(String)) {
    for one in cluster.replaced.values() {
        let container = one.container;
        if cluster.node(one.node).is_none() {
            report(format!(
                "container {container} is kept on a node that is gone"
            ));
        }
    }
}

fn audit_overlay(
    cluster: &Cluster,
    name: &str,
    overlay: &Overlay,
    report: &mut impl FnMut(String),
) {
    let mut used = BTreeSet::new();
    let max = SubnetLayout::of(overlay).map_or(0, |division| division.nodes());
    for (node, number) in &overlay.numbers {
        if cluster.node(*node).is_none() {
            report(format!(
                "network {name} has a number for a node that is gone"
            ));
        }
        if !used.insert(*number) || !(1..=max).contains(number) {
            report(format!(
                "network {name} has a duplicate or invalid node number {number}"
            ));
        }
    }
    for number in &overlay.former {
        if !used.insert(*number) || overlay.former.len() > MAX_RETIRED_NUMBERS {
            report(format!(
                "network {name} has the former number {number} too often"
            ));
        }
    }
}

fn has_number(network: &Network, node: NodeId) -> bool {
    let overlay = network.overlay.as_ref();
    overlay.is_some_and(|overlay| overlay.numbers.contains_key(&node))
}

fn audit_volume(cluster: &Cluster, volume: &Volume, report: &mut impl FnMut(String)) {
    let name = &volume.spec.name;
    if volume
        .location
        .nodes()
        .any(|node| cluster.node(node).is_none())
    {
        report(format!("volume {name} is on a node that is gone"));
    }
    if let Some(standby) = volume.protection.standby
        && (cluster.node(standby.node).is_none()
            || volume.primary().is_none_or(|node| node == standby.node))
    {
        report(format!("volume {name} has an invalid standby"));
    }
    let users = cluster.volume_users(name);
    let is_reserved = matches!(
        volume.location,
        VolumeLocation::On {
            is_created: false,
            ..
        }
    );
    let nowhere = volume.location.nodes().next().is_none();
    if volume.origin == VolumeOrigin::Mounted && users == 0 && (is_reserved || nowhere) {
        report(format!("volume {name} is reserved but not mounted"));
    }
    let kept = cluster.volumes.get(&Name::volume(name));
    if kept.is_none_or(|kept| **kept != *volume) {
        report(format!("volume {name} is kept under another name"));
    }
}

fn audit_placement(cluster: &Cluster, placement: &Placement, report: &mut impl FnMut(String)) {
    let request = placement.request;
    let name = &placement.name;
    if cluster.node(placement.node).is_none() {
        report(format!("container {name} is on a node that is gone"));
    }
    if cluster.tombstone(request).is_some() {
        report(format!("container {name} has a tombstone"));
    }
    for name in names(placement) {
        if cluster.holder(&name) != Some(NameHolder::Placement(request)) {
            report(format!("two containers are called {}", name.name));
        }
    }
    if let Some(container) = placement.container
        && cluster
            .placement_of(container)
            .is_none_or(|found| found.request != request)
    {
        report(format!("container {container} has two placements"));
    }
    for volume in volumes(placement) {
        let has = |record: &Volume| record.location.nodes().any(|node| node == placement.node);
        if !cluster
            .volumes
            .get(&volume)
            .is_some_and(|record| has(record))
        {
            report(format!(
                "container {name} is not where its volume {} is",
                volume.name
            ));
        }
    }
    for id in &placement.networks {
        let Some(network) = cluster.network(*id) else {
            report(format!("container {name} joins a network that is gone"));
            continue;
        };
        match &network.binding {
            NetworkBinding::On { node, .. } if *node == placement.node => {}
            NetworkBinding::Fabric if has_number(network, placement.node) => {}
            NetworkBinding::Fabric => report(format!(
                "container {name} has no addresses in network {}",
                network.name
            )),
            NetworkBinding::On { .. } | NetworkBinding::Unbound => {
                report(format!(
                    "container {name} is not where its network {} is",
                    network.name
                ));
            }
        }
    }
    if let Some(id) = placement
        .aliases
        .keys()
        .find(|id| !placement.networks.contains(id))
    {
        report(format!(
            "container {name} has names in network {id}, which it does not join"
        ));
    }
    for id in &placement.networks {
        if cluster.is_leaving(placement, *id) {
            report(format!("container {name} joins a network that it leaves"));
        }
    }
    for claim in held(placement) {
        if let Some(other) = cluster
            .ports()
            .conflict_on(placement.node, &claim.port, request)
        {
            report(format!(
                "port {} is held by requests {request} and {other}",
                claim.port
            ));
        }
    }
}

fn audit_task(cluster: &Cluster, task: &Task, report: &mut impl FnMut(String)) {
    let id = &task.id;
    if cluster.spec_of(task).is_none() {
        report(format!("task {id} has no spec"));
    }
    let placement = task.request.and_then(|request| cluster.placement(request));
    if placement.is_some_and(|placement| placement.owner != task.owner()) {
        report(format!("task {id} has a container with another owner"));
    }
    let ports = placement.filter(|_| cluster.service(task.service).is_some());
    for claim in ports
        .into_iter()
        .flat_map(|it| task_ports::claims(&it.ports))
    {
        if task_ports::owner(cluster, claim.port.number) != Some(TaskPort::of(task.service, claim))
        {
            report(format!(
                "task {id} has port {} of another service",
                claim.port
            ));
        }
    }
    if placement.is_some_and(|placement| task.has_ended() && placement.should_be_running()) {
        report(format!(
            "task {id} has ended and its container should be running"
        ));
    }
}
