//! Plans the tunnel of each node that is in an encrypted network, or in one that is about to be. A single host needs none.
//!
//! **Invariant**: a node switches to a new key only after every peer that may be serving has acknowledged it.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::{Network, NodeId, SubnetLayout};
use flotilla_protocol::Subnet;
use flotilla_protocol::agent::Kind;
use flotilla_protocol::tunnel::{self, Configuration, PORT, Peer};

use super::AgentPlan;
use crate::view::{View, overlay};

/// Returns the plan, or `None` while the addresses of some nodes are unknown. `acknowledged` returns what a node's tunnel has applied.
pub fn plan<'a>(
    view: &View<'_>,
    acknowledged: impl Fn(NodeId) -> Option<&'a Configuration>,
) -> Option<AgentPlan> {
    let mut members: BTreeMap<NodeId, Vec<tunnel::Network>> = BTreeMap::new();
    let is_switching = view.cluster.awaits_encryption();
    let needs_tunnel = |it: &Network| it.is_encrypted() || (is_switching && it.is_overlay());
    let has_peers = view.cluster.nodes().nth(1).is_some();
    for network in view
        .cluster
        .networks()
        .filter(|it| has_peers && needs_tunnel(it))
    {
        let addresses = addresses(view, network)?;
        // A tunnel follows the node's first switch.
        let nodes = overlay::overlay_nodes(view, network).into_iter();
        for node in nodes
            .filter(|it| !view.is_listed(*it) || view.inventory.switches.on(*it).next().is_some())
        {
            members.entry(node).or_default().push(addresses.clone());
        }
    }
    let keys = |node: NodeId| view.cluster.node(node)?.keys.get(&Kind::Tunnel);
    let peers = members.keys().filter_map(|node| {
        let address = overlay::address(view.inventory.node(*node)?)?;
        Some((
            view.node_name(*node),
            Peer {
                address,
                keys: keys(*node)?.keys,
            },
        ))
    });
    let peers: BTreeMap<_, _> = peers.collect();
    let configuration = |(node, networks): (&NodeId, &Vec<tunnel::Network>)| {
        let name = view.node_name(*node);
        let own = keys(*node);
        let mut peers = peers.clone();
        peers.remove(&name);
        let expired = own.filter(|it| {
            it.since
                .saturating_add(view.policy().key_rotation)
                .is_ok_and(|end| end <= view.now)
        });
        let accepted_key = own.and_then(|it| it.keys.next).filter(|next| {
            let mut others = members
                .keys()
                .filter(|it| *it != node && view.may_serve(**it));
            others.all(|other| {
                acknowledged(*other).and_then(|it| it.peers.get(&name)?.keys.next) == Some(*next)
            })
        });
        let configuration = Configuration {
            node: name,
            port: PORT,
            peers,
            networks: networks.clone(),
            expired_key: expired.map(|it| it.keys.current),
            accepted_key,
        };
        (*node, super::Configuration::Tunnel(configuration))
    };
    Some(members.iter().map(configuration).collect())
}

/// Returns the owners of a network's addresses. A lost node has none, since its containers may have been rescheduled.
fn addresses(view: &View<'_>, network: &Network) -> Option<tunnel::Network> {
    let overlay = network.overlay.as_ref()?;
    let block = |node| SubnetLayout::block_of(overlay, node);
    let nodes = overlay::overlay_nodes(view, network)
        .into_iter()
        .filter(|it| view.may_serve(*it));
    let mut unobserved = BTreeSet::new();
    for node in overlay::nodes_with_unknown_members(view, network.id) {
        view.inventory.node(node)?;
        unobserved.insert(view.node_name(node));
    }
    let blocks = nodes.filter_map(|node| Some((block(node)?, node)));
    let located = overlay::located(view, network.id)
        .into_iter()
        .map(|it| (it.member.address, it.node));
    let singles =
        located.filter(|(address, node)| block(*node).is_some_and(|it| !it.contains(*address)));
    let owners = blocks.chain(singles.map(|(address, node)| (Subnet::of_one(address), node)));
    Some(tunnel::Network {
        subnet: overlay.subnet,
        unobserved,
        owners: owners
            .map(|(subnet, node)| (subnet, view.node_name(node)))
            .collect(),
    })
}
