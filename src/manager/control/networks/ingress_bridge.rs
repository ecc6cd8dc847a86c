//! Creates a node's [`ingress_bridge`] when a task first needs it.

use api_compat::containers::create::EngineNetwork;
use api_compat::extensions::internal_objects::INGRESS_BRIDGE;
use flotilla_engine::Host;
use flotilla_model::NetworkId;
use flotilla_planner::overlay::ingress_bridge;

use super::engines::refused;
use super::{Networks, TIMEOUT};
use crate::Error;

/// Stands for the bridge among the locks. Old engines would create it twice.
const LOCK: NetworkId = NetworkId::from_bytes([0; 32]);

impl Networks {
    /// Ensures that the engine has the bridge.
    pub(crate) async fn ensure_ingress_bridge(&self, host: &Host) -> Result<EngineNetwork, Error> {
        let node = &host.info.name;
        let _guard = self.locks.lock_on(LOCK, host.info.id).await;
        match host
            .within(TIMEOUT, host.inspect_network(&INGRESS_BRIDGE))
            .await
        {
            Ok(found) if ingress_bridge::is_isolating(&found) => {}
            Ok(_) => {
                return Err(Error::Conflict(format!(
                    "node {node} has a network {INGRESS_BRIDGE} that does not isolate its containers: remove it there"
                )));
            }
            Err(error) if error.is_not_found() => {
                let body = ingress_bridge::body(&self.core.settings.cluster.to_string());
                let creation = host.create_network(body.to_string().into());
                let reply = host.within(TIMEOUT, creation).await?;
                if !reply.status.is_success() {
                    return Err(refused(INGRESS_BRIDGE, node, &reply));
                }
            }
            Err(error) => return Err(error.into()),
        }
        Ok(EngineNetwork {
            name: INGRESS_BRIDGE.to_owned(),
            // An engine accepts a name in place of an ID.
            id: INGRESS_BRIDGE.to_owned(),
        })
    }
}
