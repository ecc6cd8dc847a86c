//! Shares the TLS files for engines, so that a manager can use them without having them on its machine.
//!
//! A manager uses its own files if it has any, and else those in the state.
//!
//! **Invariant**: a manager shares only files that the engine has just accepted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::Host;
use flotilla_model::encryption::Seal;
use flotilla_model::{Endpoint, NodeId};
use flotilla_runtime::clock;
use flotilla_state::{Cluster, Command};
use flotilla_transport::SharedFiles;
use flotilla_transport::certificates::{TlsContent, TlsFiles};
use raft_store::Store;

use super::Nodes;

/// The interval at which this machine's files are read again.
const REREAD_INTERVAL: Duration = Duration::from_secs(2);

/// The TLS files in the state.
#[derive(Debug)]
pub struct ReplicatedTlsFiles {
    /// The state.
    pub store: Store<Cluster>,
    /// Decrypts the files.
    pub seal: Arc<Seal>,
}

impl SharedFiles for ReplicatedTlsFiles {
    fn files_for(&self, endpoint: &Endpoint) -> Option<TlsContent> {
        files_in(&self.store.view(), &self.seal, endpoint)
    }
}

fn files_in(cluster: &Cluster, seal: &Seal, endpoint: &Endpoint) -> Option<TlsContent> {
    let node = cluster.node_at(&endpoint.to_string())?;
    TlsContent::open(seal, node.id, node.tls_files.as_ref()?)
}

impl Nodes {
    /// Shares this machine's files when they are new or renewed, until the manager stops.
    pub(crate) async fn share_tls_files(self: Arc<Self>) {
        // Each set of files is handled once, so managers with different files do not keep overwriting each other.
        let mut done = BTreeMap::new();
        loop {
            for host in self.core.fleet.hosts().values() {
                self.share_files_for(host, &mut done).await;
            }
            tokio::time::sleep(REREAD_INTERVAL).await;
        }
    }

    pub(super) async fn share_files_for(
        &self,
        host: &Host,
        done: &mut BTreeMap<NodeId, TlsContent>,
    ) {
        let node = host.info.id;
        let endpoint = &host.info.endpoint;
        let Endpoint::Tcp { tls: Some(dir), .. } = endpoint else {
            return;
        };
        let cluster = self.core.cluster();
        let Ok(files) = TlsFiles::within(dir).read() else {
            return;
        };
        // A change of the endpoint may have dropped the shared files.
        let has_files = cluster.node(node).is_some_and(|it| it.tls_files.is_some());
        if has_files && done.get(&node) == Some(&files) {
            return;
        }
        if files.replace(files_in(&cluster, &self.core.seal, endpoint).as_ref()) {
            // This opens a new connection, and so uses the files.
            if self
                .core
                .fleet
                .contact(endpoint, &host.info.name)
                .await
                .is_err()
            {
                return;
            }
            let sealed = files.seal(&self.core.seal, node, clock::random_bytes());
            let share = Command::ShareTlsFiles {
                node,
                files: sealed,
            };
            if let Err(error) = self.core.commit(share).await {
                tracing::debug!(node = %host.info.name, %error, "TLS files are not shared yet");
                return;
            }
            tracing::info!(node = %host.info.name, "all managers have the node's TLS files");
        }
        done.insert(node, files);
    }
}
