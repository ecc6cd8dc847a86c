//! Prepares an overlay network check: lists the expected switches and those that are running.
//!
//! **Invariant**: nodes that no longer have containers in the network are omitted.

use flotilla_model::admin_api::{MemberWithoutNames, NetworkCheck, NetworkNode, SwitchState};
use flotilla_model::{ContainerId, Network, NodeId};

use super::View;
use super::overlay::address;
use crate::view::overlay;

/// The switches of a network.
#[derive(Debug, Clone)]
pub struct Switches {
    /// The expected switches. A running switch is [`SwitchState::Silent`] until it responds.
    pub check: NetworkCheck,
    /// The switches that can be queried.
    pub running: Vec<(NodeId, ContainerId)>,
}

impl View<'_> {
    /// Returns the switches of a network, or `None` if it is not an overlay.
    pub fn switches_of(&self, network: &Network) -> Option<Switches> {
        let overlay = network.overlay.as_ref()?;
        let mut members: Vec<NodeId> = overlay::overlay_nodes(self, network).into_iter().collect();
        members.sort_by_key(|node| self.node_name(*node));
        let mut running = Vec::new();
        let nodes = members.iter().map(|node| {
            let switch = self.inventory.switches.of(*node, network.id);
            let state = match switch {
                _ if !self.is_up(*node) => SwitchState::NodeDown,
                Some(switch) if switch.state.is_up() => {
                    running.push((*node, switch.id));
                    SwitchState::Silent
                }
                _ => SwitchState::Stopped,
            };
            let address = self.inventory.node(*node).and_then(|node| address(node));
            NetworkNode {
                node: self.node_name(*node),
                address: address.map(|it| it.to_string()).unwrap_or_default(),
                switch: switch.map(|switch| switch.name()).unwrap_or_default(),
                state,
                message: String::new(),
            }
        });
        let nodes: Vec<_> = nodes.collect();
        let mut devices = members.iter().filter_map(|node| {
            let configuration = overlay::configuration_without_members(self, network, *node, &[])?;
            Some(configuration.device)
        });
        Some(Switches {
            check: NetworkCheck {
                id: network.id.to_string(),
                name: network.name.clone(),
                port: devices
                    .next()
                    .map_or(super::overlay::PORT, |device| device.port),
                mtu: overlay.mtu,
                nodes,
                paths: Vec::new(),
                without_names: Vec::new(),
                problems: Vec::new(),
            },
            running,
        })
    }

    /// Returns the names and nodes of containers that do not resolve the names of other hosts.
    pub fn without_names(&self, containers: &[ContainerId]) -> Vec<MemberWithoutNames> {
        let running = containers.iter().filter_map(|id| self.inventory.get(id));
        let mut without: Vec<_> = running
            .map(|container| MemberWithoutNames {
                container: container.name(),
                node: container.host.name.to_string(),
            })
            .collect();
        without.sort_by(|a, b| a.container.cmp(&b.container));
        without
    }
}
