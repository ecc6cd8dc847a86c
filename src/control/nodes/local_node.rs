//! Records on which node's machine this manager is, and where containers there find its socket.
//!
//! A container that binds a folder sees what its engine sees there, and the manager may see another one: it may run in a container
//! itself. So the engine is asked whether the folder has this manager's mark.
//!
//! **Invariant**: an engine that does not answer changes nothing.

use std::path::Path;
use std::time::Duration;

use flotilla_model::{ManagerId, Node, NodeId};
use flotilla_state::{Cluster, Command, SERVICES};

use super::Nodes;
use crate::Error;
use crate::containers::bind_paths::{check_answer, question};

/// Time limit for the engine's answer.
const PATIENCE: Duration = Duration::from_secs(10);

impl Nodes {
    /// Tells the cluster which node this machine is. `sockets` is the folder where the manager listens for containers, with a file
    /// that has the manager's id as its name.
    pub async fn report_own_node(
        &self,
        here: Option<NodeId>,
        sockets: Option<&Path>,
    ) -> Result<(), Error> {
        if self.core.cluster().feature_level() < SERVICES {
            return Ok(());
        }
        let is_known = place(&self.core.cluster(), self.core.id()).map(|(node, _)| node) == here;
        if !is_known {
            self.locate(here, None).await?;
        }
        let Some((node, folder)) = here.zip(sockets.and_then(Path::to_str)) else {
            // It may have served a folder before it was started again.
            let is_served =
                place(&self.core.cluster(), self.core.id()).is_some_and(|(_, had)| had.is_some());
            return match is_served {
                true => self.locate(here, None).await,
                false => Ok(()),
            };
        };
        let Some(is_there) = self.ask_for_mark(node, folder).await else {
            return Ok(());
        };
        let folder = is_there.then(|| folder.to_owned());
        match place(&self.core.cluster(), self.core.id()) == Some((node, folder.as_deref())) {
            true => Ok(()),
            false => self.locate(here, folder).await,
        }
    }

    async fn locate(&self, node: Option<NodeId>, sockets: Option<String>) -> Result<(), Error> {
        let manager = self.core.id();
        let command = Command::LocateManager {
            manager,
            node,
            sockets,
        };
        self.core.commit(command).await.map(drop)
    }

    /// Asks the engine whether it sees this manager's file in the folder. `None` if it does not answer.
    async fn ask_for_mark(&self, node: NodeId, folder: &str) -> Option<bool> {
        let host = self.core.fleet.host(&node)?;
        let mark = format!("{folder}/{}", self.core.id());
        let answer = tokio::time::timeout(PATIENCE, host.call(question(&[mark.into()])));
        let answer = answer.await.ok()?.ok()?;
        Some(check_answer(&answer, &host.info.name).is_ok())
    }

    /// Forgets where managers are that the cluster has no more. Returns false if it has to be tried again.
    pub(crate) async fn forget_all_but(&self, others: &[ManagerId]) -> bool {
        let is_there = |id: &ManagerId| *id == self.core.id() || others.contains(id);
        let cluster = self.core.cluster();
        let located = cluster.nodes().flat_map(|node| node.managers.keys());
        let gone: Vec<_> = located.filter(|id| !is_there(id)).collect();
        for manager in gone {
            let command = Command::LocateManager {
                manager: *manager,
                node: None,
                sockets: None,
            };
            if let Err(error) = self.core.commit(command).await {
                tracing::debug!(%error, "a manager is not forgotten yet");
                return false;
            }
        }
        true
    }
}

/// The node of a manager, with the folder of its sockets.
fn place(cluster: &Cluster, manager: ManagerId) -> Option<(NodeId, Option<&str>)> {
    let node: &Node = cluster.node_of_manager(manager)?;
    let sockets = node.managers.get(&manager)?;
    Some((node.id, sockets.as_deref()))
}
