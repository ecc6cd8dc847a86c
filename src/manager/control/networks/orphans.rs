//! Removes networks from nodes that no longer need them.

use std::sync::Arc;

use flotilla_engine::Host;
use flotilla_model::{NetworkId, NodeId};
use flotilla_planner::reconcile::is_orphaned;
use flotilla_planner::view::overlay;

use super::Networks;
use crate::job_error::JobError;

impl Networks {
    /// Removes the node's copy of a network, if the node no longer needs it. `name_is_needed` is true if another
    /// network needs the name.
    pub(crate) async fn remove_orphaned_network(
        &self,
        host: &Arc<Host>,
        id: NetworkId,
        name_is_needed: bool,
    ) -> Result<(), JobError> {
        let node = host.info.id;
        let is_overlay = host.info.networks.is_overlay(id) || self.has_switch(node, id);
        let _guard = match is_overlay {
            true => self.locks.lock_on(id, node).await,
            false => self.locks.lock(id).await,
        };
        let Some(own) = host.info.networks.of(id) else {
            // The bridge was removed externally, but the switch may remain.
            if self.has_switch(node, id) && !self.is_segment_needed(node, id) {
                self.remove_switch_of(host, id).await?;
            }
            return Ok(());
        };
        let is_orphaned = self
            .core
            .view(|view| is_orphaned(view, node, &own, name_is_needed));
        if is_orphaned {
            self.delete_network(host, &own).await?;
        }
        Ok(())
    }

    fn has_switch(&self, node: NodeId, network: NetworkId) -> bool {
        self.core
            .view(|view| view.inventory.switches.of(node, network).is_some())
    }

    fn is_segment_needed(&self, node: NodeId, id: NetworkId) -> bool {
        let cluster = self.core.cluster();
        let network = cluster.network(id);
        network.is_some_and(|network| {
            self.core
                .view(|view| overlay::is_network_needed_on(view, network, node))
        })
    }
}
