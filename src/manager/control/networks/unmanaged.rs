//! Keeps a network from being removed while an unmanaged container may run in it.
//!
//! Such a container has no placement that records its networks, and the inventory misses a connect if the node fails just then. So the
//! node's copy of the network is recorded before the connect is sent, and until the copy is removed.
//!
//! **Invariant**: a network is removed only after each recorded copy has been inspected, or its node has left the cluster.

use flotilla_model::{NetworkId, NodeId};
use flotilla_state::{Cluster, Command};
use futures_util::future::join_all;

use super::engines::REFRESH_TIMEOUT;
use super::{NetworkGuard, Networks};
use crate::Error;

/// The recorded copies of a network whose containers are up to date in the inventory.
#[derive(Debug, Default)]
pub(super) struct Inspected {
    copies: Vec<(NodeId, NetworkId)>,
    /// Holds off further connects of unmanaged containers.
    _lock: Option<NetworkGuard>,
}

impl Inspected {
    /// Fails if a recorded copy of the network was not inspected.
    pub(super) fn check_complete(&self, cluster: &Cluster, id: NetworkId) -> Result<(), Error> {
        let Some(network) = cluster.network(id) else {
            return Ok(());
        };
        for (node, engine_id) in &network.unmanaged_use {
            if !self.copies.contains(&(*node, *engine_id))
                && let Some(node) = cluster.node(*node)
            {
                return Err(Error::NetworkMayBeInUse {
                    network: network.name.clone(),
                    node: node.name.clone(),
                });
            }
        }
        Ok(())
    }
}

impl Networks {
    /// Records whether unmanaged containers may use a copy of a network. Commits only a change.
    pub(super) async fn set_unmanaged_use(
        &self,
        network: NetworkId,
        node: NodeId,
        engine_id: NetworkId,
        in_use: bool,
    ) -> Result<(), Error> {
        let cluster = self.core.cluster();
        let is_recorded = cluster
            .network(network)
            .is_some_and(|network| network.unmanaged_use.get(&node) == Some(&engine_id));
        if is_recorded == in_use {
            return Ok(());
        }
        let command = Command::SetUnmanagedUse {
            network,
            node,
            engine_id,
            in_use,
        };
        self.core.commit(command).await.map(drop)
    }

    /// Reads the containers of a network's recorded copies into the inventory.
    pub(super) async fn inspect_unmanaged_use(&self, id: NetworkId) -> Inspected {
        let network = self.core.cluster().network(id).cloned();
        let Some(network) = network.filter(|network| !network.unmanaged_use.is_empty()) else {
            return Inspected::default();
        };
        let lock = self.locks.lock(id).await;
        let inspect = |(node, engine_id): (NodeId, NetworkId)| async move {
            let host = self.core.fleet.host(&node)?;
            let refresh = self.refresh_members_on(&host, id, engine_id);
            match host.within(REFRESH_TIMEOUT, refresh).await {
                Err(error) if !error.is_not_found() => None,
                _ => Some((node, engine_id)),
            }
        };
        let copies = join_all(network.unmanaged_use.clone().into_iter().map(inspect)).await;
        Inspected {
            copies: copies.into_iter().flatten().collect(),
            _lock: Some(lock),
        }
    }
}
