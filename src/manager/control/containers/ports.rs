//! Closes the managers' ingress listeners on published ports before an engine binds them.
//!
//! **Invariant**: an unreachable manager delays a container's start only briefly.

use std::time::Duration;

use bytes::Bytes;
use flotilla_model::{NodeId, PortClaim};
use flotilla_transport::full;
use futures_util::future::join_all;
use http::{Method, Request};
use serde::{Deserialize, Serialize};

use super::Containers;
use crate::Error;

/// The route that announces the ports that an engine is about to bind.
pub const PORTS_PATH: &str = "/flotilla/v1/managers/ports";
/// Timeout for other managers to close their listeners.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// Ports that the engine of a node is about to use.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct PortRelease {
    node: NodeId,
    ports: Vec<PortClaim>,
}

impl Containers {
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
        let needed = PortRelease {
            node,
            ports: ports.to_vec(),
        };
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
        tokio::join!(self.ingress.release_ports(node, ports), join_all(others));
    }

    /// Handles another manager's request to release ports.
    pub async fn release_ports_for(&self, body: &[u8]) -> Result<(), Error> {
        let needed: PortRelease = serde_json::from_slice(body)
            .map_err(|error| Error::Conflict(format!("the ports cannot be read: {error}")))?;
        self.ingress.release_ports(needed.node, &needed.ports).await;
        Ok(())
    }
}
