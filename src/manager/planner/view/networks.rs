//! Resolves network references, and finds the nodes and containers of a network.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::containers::create::{Create, EngineNetwork};
use api_compat::containers::list_item::ItemFields;
use api_compat::json::view as json_view;
use api_compat::networks::list::is_builtin;
use flotilla_model::inventory::{ClusterNetwork, Container, Node, RunState};
use flotilla_model::{Network, NetworkId, NodeId, Placement, RequestId};
use flotilla_state::Cluster;

use super::View;
use crate::view::overlay;

/// The cluster's networks that a container will join, by the client's references.
#[derive(Debug, Clone, Default)]
pub struct Joins(pub BTreeMap<String, NetworkId>);

impl Joins {
    /// Returns the networks' IDs, deduplicated.
    pub fn ids(&self) -> BTreeSet<NetworkId> {
        self.0.values().copied().collect()
    }

    /// Returns true if the reference is one of them.
    pub fn contains(&self, reference: &str) -> bool {
        self.0.contains_key(reference)
    }
}

impl View<'_> {
    /// Resolves an ID, name, `node/name` or ID prefix to a cluster network.
    pub fn network(&self, reference: &str) -> Option<Arc<Network>> {
        let is_node = |text: &str, node: NodeId| {
            let node = self.inventory.node(node);
            node.is_some_and(|node| node.info.is(text))
        };
        let is_unmanaged = || {
            let mut nodes = self.inventory.nodes();
            nodes.any(|node| node.networks.has_unmanaged(reference))
        };
        resolve(self.cluster, reference, is_node, is_unmanaged).cloned()
    }

    /// Returns the cluster's networks that a container will join.
    pub fn joins(&self, wanted: &Create<'_>) -> Joins {
        let known = wanted.networks.iter().filter_map(|reference| {
            let network = self.network(reference)?;
            Some((reference.to_string(), network.id))
        });
        Joins(known.collect())
    }

    /// Returns true if a running container was disconnected from the network that its create spec calls `reference`. A
    /// stopped container may name a network that does not exist yet.
    pub fn has_left(&self, placement: &Placement, reference: &str) -> bool {
        let host = self.inventory.node(placement.node);
        // Every engine has networks, so an empty list has not been fetched yet.
        let is_known = host.is_some_and(|host| !host.networks.items.is_empty());
        // Without that list, only a recorded disconnect counts. Any other network may be an unmanaged one of that node.
        let is_probable = || {
            let mut nodes = self.inventory.nodes();
            was_disconnected(placement, reference)
                && !nodes.any(|node| node.networks.has_unmanaged(reference))
        };
        let is_unmanaged = || {
            let has_it = host.is_some_and(|host| host.networks.has_unmanaged(reference));
            has_it || unmanaged_network_on(self, placement.node, reference).is_some()
        };
        placement.should_be_running()
            && (is_known || is_probable())
            && committed_network(self, placement, reference).is_none()
            && !is_unmanaged()
    }
}

/// Resolves `reference` to one of the placement's networks. Returns `None` if it resolves to another, which may
/// have reused the name.
pub fn committed_network(
    view: &View<'_>,
    placement: &Placement,
    reference: &str,
) -> Option<NetworkId> {
    let id = view.network(reference)?.id;
    placement.networks.contains(&id).then_some(id)
}

/// Returns the cluster networks that a recreated container joins: those of its placement.
pub fn joins_on_recreate(view: &View<'_>, wanted: &Create<'_>, placement: &Placement) -> Joins {
    let committed = wanted.networks.iter().filter_map(|reference| {
        let id = committed_network(view, placement, reference)?;
        Some((reference.to_string(), id))
    });
    Joins(committed.collect())
}

/// Returns true if a running container depends on a network that only its own node can have: this manager has never
/// listed the networks of that node, and knows no other network by this reference.
pub fn has_unlisted_network(view: &View<'_>, placement: &Placement, reference: &str) -> bool {
    let host = view.inventory.node(placement.node);
    let mut nodes = view.inventory.nodes();
    host.is_none_or(|host| host.networks.items.is_empty())
        && placement.should_be_running()
        && committed_network(view, placement, reference).is_none()
        && !view.has_left(placement, reference)
        && bridge_by_id(view, reference).is_none()
        && !nodes.any(|node| node.networks.has_unmanaged(reference))
}

