//! Pure functions that compare consecutive cluster states, to describe the changes and to check invariants.

use std::sync::Arc;

use flotilla_model::{Node, NodeId, NodeStatus, Placement, Volume, VolumeLocation, VolumeOrigin};
use flotilla_state::{Cause, Cluster, Tombstone, audit, cancelled_moves, deferred, stray_volumes};

use crate::isolation;

/// Describes the changes, one per line.
pub(super) fn changes(before: &Cluster, now: &Cluster) -> Vec<String> {
    let mut lines = Vec::new();
    for node in now.nodes() {
        let known = before.node(node.id);
        if known.is_none_or(|known| status(known) != status(node)) {
            lines.push(format!("{} is {}", node.name, status(node)));
        }
    }
    for placement in before.placements() {
        if now.placement(placement.request).is_none() {
            lines.push(ended(now, placement));
        }
    }
    for placement in now.placements() {
        match before.placement(placement.request) {
            None if cancelled_moves::unconfirmed_replacement(before, placement.request)
                .is_some() =>
            {
                let node = node_name(now, placement.node);
                lines.push(format!("{} stays on {node}", placement.name));
            }
            None => lines.push(begun(now, placement)),
            Some(known) => lines.extend(changed(known, placement)),
        }
    }
    lines.extend(networks(before, now));
    lines.extend(volumes(before, now));
    for node in before.nodes() {
        let settled = deferred::deferred_removals_on(before, node.id).filter(|tombstone| {
            let now = now.tombstone(tombstone.request);
            now.is_none_or(|now| now.cause != Cause::RemovalDeferred)
        });
        let settled = settled.filter(|tombstone| now.placement(tombstone.request).is_none());
        let line = |tombstone: &Tombstone| match now.replaced(node.id, tombstone.request) {
            Some(_) => format!("{} is retired on {}", tombstone.name, node.name),
            None => format!("{} is removed from {} at last", tombstone.name, node.name),
        };
        lines.extend(settled.map(line));
    }
    lines
}

fn networks(before: &Cluster, now: &Cluster) -> Vec<String> {
    let mut lines = Vec::new();
    for network in before.networks() {
        if now.network(network.id).is_none() {
            lines.push(format!("network {} is forgotten", network.name));
        }
    }
    for network in now.networks() {
        let name = &network.name;
        let node = network.node();
        let known = before.network(network.id);
        if known.is_none() {
            lines.push(format!("network {name} is known"));
        }
        let was = known.and_then(|known| known.node());
        match node.map(|node| node_name(now, node)) {
            _ if was == node => {}
            Some(node) => lines.push(format!("network {name} is bound to {node}")),
            None => lines.push(format!("network {name} is bound to no node")),
        }
    }
    lines
}

fn volumes(before: &Cluster, now: &Cluster) -> Vec<String> {
    let mut lines = Vec::new();
    for volume in before.volumes() {
        if now.volume(&volume.spec.name).is_none() {
            lines.push(format!("volume {} is forgotten", volume.spec.name));
        }
    }
    for volume in now.volumes() {
        let name = &volume.spec.name;
        let known = before.volume(name);
        if known.is_none() {
            lines.push(format!("volume {name} is known"));
        }
        let was = known.and_then(|known| known.location.bound());
        let node = volume.location.bound();
        match node.map(|node| node_name(now, node)) {
            _ if was == node => {}
            Some(node) => lines.push(format!("volume {name} is bound to {node}")),
            None => lines.push(format!("volume {name} is bound to no node")),
        }
    }
    for node in before.nodes() {
        for name in deferred::deferred_volumes_on(before, node.id) {
            if !deferred::deferred_volumes_on(now, node.id).any(|due| due == name) {
                lines.push(format!(
                    "volume {name} is removed from {} at last",
                    node.name
                ));
            }
        }
        for name in deferred::deferred_volumes_on(now, node.id) {
            if !deferred::deferred_volumes_on(before, node.id).any(|due| due == name) {
                let node = &node.name;
                lines.push(format!(
                    "volume {name} is to be removed from {node} when it is back"
                ));
            }
        }
    }
    lines
}

/// Returns the node and name of each newly confirmed volume. This includes the volumes of newly bound containers,
/// because an engine recreates a missing volume with the container. Retained strays are excluded, so that the checker
/// still verifies that they had to be retained.
pub(super) fn new_volumes(before: &Cluster, now: &Cluster) -> Vec<(String, String)> {
    let is_kept_stray = |volume: &Volume| {
        let name = &volume.spec.name;
        let is_requested =
            volume.origin == VolumeOrigin::Requested && before.volume(name).is_none();
        let node = volume.location.bound();
        node.is_some_and(|node| stray_volumes::is_stray_volume(before, node, name))
            && now.volume_users(name) == 0
            && !is_requested
    };
    let is_new = |volume: &&Arc<Volume>| {
        let known = before.volume(&volume.spec.name);
        is_created(volume)
            && known.is_none_or(|known| known.location != volume.location)
            && !is_kept_stray(volume)
    };
    let is_newly_bound = |placement: &&Arc<Placement>| {
        let known = before.placement(placement.request);
        placement.container.is_some() && known.is_none_or(|known| known.container.is_none())
    };
    let mounted = now
        .placements()
        .filter(is_newly_bound)
        .flat_map(|placement| {
            let names = placement.volumes.iter();
            names.filter_map(move |name| now.volume(name))
        });
    let new = now.volumes().filter(is_new).chain(mounted);
    let new = new.filter_map(|volume| {
        let node = node_name(now, volume.location.bound()?);
        Some((node, volume.spec.name.clone()))
    });
    new.collect()
}

