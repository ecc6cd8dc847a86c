//! Network requests.

use bollard::models::{NetworkConnectRequest, NetworkDisconnectRequest};
use futures_util::FutureExt as _;

use super::{Name, Pending, ignore_missing};
use crate::Host;

impl Host {
    /// Connects a container to a network with default settings.
    pub fn connect_network(&self, network: Name<'_>, container: Name<'_>) -> Pending<'_, ()> {
        let request = NetworkConnectRequest {
            container: container.to_string(),
            endpoint_config: None,
        };
        self.modify(network, |docker, id| async move {
            docker.connect_network(&id, request).await
        })
    }

    /// Forcibly disconnects a container from a network. Succeeds if either is missing.
    pub fn disconnect_network(&self, network: Name<'_>, container: Name<'_>) -> Pending<'_, ()> {
        let request = NetworkDisconnectRequest {
            container: container.to_string(),
            force: Some(true),
        };
        let disconnect = self.modify(network, |docker, id| async move {
            docker.disconnect_network(&id, request).await
        });
        Box::pin(disconnect.map(ignore_missing))
    }

    /// Removes a network. A missing network counts as removed.
    pub fn remove_network(&self, network: Name<'_>) -> Pending<'_, ()> {
        let removal = self.modify(network, |docker, id| async move {
            docker.remove_network(&id).await
        });
        Box::pin(removal.map(ignore_missing))
    }
}