/// Splits `node/name` into the node and the name, if the node's engine has an unmanaged network of that name.
pub fn network_of_node<'a, 'r>(
    view: &'a View<'a>,
    reference: &'r str,
) -> Option<(&'a Arc<Node>, &'r str)> {
    let (node, name) = reference.split_once('/')?;
    let node = view.inventory.node_by_reference(node)?;
    node.networks.has_unmanaged(name).then_some((node, name))
}

/// Returns the name that the engine of `node` knows for an unmanaged network. The client called it `node/name`, or
/// named `bridge` by the ID that it has on some node.
pub fn unmanaged_network_on(
    view: &View<'_>,
    node: NodeId,
    reference: &str,
) -> Option<EngineNetwork> {
    if let Some((host, name)) = network_of_node(view, reference) {
        let is_here = host.info.id == node;
        return is_here.then(|| EngineNetwork {
            name: name.to_owned(),
            // An engine accepts a name in place of an ID.
            id: name.to_owned(),
        });
    }
    bridge_by_id(view, reference)
}

/// Returns the name `bridge`, if a client gave the ID that `bridge` has on some node. Every engine knows that name.
pub fn bridge_by_id(view: &View<'_>, reference: &str) -> Option<EngineNetwork> {
    let name = view.inventory.builtin_network(reference)?;
    // A container cannot join the other built-in networks by ID.
    (name == "bridge").then(|| EngineNetwork {
        id: name.to_owned(),
        name: name.to_owned(),
    })
}

/// Returns the node that a network is bound to, or else the node where unmanaged containers use it. Returns `None`
/// for an overlay.
pub fn node_of_network(view: &View<'_>, network: &Network) -> Option<NodeId> {
    let mut nodes = view.inventory.nodes().map(|node| node.info.id);
    let seen = || nodes.find(|node| is_network_on(view, network, *node));
    match network.is_overlay() {
        true => None,
        false => network.node().or_else(seen),
    }
}

/// Returns true if the network is on this node: it is bound to the node, or it is unbound and unmanaged containers
/// are in it there.
pub fn is_network_on(view: &View<'_>, network: &Network, node: NodeId) -> bool {
    let joined = || !view.inventory.joined(&node, network.id).is_empty();
    match network.node() {
        Some(bound) => bound == node,
        None => overlay::is_network_needed_on(view, network, node) || joined(),
    }
}

/// Returns the containers that nodes report in a network.
pub fn seen_in(view: &View<'_>, id: NetworkId) -> Vec<Arc<Container>> {
    let nodes = view.inventory.nodes();
    nodes
        .flat_map(|node| view.inventory.joined(&node.info.id, id))
        .collect()
}

/// Returns true if a container of the node runs in the network.
pub fn runs_in(view: &View<'_>, id: NetworkId, node: NodeId) -> bool {
    let joined = view.inventory.joined(&node, id);
    joined.iter().any(|container| container.state.is_up())
}

/// Returns the placements that join the network, whether or not nodes report them there. A node that is down may
/// have connected them.
pub fn placements_in_network(view: &View<'_>, id: NetworkId) -> Vec<Arc<Placement>> {
    let nodes = view.cluster.network_nodes(id);
    let placements = nodes.flat_map(|node| view.cluster.placements_on(node));
    placements
        .filter(|placement| placement.networks.contains(&id))
        .cloned()
        .collect()
}

/// Returns the placements in a network whose containers are stopped and not about to start. An engine removes a
/// network that has only such containers, and then refuses to start them.
///
/// An unresponsive engine may have restarted a container, or may do so when it returns. `silent` lists such nodes
/// that are not marked down.
pub fn stopped_in_network(
    view: &View<'_>,
    id: NetworkId,
    silent: &BTreeSet<NodeId>,
) -> BTreeSet<RequestId> {
    let may_restart = |placement: &Placement| {
        placement.if_lost.restarts
            && (silent.contains(&placement.node) || !view.is_observable(placement.node))
    };
    let seen = seen_in(view, id).into_iter();
    let at_rest = seen.filter(|container| !container.state.is_up());
    at_rest
        .filter_map(|container| {
            let placement = view.cluster.placement(container.request?)?;
            let is_its = placement.container.is_none_or(|its| its == container.id);
            let rests =
                is_its && !is_about_to_start(&container, placement) && !may_restart(placement);
            (rests && placement.networks.contains(&id)).then_some(placement.request)
        })
        .collect()
}

