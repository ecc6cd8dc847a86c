//! Removes cluster networks that a node no longer needs, and creates missing overlay bridges and switches.

use std::sync::Arc;

use api_compat::extensions::labels;
use api_compat::json::view as json_view;
use flotilla_model::inventory::{ClusterNetwork, Container, Node, RunState};
use flotilla_model::{NetworkId, NodeId};
use flotilla_state::{DeferredJob, deferred};
use serde_json::value::RawValue;

use super::{Action, Job};
use crate::overlay::{Program, SwitchImage};
use crate::view::{View, compose_addresses, overlay};

/// Removes orphaned networks from a node.
pub(super) fn orphans(view: &View<'_>, node: NodeId) -> Vec<Action> {
    let Some(seen) = view.inventory.node(node) else {
        return Vec::new();
    };
    let here = seen.info.networks.on_engine().into_iter();
    let orphans = here.filter(|own| is_orphaned(view, node, own, false));
    let orphans = orphans.map(|own| own.id).chain(lone_switches(view, node));
    let image = is_switch_image_unused(view, node).then_some(Job::RemoveSwitchImage);
    let jobs = orphans.map(Job::RemoveNetwork).chain(image);
    jobs.map(|job| Action::Run(node, job)).collect()
}

/// Returns true if the node has the image of a node program but no overlay bridge, switch or agent, not even another
/// cluster's. The image of disk checks does not count.
pub fn is_switch_image_unused(view: &View<'_>, node: NodeId) -> bool {
    let is_bridge = |network: &RawValue| {
        let network = json_view::View::parse(network.get().as_bytes());
        network.is_ok_and(|it| it.at(&["Labels", labels::NETWORK_OVERLAY]).is_some())
    };
    view.inventory.node(node).is_some_and(|seen| {
        seen.images.has_switch_image()
            && image_of_checks(view, seen)
                .is_none_or(|image| is_duplicated(image, seen) || has_image_of_agent(view, seen))
            && !seen.networks.items.iter().any(|it| is_bridge(it))
            && view.inventory.switches.on(node).next().is_none()
            && !crate::agents::ingress::wanted_nodes(view).contains_key(&node)
    })
}

/// Returns the image that the node's disk checks and its holder run, unless it has neither.
pub fn image_of_checks<'a>(view: &'a View<'a>, node: &Node) -> Option<&'a SwitchImage> {
    let id = node.info.id;
    let has_holder = || !crate::files::holder::volumes_on(view.cluster, id).is_empty();
    (view.cluster.image_records(id).is_some() || has_holder()).then_some(())?;
    overlay::program_image(view, node, Program::Switch).ok()
}

/// Returns true if the node has imported an image twice, for example for a check and a switch at the same time. The first
/// copy has lost its tag.
fn is_duplicated(image: &SwitchImage, node: &Node) -> bool {
    let tags = node.images.switch_image_tags();
    tags.filter(|tag| *tag == image.tag()).count() > 1
}

/// Returns true if the node has the image of one of this manager's agents. Any other image may be that of another
/// cluster's disk checks.
fn has_image_of_agent(view: &View<'_>, node: &Node) -> bool {
    let is_of = |program, tag: &str| {
        overlay::program_image(view, node, program).is_ok_and(|image| image.tag() == tag)
    };
    // The first test spares most managers the hashing of the larger programs.
    node.images.switch_image_tags().any(|tag| {
        !is_of(Program::Switch, tag) && (is_of(Program::Agents, tag) || is_of(Program::Keeper, tag))
    })
}

/// Returns the networks that the node does not need and of which it has a switch without a bridge.
fn lone_switches(view: &View<'_>, node: NodeId) -> impl Iterator<Item = NetworkId> {
    let here = view.inventory.node(node).map(|seen| &seen.info.networks);
    let switches = view.inventory.switches.on(node);
    let of = switches.filter_map(|switch| switch.switch_of);
    of.filter(move |id| {
        let network = view.cluster.network(*id);
        let is_needed =
            network.is_some_and(|network| overlay::is_network_needed_on(view, network, node));
        !is_needed && here.is_some_and(|here| here.of(*id).is_none())
    })
}

