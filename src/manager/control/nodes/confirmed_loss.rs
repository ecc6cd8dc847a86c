//! Records an operator's confirmation that a node is powered off, which allows rescheduling its exclusive containers.
//!
//! **Invariant**: the confirmation is refused if any manager can reach the node.

use std::time::Duration;

use flotilla_engine::Host;
use flotilla_model::NodeId;
use flotilla_model::inventory::Liveness;
use flotilla_runtime::wait::{next, wait_until};
use flotilla_state::{Command, Refusal};
use futures_util::future::BoxFuture;

use super::Nodes;
use crate::Error;

/// Timeout for the node's response. Its health probes have also failed by then.
const TIMEOUT: Duration = Duration::from_secs(3);

impl Nodes {
    /// Records that a node is powered off. Fails if the node responds.
    pub fn confirm_lost(&self, node: NodeId) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let Some(host) = self.core.fleet.host(&node) else {
                return Err(Error::Refused(Refusal::NoSuchNode { node }));
            };
            let name = &host.info.name;
            if responds(&host).await {
                return Err(Error::Conflict(format!(
                    "node {name} responds, so it is not lost: `flotilla node drain {name}` has its containers leave it"
                )));
            }
            if self.is_reached_elsewhere(node).await {
                return Err(Error::Conflict(format!(
                    "another manager reaches node {name}, or did so a moment ago: if {name} is off, try again in a moment"
                )));
            }
            let is_off = true;
            self.core
                .commit(Command::ConfirmLost { node, is_off })
                .await?;
            tracing::warn!(%name, "node confirmed as powered off; its containers may be rescheduled");
            Ok(())
        })
    }

    /// Clears the confirmation before a container is started on the node.
    pub(crate) async fn clear_confirmed_loss(&self, node: NodeId) -> Result<(), Error> {
        let is_off = false;
        match self.core.cluster().node(node) {
            Some(known) if known.confirmed_lost => {
                let back = Command::ConfirmLost { node, is_off };
                self.core.commit(back).await.map(drop)
            }
            _ => Ok(()),
        }
    }
}

async fn responds(host: &Host) -> bool {
    if host.within(TIMEOUT, host.ping()).await.is_ok() {
        return true;
    }
    let is_ready = || host.health().liveness == Liveness::Ready;
    let unready = wait_until(|| next(host.watch_health()), || !is_ready());
    tokio::time::timeout(TIMEOUT, unready).await.is_err()
}
