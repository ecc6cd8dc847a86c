//! Per-node unix sockets that pass raw bytes to the node's engine.
//!
//! Clients use them to select a node where names are ambiguous: Compose identifies a project only by name, and several
//! hosts may have used that name before they joined. The cluster observes these changes like any made directly on an
//! engine.
//!
//! **Invariant**: only admins reach an engine, and their requests are not read.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flotilla_engine::Host;
use flotilla_model::{NodeId, NodeName};
use flotilla_runtime::fd_budget::exceeds_client_budget;
use flotilla_runtime::spawn::spawn_detached;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::net::UnixStream;

use crate::Proxy;
use crate::forward::reply::from_engine;
use crate::forward::splice;
use crate::server::listener::{ACCEPT_RETRY_DELAY, Listener, OVERLOAD_DELAY, reject_over_limit};
use crate::server::{accounts, raw_hijack};

/// Returns the path of a node's socket: `/run/flotilla-host1.sock` beside `/run/flotilla.sock`.
pub(crate) fn node_socket_path(cluster_socket: &Path, node: &NodeName) -> PathBuf {
    let file = cluster_socket
        .file_name()
        .unwrap_or_default()
        .to_string_lossy();
    let (stem, ending) = match file.strip_suffix(".sock") {
        Some(stem) => (stem, ".sock"),
        None => (&*file, ""),
    };
    cluster_socket.with_file_name(format!("{stem}-{node}{ending}"))
}

/// Serves a socket for each member of a multi-node cluster. Runs until it is cancelled.
pub fn serve_nodes(cluster_socket: PathBuf, proxy: Arc<Proxy>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut nodes = proxy.fleet.watch_nodes();
        let mut served: BTreeSet<NodeId> = BTreeSet::new();
        let mut sockets = FuturesUnordered::new();
        loop {
            let hosts = proxy.fleet.hosts();
            if hosts.len() > 1 {
                for host in hosts.values().filter(|host| !host.has_left()) {
                    if served.insert(host.info.id) {
                        sockets.push(serve_node(&cluster_socket, &proxy, Arc::clone(host)));
                    }
                }
            }
            tokio::select! {
                biased;
                Some(gone) = sockets.next() => drop(served.remove(&gone)),
                changed = nodes.changed() => if changed.is_err() { return },
            }
        }
    })
}

/// Serves the clients of one node until the node has left, and returns the node's ID.
async fn serve_node(cluster_socket: &Path, proxy: &Arc<Proxy>, host: Arc<Host>) -> NodeId {
    let path = node_socket_path(cluster_socket, &host.info.name);
    let listener = match Listener::unix(&path).await {
        Ok(listener) => listener,
        Err(error) => {
            let path = path.display();
            tracing::warn!(node = %host.info.name, %path, %error, "failed to bind the node's socket");
            host.until_left().await;
            return host.info.id;
        }
    };
    let Listener::Unix(socket, _file) = &listener else {
        return host.info.id;
    };
    loop {
        let accepted = tokio::select! {
            biased;
            () = host.until_left() => return host.info.id,
            accepted = socket.accept() => accepted,
        };
        match accepted {
            // These connections are not counted, so the allowance for the first few clients does not apply.
            Ok((client, _)) if exceeds_client_budget(&client, usize::MAX) => {
                let refusing = reject_over_limit(Box::new(client), Arc::clone(proxy));
                spawn_detached(tracing::debug_span!("client"), refusing);
                tokio::time::sleep(OVERLOAD_DELAY).await;
            }
            Ok((client, _)) => {
                let span = tracing::debug_span!("client", node = %host.info.name);
                spawn_detached(
                    span,
                    splice_client(Arc::clone(proxy), Arc::clone(&host), client),
                );
            }
            Err(error) => {
                tracing::warn!(%error, "client connection could not be accepted");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Splices an admin's connection to the engine.
async fn splice_client(proxy: Arc<Proxy>, host: Arc<Host>, client: UnixStream) {
    let account = accounts::of_uid(client.peer_cred().map(|it| it.uid())).await;
    let Some((client, _)) = accounts::sign_in(&proxy, client, account, true).await else {
        return;
    };
    match host.dial().await {
        Ok(engine) => splice::join(&host, client, engine, None).await,
        Err(error) => {
            raw_hijack::reject_client(client, &from_engine(error), &proxy.identity()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_socket_is_next_to_the_cluster_socket() {
        let check = |cluster_socket: &str, expected: &str| {
            let node = "host1".parse().expect("a name");
            assert_eq!(
                node_socket_path(Path::new(cluster_socket), &node),
                Path::new(expected)
            );
        };
        check("/run/flotilla.sock", "/run/flotilla-host1.sock");
        check("/run/flotilla/docker", "/run/flotilla/docker-host1");
    }
}
