//! Records which node this manager runs on, where containers there find its socket, and on which ports it listens.
//!
//! The manager may itself run in a container and see a different file system than the engine. So it checks through the
//! engine that the socket directory contains its marker file.
//!
//! **Invariant**: an unresponsive engine causes no change.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use flotilla_model::{ManagerId, Node, NodeId};
use flotilla_state::{Cluster, Command};
use futures_util::future::BoxFuture;

use super::Nodes;
use crate::Error;
use crate::containers::bind_paths::{check_path_probe, path_probe};
use crate::job_error::JobError;

/// Timeout for the engine's response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest time between two attempts to record the ports.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Nodes {
    /// Records this machine's node. `sockets` is the directory with the manager's sockets for containers, and a marker
    /// file named after its ID.
    pub fn report_own_node<'a>(
        &'a self,
        here: Option<NodeId>,
        sockets: Option<&'a Path>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let is_known =
                place(&self.core.cluster(), self.core.id()).map(|(node, _)| node) == here;
            if !is_known {
                self.locate(here, None).await?;
            }
            let Some((node, directory)) = here.zip(sockets.and_then(Path::to_str)) else {
                // It may have served a directory before it was started again.
                let is_served = place(&self.core.cluster(), self.core.id())
                    .is_some_and(|(_, had)| had.is_some());
                return match is_served {
                    true => self.locate(here, None).await,
                    false => Ok(()),
                };
            };
            let Some(is_there) = self.has_marker(node, directory).await else {
                return Ok(());
            };
            let directory = is_there.then(|| directory.to_owned());
            match place(&self.core.cluster(), self.core.id()) == Some((node, directory.as_deref()))
            {
                true => Ok(()),
                false => self.locate(here, directory).await,
            }
        })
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

    /// Asks the engine whether it sees this manager's file in the directory. `None` if it does not respond.
    async fn has_marker(&self, node: NodeId, directory: &str) -> Option<bool> {
        let host = self.core.fleet.host(&node)?;
        let paths = [format!("{directory}/{}", self.core.id()).into()];
        let response = host.within(TIMEOUT, path_probe(&host, &paths)).await.ok()?;
        Some(check_path_probe(&response, &host.info.name).is_ok())
    }

    /// Keeps the ports on which this manager listens recorded. Runs until it is cancelled.
    pub async fn keep_listeners_recorded(&self, ports: BTreeSet<u16>) {
        let manager = self.core.id();
        let none = BTreeSet::new();
        let is_outdated =
            |cluster: &Cluster| *cluster.listeners().get(&manager).unwrap_or(&none) != ports;
        loop {
            self.core.until_state(is_outdated).await;
            let ports = ports.clone();
            let command = Command::SetListeners { manager, ports };
            if let Err(error) = self.core.commit(command).await {
                tracing::debug!(%error, "failed to record this manager's ports");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Clears the locations and ports of removed managers.
    pub(crate) async fn forget_all_but(&self, others: &[ManagerId]) -> Result<(), JobError> {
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
            self.core.commit(command).await?;
        }
        let listeners = cluster.listeners().keys().copied();
        for manager in listeners.filter(|id| !is_there(id)).collect::<Vec<_>>() {
            let ports = BTreeSet::new();
            let command = Command::SetListeners { manager, ports };
            self.core.commit(command).await?;
        }
        Ok(())
    }
}

/// Returns the node of a manager, with the directory of its sockets.
fn place(cluster: &Cluster, manager: ManagerId) -> Option<(NodeId, Option<&str>)> {
    let node: &Node = cluster.node_of_manager(manager)?;
    let sockets = node.managers.get(&manager)?;
    Some((node.id, sockets.as_deref()))
}