/// Completes the parts of an overlay network. Once all are complete, upgrades their switches.
pub(super) fn parts(view: &View<'_>, id: NetworkId) -> Vec<Action> {
    let mut actions = missing_parts(view, id);
    actions.retain(|action| matches!(action, Action::Run(node, _) if view.is_up(*node)));
    if actions.is_empty() {
        actions.extend(next_switch_upgrade(view, id));
    }
    actions.extend(compose_addresses::change(view, id).map(Action::Commit));
    actions
}

/// Replaces the first switch whose executable differs from this manager's. Only one node at a time is briefly
/// disconnected, and a new switch that fails to run halts the upgrade.
fn next_switch_upgrade(view: &View<'_>, id: NetworkId) -> Option<Action> {
    let mut next = None;
    let nodes = overlay::overlay_nodes(view, view.cluster.network(id)?).into_iter();
    for node in nodes.filter(|node| view.is_up(*node)) {
        let switch = view.inventory.switches.of(node, id)?;
        let Ok(image) = overlay::switch_image(view, view.inventory.node(node)?) else {
            continue;
        };
        if !switch.is_switch_from(&image.name()) {
            next = next.or(Some(Action::Run(node, Job::ReplaceSwitch(id, switch.id))));
        } else if switch.state != RunState::Running {
            return None;
        }
    }
    // The new switch starts with the names that this manager knows.
    next.filter(|_| overlay::knows_members(view, id))
}

/// Creates missing bridges and switches on all nodes that have containers in the overlay network.
fn missing_parts(view: &View<'_>, id: NetworkId) -> Vec<Action> {
    let Some(network) = view.cluster.network(id) else {
        return Vec::new();
    };
    let lacks_it = |node: &NodeId| {
        view.is_listed(*node)
            && network.is_overlay()
            && overlay::network_part(view, network, *node).is_none()
    };
    let nodes = overlay::overlay_nodes(view, network)
        .into_iter()
        .filter(lacks_it);
    nodes
        .map(|node| Action::Run(node, Job::EnsureOverlay(id)))
        .collect()
}

/// Returns true if the node no longer needs its copy of the network. The network must be gone, unbound or bound to
/// another node, and no container of the node may need it. Superseded containers keep their networks, so that a user
/// can start them to look at their data. Only if another network needs the name do they lose them.
pub fn is_orphaned(
    view: &View<'_>,
    node: NodeId,
    own: &ClusterNetwork,
    name_is_needed: bool,
) -> bool {
    let network = view.cluster.network(own.id);
    let is_needed =
        network.is_some_and(|network| overlay::is_network_needed_on(view, network, node));
    let joined = view.inventory.joined(&node, own.id);
    let needs_it = |container: &Arc<Container>| {
        let is_committed = |request| view.cluster.placement(request).is_some();
        // Adopting a container also adopts its network.
        let comes_back = container
            .request
            .is_some_and(|request| !is_committed(request));
        let is_kept = container.superseded.is_some() && !name_is_needed;
        // A container that was created before the network refers to it by name only. It cannot join it on another node.
        let is_excluded = network.is_some_and(|it| it.node().is_some_and(|bound| bound != node))
            && view
                .cluster
                .placement_of(container.id)
                .is_some_and(|placement| !placement.networks.contains(&own.id));
        // A stopped container may still refer to a deleted network.
        (network.is_some() && !is_excluded) || container.state.is_up() || is_kept || comes_back
    };
    let is_joined = joined.iter().any(needs_it);
    // Wait in three cases: an unlisted node's members are unknown, a new node's containers may cause the network to be
    // adopted, and containers with a deferred removal are still attached.
    let is_listed = view.is_listed(node);
    let was_ready = view.cluster.node(node).is_some_and(|node| node.was_ready);
    let nothing_is_due = deferred::deferred_removals_on(view.cluster, node)
        .next()
        .is_none();
    // The inventory no longer shows a container in a network that it is to leave. If it is stopped, the engine would remove the
    // network and keep the container's reference to it.
    let is_being_left = deferred::deferred_on(view.cluster, node)
        .any(|job| matches!(job, DeferredJob::Disconnect { network, .. } if *network == own.id));
    is_listed && was_ready && nothing_is_due && !is_being_left && !is_needed && !is_joined
}
