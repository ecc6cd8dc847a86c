//! Keeps a task off the nodes where one of its host ports is in use.
//!
//! A plain container may be created on such a node, because its client decides when to start it. A task starts by
//! itself: it would fail again and again, and take the port as soon as its holder restarts.

use std::collections::BTreeSet;

use api_compat::containers::create::Create;
use flotilla_model::{NodeId, PortOrigin, PublishedPort, Task};

use crate::access::conflicts::container_name;
use crate::scheduler::Pin;
use crate::scheduler::ports::host::port_claims;
use crate::scheduler::ports::ingress::can_be_shared;
use crate::view::View;

/// Maximum number of containers named in a message.
const MAX_NAMES: usize = 3;

/// Returns one pin for each host port of the task that is in use on some node. Earlier tasks of its slot do not
/// count, so that an update creates the new container before it stops the old one.
pub(crate) fn host_port_pins(view: &View<'_>, task: &Task, wanted: &Create<'_>) -> Vec<Pin> {
    port_claims(wanted)
        .iter()
        .filter(|claim| claim.origin == PortOrigin::Requested && !can_be_shared(claim))
        .filter_map(|claim| host_port_pin(view, task, &claim.port))
        .collect()
}

fn host_port_pin(view: &View<'_>, task: &Task, port: &PublishedPort) -> Option<Pin> {
    let same_slot = view.cluster.tasks_in(task.service, task.slot);
    let replaced: BTreeSet<_> = same_slot
        .filter_map(|task| Some(&view.placement_of_task(task)?.name))
        .collect();
    let service = view.cluster.service(task.service);
    let team = service.and_then(|service| service.team.as_ref());
    let mut nodes = BTreeSet::new();
    let mut holders = BTreeSet::new();
    for node in view.cluster.nodes() {
        let mut users = port_users(view, node.id, port);
        match users.find(|name| !replaced.contains(name)) {
            Some(holder) => holders.insert(container_name(view.cluster, team, &holder).to_owned()),
            None => nodes.insert(node.id),
        };
    }
    let others = match holders.len() {
        0 => return None,
        1..=MAX_NAMES => String::new(),
        all => format!(" and {} more", all - MAX_NAMES),
    };
    let names: Vec<_> = holders.into_iter().take(MAX_NAMES).collect();
    let why = format!("host port {port} (in use by {}{others})", names.join(", "));
    Some(Pin { nodes, why })
}

/// Returns the names of the container that has reserved the port on the node, and of the one that publishes it
/// there.
fn port_users(view: &View<'_>, node: NodeId, port: &PublishedPort) -> impl Iterator<Item = String> {
    let hold = view.cluster.ports().holder_on(node, port);
    let reserved = hold.and_then(|hold| view.cluster.placement(hold.request));
    let published = view.inventory.publisher(&node, port);
    let reserved = reserved.map(|placement| placement.name.clone());
    reserved.into_iter().chain(published.map(|it| it.name()))
}