/// Returns true if the cluster is going to start the container, or would restart it.
pub fn is_started_by_cluster(view: &View<'_>, container: &Container) -> bool {
    let placement = view.placement_of(container);
    placement.is_some_and(|placement| is_about_to_start(container, placement))
}

/// Returns a network of the placement that the container is not in, and would not join by name when it starts.
pub fn unconnected_network(
    view: &View<'_>,
    container: &Container,
    placement: &Placement,
) -> Option<NetworkId> {
    let is_named = |id: NetworkId| {
        let network = view.cluster.network(id);
        network.is_some_and(|network| lacks_id_of(container, &network.name))
    };
    let mut reserved = placement.networks.iter().copied();
    reserved.find(|id| !container.networks.contains(id) && !is_named(*id))
}

/// Returns a network that was removed or is bound to another node, but that the container's engine still has and
/// would start the container in. One that the container is about to be disconnected from does not count. Returns
/// `None` for an unmanaged container, unless it is that of a create that was abandoned.
pub fn stale_network(view: &View<'_>, container: &Container) -> Option<ClusterNetwork> {
    let placement = view.placement_of(container);
    let tombstone = view.cluster.tombstone(container.request?);
    if placement.is_none() && tombstone.is_none_or(|it| it.container.is_some()) {
        return None;
    }
    let is_stale = |own: &ClusterNetwork| {
        let network = view.cluster.network(own.id);
        network.is_none_or(|it| it.node().is_some_and(|bound| bound != container.host.id))
            && placement.is_none_or(|it| !view.cluster.is_leaving(it, own.id))
    };
    // The engine may have created its copy after it last listed the container, which then has only the name.
    let is_joined = |own: &ClusterNetwork| {
        container.networks.contains(&own.id)
            || (!container.state.is_up() && lacks_id_of(container, &own.name))
    };
    let mut copies = container.host.networks.on_engine().into_iter();
    copies.find(|own| is_stale(own) && is_joined(own))
}

/// Returns true if the container was started in a network that had been removed or bound to another node. No other
/// network without a record counts: that record may have been lost.
pub fn runs_in_stale_network(view: &View<'_>, container: &Container) -> bool {
    let Some(placement) = view.placement_of(container) else {
        return false;
    };
    let is_in_it = |id: &NetworkId| {
        view.cluster.is_stale_for(placement, *id) && container.host.networks.of(*id).is_some()
    };
    container.state.is_up() && container.networks.iter().any(is_in_it)
}

/// Returns true if the container refers to a network that its node has not listed.
pub fn refers_to_missing_network(view: &View<'_>, container: &Container) -> bool {
    let Some(node) = view.inventory.node(container.host.id) else {
        return false;
    };
    let item = container.list_item();
    let own = node.info.networks.on_engine();
    let is_listed = |name: &str| {
        is_builtin(name)
            || node.networks.has_unmanaged(name)
            || own.iter().any(|own| own.name == name)
    };
    ItemFields::parse(&item).is_ok_and(|head| head.networks.iter().any(|it| !is_listed(&it.name)))
}

/// Returns true if any placement or observed container joins the network.
pub fn is_joined(view: &View<'_>, id: NetworkId) -> bool {
    view.cluster.network_users(id) > 0 || !seen_in(view, id).is_empty()
}

/// Returns true if a container prevents the removal of the network. A container that its node no longer lists
/// does not count, even if its removal is not committed yet.
pub fn is_network_in_use(view: &View<'_>, id: NetworkId) -> bool {
    if seen_in(view, id).iter().any(|one| one.state.is_up()) {
        return true;
    }
    let at_rest = stopped_in_network(view, id, &BTreeSet::new());
    let mut committed = placements_in_network(view, id).into_iter();
    committed.any(|one| !at_rest.contains(&one.request) && !view.is_gone(&one))
}

/// Returns true if the container is listed in a network of this name, without an ID.
fn lacks_id_of(container: &Container, network: &str) -> bool {
    let item = container.list_item();
    let item = json_view::View::parse(&item).ok();
    let endpoint = item.and_then(|item| item.at(&["NetworkSettings", "Networks", network]));
    endpoint.is_some_and(|endpoint| endpoint.text_of("NetworkID").is_empty())
}