/// Returns true if the node that a volume is bound to is known to have it.
pub(super) fn is_created(volume: &Volume) -> bool {
    matches!(
        volume.location,
        VolumeLocation::On {
            is_created: true,
            ..
        }
    )
}

/// Reports the deferred jobs of ready nodes, the rollouts and the jobs of pre-deploy commands. A settled cluster has none.
pub(super) fn unfinished(now: &Cluster) -> Vec<String> {
    let ready = now.nodes().filter(|node| node.is_ready());
    let jobs =
        ready.flat_map(|node| deferred::deferred_on(now, node.id).map(move |job| (node, job)));
    let jobs = jobs.map(|(node, job)| format!("{job:?} is still pending on {}", node.name));
    let rollouts = now
        .rollouts()
        .map(|(project, _)| format!("the rollout of {project} has not ended"));
    let commands = now
        .pre_deploys()
        .filter(|(_, command)| command.job.is_some() || command.failure.is_none())
        .map(|(id, command)| format!("the pre-deploy command of {id} has not ended: {command:?}"));
    jobs.chain(rollouts).chain(commands).collect()
}

/// Returns the name of a node, or its ID if it is gone.
pub(super) fn node_name(cluster: &Cluster, node: NodeId) -> String {
    cluster
        .node(node)
        .map_or_else(|| node.to_string(), |node| node.name.to_string())
}

fn status(node: &Node) -> &'static str {
    match node.status {
        NodeStatus::Joining => "joining",
        NodeStatus::Ready => "ready",
        NodeStatus::Down { .. } => "down",
    }
}

fn begun(now: &Cluster, placement: &Placement) -> String {
    let how = if placement.container.is_some() {
        "adopted"
    } else {
        "reserved"
    };
    format!(
        "{} is {how} on {}",
        placement.name,
        node_name(now, placement.node)
    )
}

fn ended(now: &Cluster, placement: &Placement) -> String {
    let node = node_name(now, placement.node);
    let name = &placement.name;
    match now
        .tombstone(placement.request)
        .map(|tombstone| tombstone.cause)
    {
        Some(Cause::Released) => format!("{name} on {node} is given up"),
        Some(Cause::Removed) => format!("{name} on {node} is removed"),
        Some(Cause::RemovalDeferred) => {
            format!("{name} is to be removed from {node} when it is back")
        }
        Some(Cause::Superseded) => format!("{name} on {node} is superseded"),
        None => format!("{name} on {node} is forgotten"),
    }
}

fn changed(before: &Placement, now: &Placement) -> Vec<String> {
    let mut lines = Vec::new();
    let name = &now.name;
    if before.container.is_none() && now.container.is_some() {
        lines.push(format!("{name} is bound"));
    }
    match (&before.renaming, &now.renaming) {
        (None, Some(new_name)) => lines.push(format!("{name} is being renamed to {new_name}")),
        (Some(_), None) if before.name == now.name => lines.push(format!("{name} stays {name}")),
        _ => {}
    }
    if before.name != now.name {
        lines.push(format!("{} is now {name}", before.name));
    }
    match (before.holds_resources, now.holds_resources) {
        (true, false) => lines.push(format!("{name} claims nothing")),
        (false, true) => lines.push(format!("{name} claims again")),
        _ => {}
    }
    lines
}

/// Returns the invariant violations of a state transition.
pub(super) fn violations(before: &Cluster, now: &Cluster) -> Vec<String> {
    let mut violations: Vec<_> = audit(now).iter().map(ToString::to_string).collect();
    violations.extend(overcommitted(before, now));
    violations.extend(isolation::ports::violations(before, now));
    violations
}

/// Reports new reservations of an overcommitted resource. Overcommitment alone is not a violation: a container that its
/// engine started on its own is accounted for whether or not it fits.
fn overcommitted(before: &Cluster, now: &Cluster) -> Vec<String> {
    // A retried create keeps its reservation under another request ID.
    let is_retry = |placement: &Placement| {
        let earlier = before.placement_named(&placement.name);
        earlier.is_some_and(|it| {
            (it.node, it.at, it.claim) == (placement.node, placement.at, placement.claim)
                && it.container.is_none()
        })
    };
    let new = now.placements().filter(|placement| {
        before.placement(placement.request).is_none()
            && placement.container.is_none()
            && !is_retry(placement)
    });
    let over = new.filter_map(|placement| {
        let node = now.node(placement.node)?;
        let claimed = now.totals(node.id).claimed;
        let has = node.capacity();
        let wants = placement.claim;
        let generic_capacity = now.generic_capacity(node.id);
        let is_over = (wants.cpu_nanos > 0 && claimed.cpu_nanos > has.cpu_nanos)
            || (wants.memory_bytes > 0 && claimed.memory_bytes > has.memory_bytes)
            || (!placement.generic.is_empty() && generic_capacity.is_overcommitted());
        is_over.then(|| {
            format!(
                "{} is reserved on {}, which has {has:?} and reserved {claimed:?}, of {generic_capacity:?}",
                placement.name, node.name
            )
        })
    });
    over.collect()
}
