//! A node's identity and addresses, as shown in responses and events.

use std::net::IpAddr;

use api_compat::system::event::Origin;

use super::ClusterNetworks;
use crate::{ClusterId, Endpoint, NodeId, NodeName};

/// A node's identity, shared by all its containers.
#[derive(Debug)]
pub struct NodeInfo {
    /// The node's ID.
    pub id: NodeId,
    /// The node's name.
    pub name: NodeName,
    /// The IP address at which its published ports can be reached, if known. Never a host name: clients parse it.
    pub address: Option<String>,
    /// The address as stored in the cluster state: an IP address or a host name.
    pub configured_address: Option<String>,
    /// The address of its engine.
    pub endpoint: Endpoint,
    /// [`Self::id`] and [`Self::endpoint`] as events show them.
    pub(super) text: NodeText,
    /// The cluster's ID, which distinguishes managed containers from others.
    pub cluster: ClusterId,
    /// True if container names are shown as `/node/name`.
    pub prefix_names: bool,
    /// The cluster's networks that this node has.
    pub networks: ClusterNetworks,
}

/// Preformatted node attributes for events.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NodeText {
    pub(super) id: String,
    addr: String,
}

impl NodeInfo {
    /// Creates a node without networks of the cluster.
    pub fn new(
        id: NodeId,
        name: NodeName,
        address: Option<String>,
        endpoint: Endpoint,
        cluster: ClusterId,
        prefix_names: bool,
    ) -> Self {
        let text = NodeText {
            id: id.to_string(),
            addr: endpoint.shown(),
        };
        Self {
            id,
            name,
            address: address
                .clone()
                .filter(|text| text.parse::<IpAddr>().is_ok()),
            configured_address: address,
            endpoint,
            text,
            cluster,
            prefix_names,
            networks: ClusterNetworks::default(),
        }
    }

    /// Sets the IP address that the configured host name resolves to, or that was derived. A configured IP address is kept:
    /// the lookup may have been for an earlier address.
    #[must_use]
    pub fn resolved_to(mut self, address: Option<IpAddr>) -> Self {
        if self.is_known_by_name() || self.needs_derived_address() {
            self.address = address.map(|address| address.to_string());
        }
        self
    }

    /// Returns the node's IP address, if known.
    pub fn ip(&self) -> Option<IpAddr> {
        self.address.as_deref()?.parse().ok()
    }

    /// Returns true if the configured address is a host name.
    pub fn is_known_by_name(&self) -> bool {
        let configured = self.configured_address.as_deref();
        configured.is_some_and(|text| text.parse::<IpAddr>().is_err())
    }

    /// Returns true if neither the settings nor the endpoint give an address.
    pub const fn needs_derived_address(&self) -> bool {
        self.configured_address.is_none() && matches!(self.endpoint, Endpoint::Unix(_))
    }

    /// Returns the node attributes for events.
    pub fn origin(&self) -> Origin<'_> {
        Origin {
            name: self.name.as_str(),
            id: &self.text.id,
            addr: self
                .text
                .addr
                .strip_prefix("tcp://")
                .unwrap_or(&self.text.addr),
            ip: self.address.as_deref().unwrap_or_default(),
        }
    }

    /// Returns true if the node's host is known to have this address.
    pub fn has(&self, address: IpAddr) -> bool {
        let known = [self.address.as_deref(), self.endpoint.published_address()];
        let mut known = known.into_iter().flatten();
        known.any(|known| known.parse() == Ok(address))
    }

    /// Returns true if `reference` is this node's name or ID.
    pub fn is(&self, reference: &str) -> bool {
        self.name.as_str() == reference || self.text.id == reference
    }
}
