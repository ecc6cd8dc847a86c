//! Closes the managers' ingress listeners on published ports before an engine binds them.
//!
//! **Invariant**: an unreachable manager delays a container's start only briefly.

use std::time::Duration;

use bytes::Bytes;
use flotilla_model::{NodeId, PortClaim};
use flotilla_transport::full;
use futures_util::future::{BoxFuture, join_all};
use http::{Method, Request};
use serde::{Deserialize, Serialize};

use super::Containers;
use crate::Error;

/// The route that announces the ports that an engine is about to bind.
pub const PORTS_PATH: &str = "/flotilla/v1/managers/ports";
/// Timeout for other managers to close their listeners.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// Stops listening on ports that this node's engine is about to use, if it is on this machine.
pub(crate) struct PortReleaser(Box<dyn Fn(PortRelease) -> BoxFuture<'static, ()> + Send + Sync>);

impl std::fmt::Debug for PortReleaser {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PortReleaser")
    }
}

/// Ports that the engine of a node is about to use.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PortRelease {
    /// The node.
    pub node: NodeId,
    /// The ports.
    pub ports: Vec<PortClaim>,
}

impl Containers {
    /// Sets how this manager stops listening on ports. Call it only once.
    pub fn set_port_releaser(
        &self,
        release: impl Fn(PortRelease) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) {
        let registered = self.port_releaser.set(PortReleaser(Box::new(release)));
        debug_assert!(registered.is_ok(), "callback registered twice");
    }

    /// Closes any manager's listeners on the node's machine for ports that its engine is about to bind.
    pub async fn release_ports(&self, node: NodeId, ports: &[PortClaim]) {
        if ports.is_empty() {
            return;
        }
        let term = self.core.term();
        if self
            .core
            .view(|view| term.agents.may_hold(view, node, ports))
        {
            let _ = tokio::time::timeout(RELEASE_TIMEOUT, term.agents.until_updated()).await;
        }
        let ports = ports.to_vec();
        let needed = PortRelease { node, ports };
        let Ok(body) = serde_json::to_vec(&needed).map(Bytes::from) else {
            return;
        };
        let others = self.core.other_managers().into_iter().map(|other| {
            let mut request = Request::new(full(body.clone()));
            *request.method_mut() = Method::POST;
            let response = self.core.send_to_manager(other, PORTS_PATH, request);
            // A manager that is down has no listeners.
            tokio::time::timeout(RELEASE_TIMEOUT, response)
        });
        tokio::join!(self.release_own_ports(needed), join_all(others));
    }

    /// Handles another manager's request to release ports.
    pub async fn release_ports_for(&self, body: &[u8]) -> Result<(), Error> {
        let needed = serde_json::from_slice(body)
            .map_err(|error| Error::Conflict(format!("the ports cannot be read: {error}")))?;
        self.release_own_ports(needed).await;
        Ok(())
    }

    async fn release_own_ports(&self, needed: PortRelease) {
        if let Some(listening) = self.port_releaser.get() {
            listening.0(needed).await;
        }
    }
}
