//! Finds out which node is the manager's own machine.
//!
//! **Invariant**: only a certain result is cached.

use flotilla_model::inventory::NodeInfo;
use flotilla_model::{Endpoint, NodeId};
use flotilla_planner::scheduler::ENGINE_SOCKETS;

use crate::local_addresses::resolves_locally;
use crate::{Listeners, lock, node_address};

/// The local node is unknown, because a node's name does not resolve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unresolved;

impl Listeners {
    pub(super) async fn find_local_node(&self) -> Result<Option<NodeId>, Unresolved> {
        let mut found = Ok(None);
        for host in self.core.fleet().by_name() {
            match self.check_local(&host.info).await {
                Ok(true) => return Ok(Some(host.info.id)),
                Ok(false) => {}
                Err(Unresolved) => found = Err(Unresolved),
            }
        }
        found
    }

    /// Returns true if a node is known to be this machine.
    pub(super) async fn is_local(&self, node: &NodeInfo) -> bool {
        self.check_local(node).await == Ok(true)
    }

    /// A node is this machine if its engine has a socket file here, or one of this machine's addresses.
    async fn check_local(&self, node: &NodeInfo) -> Result<bool, Unresolved> {
        if let Some(known) = lock(&self.local_nodes).get(&node.id) {
            return Ok(*known);
        }
        let has_own_address = match node.endpoint {
            Endpoint::Unix(_) => true,
            _ => resolves_locally(node_address(node))
                .await
                .ok_or(Unresolved)?,
        };
        let is_local = match has_own_address {
            true => Some(true),
            false => self.is_own_engine(node).await,
        };
        lock(&self.local_nodes).extend(is_local.map(|it| (node.id, it)));
        Ok(is_local.unwrap_or(false))
    }

    /// Returns true if the node's engine also responds at this machine's usual socket. Behind 1:1 NAT, as in most clouds, no
    /// interface has the node's address. `None` if one of the engines has not responded.
    async fn is_own_engine(&self, node: &NodeInfo) -> Option<bool> {
        let host = self.core.fleet().host(&node.id)?;
        let facts = host.facts();
        if facts.hostname.is_empty() {
            return None;
        }
        // Clones of one machine may share an engine ID, and unrelated machines a host name.
        if !self.core.fleet().has_own_hostname(&facts) {
            return Some(false);
        }
        let socket = Endpoint::Unix(ENGINE_SOCKETS[0].into());
        let own = self.core.fleet().contact(&socket, &node.name).await.ok()?;
        Some(own.engine_id == facts.engine_id)
    }
}