/// Returns true if a disconnect from the network was recorded. `reference` is a name, `node/name`, or a prefix of an
/// ID.
fn was_disconnected(placement: &Placement, reference: &str) -> bool {
    let bare = reference
        .split_once('/')
        .map_or(reference, |(_, name)| name);
    let mut names = placement.disconnected_from.iter();
    let mut ids = placement.former_networks.iter();
    names.any(|name| name == reference || name == bare)
        || ids.any(|id| id.to_string().starts_with(reference))
}

/// Returns true if the cluster is about to start a stopped container, because it was recreated or is exclusive.
fn is_about_to_start(container: &Container, placement: &Placement) -> bool {
    match container.state == RunState::Created {
        true => placement.should_be_running(),
        false => placement.restarts_after(container.exit_code().unwrap_or(1)),
    }
}

/// Returns the network with this ID or name.
pub fn called<'a>(cluster: &'a Cluster, reference: &str) -> Option<&'a Arc<Network>> {
    let by_id = reference.parse().ok().and_then(|id| cluster.network(id));
    by_id.or_else(|| cluster.network_named(reference))
}

/// Resolves `reference`. It is not treated as an ID prefix if an engine has an unmanaged network of that name.
fn resolve<'a>(
    cluster: &'a Cluster,
    reference: &'a str,
    is_node: impl Fn(&str, NodeId) -> bool,
    is_unmanaged: impl Fn() -> bool,
) -> Option<&'a Arc<Network>> {
    let found = called(cluster, reference);
    if found.is_some() || reference.is_empty() || is_unmanaged() {
        return found;
    }
    if let Some((node, name)) = reference.split_once('/')
        && let Some(network) = cluster.network_named(name)
        && network.node().is_some_and(|bound| is_node(node, bound))
    {
        return Some(network);
    }
    let mut several = cluster.networks_by_prefix(reference);
    several.next().filter(|_| several.next().is_none())
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use flotilla_model::Policy;
    use flotilla_model::{Caller, ClusterId};
    use flotilla_state::{Command, Envelope, Settings};

    fn id(number: u8) -> NetworkId {
        NetworkId::from_bytes([number; 32])
    }

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    /// Two networks: `front` (01…) is bound to node 1, and `back` (12…) is unbound.
    fn cluster() -> Cluster {
        let add = |number, name: &str, node| Command::AddNetwork {
            network: id(number),
            name: name.to_owned(),
            spec: "{}".to_owned(),
            group: None,
            node,
            overlay: None,
        };
        let commands = [
            Command::InitCluster {
                cluster: ClusterId::from_bytes([9; 16]),
                settings: Settings {
                    name: "c".to_owned(),
                    policy: Policy::default(),
                },
            },
            Command::AddNode {
                node: node(1),
                name: "host1".parse().expect("a name"),
                endpoint: "e".to_owned(),
                address: None,
                labels: BTreeMap::new(),
            },
            add(0x01, "front", Some(node(1))),
            add(0x12, "back", None),
            add(0x13, "host1/deep", None),
        ];
        let mut cluster = Cluster::new();
        for command in commands {
            let request = RequestId::from_bytes([1; 16]);
            let envelope = Envelope::new(request, Caller::local(), Timestamp::UNIX_EPOCH, command);
            cluster.apply(envelope).expect("accepted");
        }
        cluster
    }

    #[test]
    fn reference_is_an_id_a_name_or_a_prefix() {
        let cluster = cluster();
        let check = |reference: &str, expected: &str| {
            let is_node = |text: &str, at| text == "host1" && at == node(1);
            let is_unmanaged = || reference == "12";
            let found = resolve(&cluster, reference, is_node, is_unmanaged);
            assert_eq!(
                found.map_or("-", |n| n.name.as_str()),
                expected,
                "{reference}"
            );
        };
        check("front", "front");
        check(&id(0x12).to_string(), "back");
        check("host1/front", "front");
        check("host1/back", "-");
        check("host2/front", "-");
        check("host1/deep", "host1/deep");
        check("0101", "front");
        check("1", "-");
        check("121", "back");
        // An engine has an unmanaged network of that name.
        check("12", "-");
        check("", "-");
        check("bridge", "-");
    }
}
