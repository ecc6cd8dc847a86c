//! Defers network disconnects while a node is down, and completes them when it returns.

use api_compat::protocol::error_text::ErrorText;
use flotilla_engine::Host;
use flotilla_model::inventory::ClusterNetwork;
use flotilla_model::{Caller, ContainerId, NetworkId, Placement, RequestId};
use flotilla_state::{Command, DeferredJob, deferred};

use super::{Networks, TIMEOUT};
use crate::Error;

impl Networks {
    /// Disconnects a container from a network while its node is down. The state changes at once, and the engine is
    /// updated once the node is back.
    pub async fn leave_network_later(
        &self,
        id: NetworkId,
        placement: &Placement,
        caller: &Caller,
    ) -> Result<(), Error> {
        let request = placement.request;
        let later = Command::LeaveNetworkLater {
            request,
            network: id,
        };
        self.core.commit_for(request, caller.clone(), later).await?;
        if let Some(container) = placement.container {
            self.core.fleet.inventory.leave_network(&container, id);
        }
        Ok(())
    }

    /// Runs a deferred disconnect.
    pub(crate) async fn complete_disconnect(
        &self,
        host: &Host,
        request: RequestId,
        network: NetworkId,
    ) -> Result<(), Error> {
        let node = host.info.id;
        let job = DeferredJob::Disconnect { request, network };
        let is_due = || deferred::deferred_on(&self.core.cluster(), node).any(|due| *due == job);
        if !is_due() {
            return Ok(());
        }
        let _guard = self.locks.lock(network).await;
        // Another caller may have done it while this one waited.
        if !is_due() {
            return Ok(());
        }
        let cluster = self.core.cluster();
        let container = cluster.placement(request).and_then(|one| one.container);
        // If the container or the network is gone, there is nothing to disconnect.
        if let Some(container) = container
            && let Some(own) = host.info.networks.of(network)
        {
            disconnect(host, container, &own).await?;
        }
        self.core
            .commit(Command::JobDone { node, job })
            .await
            .map(drop)
    }
}

/// Disconnects a container on its engine. Succeeds if the container is not connected or gone. Returns once the
/// inventory shows it.
async fn disconnect(
    host: &Host,
    container: ContainerId,
    own: &ClusterNetwork,
) -> Result<(), flotilla_engine::Error> {
    let change = host.change(container).await;
    let request = host.disconnect_network(&own.engine_id, &container);
    if let Err(error) = host.within(TIMEOUT, request).await
        && !error.reports(ErrorText::NotConnected)
    {
        return Err(error);
    }
    // An engine sends no event for a stopped container, so this wait may end only by its timeout.
    change.finish(Some("disconnect")).await;
    tracing::info!(%container, network = own.name, node = %host.info.name, "container disconnected from a network");
    Ok(())
}
