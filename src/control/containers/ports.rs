//! Has managers stop listening on published ports before an engine uses them.
//!
//! **Invariant**: no start of a container waits long for a manager that is gone.

use std::time::Duration;

use bytes::Bytes;
use flotilla_model::{NodeId, PortClaim};
use flotilla_transport::full;
use futures_util::future::{BoxFuture, join_all};
use http::{Method, Request};
use serde::{Deserialize, Serialize};

use super::Containers;
use crate::Error;

/// The path by which a manager says which ports an engine is about to use.
pub const PORTS_PATH: &str = "/flotilla/v1/managers/ports";
/// The time that other managers have to stop listening.
const UNTIL_RELEASED: Duration = Duration::from_secs(1);

/// Stops listening on ports that this node's engine is about to use, if it is on this machine.
pub(crate) struct Listening(Box<dyn Fn(Needed) -> BoxFuture<'static, ()> + Send + Sync>);

impl std::fmt::Debug for Listening {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Listening")
    }
}

/// Ports that the engine of a node is about to use.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Needed {
    /// The node.
    pub node: NodeId,
    /// The ports.
    pub ports: Vec<PortClaim>,
}

impl Containers {
    /// Sets how this manager stops listening on ports. Call it only once.
    pub fn listens_on(
        &self,
        release: impl Fn(Needed) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) {
        let said_before = self.port_releaser.set(Listening(Box::new(release)));
        debug_assert!(said_before.is_ok(), "said twice");
    }

    /// Has the manager on the node's machine stop listening on ports that the node's engine is about to use.
    pub async fn release_ports(&self, node: NodeId, ports: &[PortClaim]) {
        if ports.is_empty() {
            return;
        }
        let ports = ports.to_vec();
        let needed = Needed { node, ports };
        let Ok(body) = serde_json::to_vec(&needed).map(Bytes::from) else {
            return;
        };
        let others = self.core.other_managers().into_iter().map(|other| {
            let mut request = Request::new(full(body.clone()));
            *request.method_mut() = Method::POST;
            let asked = self.core.ask_manager(other, PORTS_PATH, request);
            // A manager that is gone listens nowhere.
            tokio::time::timeout(UNTIL_RELEASED, asked)
        });
        tokio::join!(self.release_own_ports(needed), join_all(others));
    }

    /// Does the same for another manager that asks for it.
    pub async fn release_ports_for(&self, body: &[u8]) -> Result<(), Error> {
        let needed = serde_json::from_slice(body)
            .map_err(|error| Error::Conflict(format!("the ports cannot be read: {error}")))?;
        self.release_own_ports(needed).await;
        Ok(())
    }

    async fn release_own_ports(&self, needed: Needed) {
        if let Some(listening) = self.port_releaser.get() {
            listening.0(needed).await;
        }
    }
}
