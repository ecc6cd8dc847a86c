//! Records that an operator says that a node's machine is off. From then on, what must not run twice may leave it too.
//!
//! **Invariant**: a node that answers any manager is not off, whatever its operator says.

use std::time::Duration;

use flotilla_engine::{EngineCall, Host};
use flotilla_model::NodeId;
use flotilla_model::inventory::Liveness;
use flotilla_runtime::clock;
use flotilla_state::{Command, Refusal};

use super::Nodes;
use crate::Error;

/// Time limit for an answer of the node. By then, its probes have missed it too.
const PATIENCE: Duration = Duration::from_secs(3);
/// The pause between two looks at its health.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

impl Nodes {
    /// Takes an operator's word that a node's machine is off. Fails if the node answers.
    pub async fn confirm_lost(&self, node: NodeId) -> Result<(), Error> {
        let Some(host) = self.core.fleet.host(&node) else {
            return Err(Error::Refused(Refusal::NoSuchNode { node }));
        };
        let name = &host.info.name;
        if answers(&host).await {
            return Err(Error::Conflict(format!(
                "node {name} answers, so it is not lost: `flotilla node drain {name}` has its containers leave it"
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
        tracing::warn!(%name, "an operator says that the node is off: what it ran may run elsewhere");
        Ok(())
    }

    /// Records that a node is back before it is asked to start something.
    pub(crate) async fn note_back(&self, node: NodeId) -> Result<(), Error> {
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

async fn answers(host: &Host) -> bool {
    let ping = host.call(EngineCall::get("/_ping".to_owned()));
    if let Ok(Ok(_)) = tokio::time::timeout(PATIENCE, ping).await {
        return true;
    }
    let deadline = clock::deadline(PATIENCE);
    while host.health().liveness == Liveness::Ready && clock::instant() < deadline {
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    host.health().liveness == Liveness::Ready
}
