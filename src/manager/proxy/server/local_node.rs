//! Identifies the node on this machine and serves the sockets that its tasks mount.
//!
//! A container that bind-mounts a socket file keeps the old inode when the manager restarts. The manager therefore also
//! listens in a persistent directory: `/run/flotilla-containers` for `/run/flotilla.sock`.
//!
//! **Invariant**: the directory and its file named after the manager's ID are never removed.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use flotilla_control::{ENGINE_SOCKET, NODE_MARK, NODE_SOCKET, SOCKET};
use flotilla_ingress::Unresolved;
use flotilla_planner::scheduler::ENGINE_SOCKETS;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Stopping;
use futures_util::future::BoxFuture;
use jiff::Timestamp;

use crate::Proxy;
use crate::server::listener::{Audience, Listener, serve_to};
use crate::server::node_scope::Scope;

/// The paths visible to the engine may change at any time.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(60);
/// The mode of the sockets until they get that of the engine's. They ignore the roles of users, so the manager's group
/// must not reach them.
const OWNER_ONLY: u32 = 0o600;
/// Delay after a failed reconciliation.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Returns the directory beside the cluster's socket.
fn socket_directory(cluster_socket: &Path) -> PathBuf {
    let file = cluster_socket
        .file_name()
        .unwrap_or_default()
        .to_string_lossy();
    let stem = file.strip_suffix(".sock").unwrap_or(&file);
    cluster_socket.with_file_name(format!("{stem}-containers"))
}

/// Serves local containers and reports this machine's node to the cluster until the manager stops. `cluster_socket` is the path
/// of the cluster's socket, if any.
pub fn serve_local_node(
    cluster_socket: Option<PathBuf>,
    proxy: Arc<Proxy>,
    stopping: Stopping,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let directory = cluster_socket.map(|cluster_socket| socket_directory(&cluster_socket));
        let listeners = match &directory {
            Some(directory) => open(directory, &proxy).await.inspect_err(|error| {
                let directory = directory.display();
                tracing::warn!(%directory, %error, "tasks on this machine get their engine's socket, not the manager's");
            }).ok(),
            None => None,
        };
        let Some((directory, (cluster, node))) = directory.zip(listeners) else {
            stopping.run(report(None, &proxy)).await;
            return;
        };
        let serving_node = async {
            serve_to(
                node,
                Audience::Containers(Scope::Node),
                Arc::clone(&proxy),
                stopping.clone(),
            )
            .await;
            // Agents keep their engine while the manager is stopped. The link is resolved in their containers.
            if let Err(error) =
                std::os::unix::fs::symlink(ENGINE_SOCKET, directory.join(NODE_SOCKET))
            {
                tracing::warn!(%error, "tasks on this machine have no Docker socket until the manager is back");
            }
        };
        tokio::join!(
            serve_to(
                cluster,
                Audience::Containers(Scope::Cluster),
                Arc::clone(&proxy),
                stopping.clone()
            ),
            serving_node,
            stopping
                .clone()
                .run(report(Some(directory.clone()), &proxy))
        );
    })
}

/// Opens the sockets of both scopes in the directory: the cluster's, then the node's.
async fn open(directory: &Path, proxy: &Proxy) -> io::Result<(Listener, Listener)> {
    let cluster = Listener::unix_with_mode(&directory.join(SOCKET), OWNER_ONLY).await?;
    let path = directory.join(NODE_SOCKET);
    if path.is_symlink() {
        std::fs::remove_file(&path)?;
    }
    let node = Listener::unix_with_mode(&path, OWNER_ONLY).await?;
    std::fs::write(directory.join(NODE_MARK), "")?;
    std::fs::write(directory.join(proxy.manager.id().to_string()), "")?;
    Ok((cluster, node))
}

/// Gives the sockets the group and mode of the engine's, so that a task that is not root can use them if it could use
/// that one.
fn copy_permissions(directory: &Path) -> io::Result<()> {
    let mut paths = ENGINE_SOCKETS.iter();
    let Some(engines) = paths.find_map(|path| std::fs::metadata(path).ok()) else {
        return Ok(());
    };
    for socket in [SOCKET, NODE_SOCKET].map(|name| directory.join(name)) {
        std::os::unix::fs::chown(&socket, None, Some(engines.gid()))?;
        std::fs::set_permissions(&socket, engines.permissions())?;
    }
    Ok(())
}

/// Why this machine's node was not reported, or its tasks were not replaced.
#[derive(Debug, thiserror::Error)]
enum ReportError {
    #[error("the name of a node cannot be resolved")]
    Unresolved,
    #[error(transparent)]
    Commit(#[from] flotilla_control::Error),
    #[error(transparent)]
    Engine(#[from] flotilla_engine::Error),
}

/// Reports this machine's node, and restores its tasks' access to the sockets opened at `opened`.
async fn reconcile(
    directory: Option<&Path>,
    opened: &mut Option<Timestamp>,
    proxy: &Proxy,
) -> Result<(), ReportError> {
    // First, because it needs no leader, and again each time, because the engine may have started since.
    let permitted = directory.map_or(Ok(()), copy_permissions);
    let here = proxy.entry.find_local_node().await;
    let here = here.map_err(|Unresolved| ReportError::Unresolved)?;
    proxy.manager.nodes.report_own_node(here, directory).await?;
    let (Some(node), Some(directory), Some(at)) = (here, directory, *opened) else {
        return Ok(());
    };
    let services = &proxy.manager.services;
    let replaced = services.replace_disconnected_tasks(node, directory, at);
    replaced.await?;
    if let Err(error) = permitted {
        tracing::warn!(%error, "only tasks that run as root can use the manager's socket: it cannot get the group of the engine's");
    }
    *opened = None;
    Ok(())
}

async fn report(directory: Option<PathBuf>, proxy: &Proxy) {
    let mut opened = Some(clock::now());
    let mut nodes = proxy.fleet.watch_nodes();
    loop {
        let reported = reconcile(directory.as_deref(), &mut opened, proxy).await;
        let pause = match reported {
            Ok(()) => RECONCILE_INTERVAL,
            Err(error) => {
                tracing::debug!(%error, "failed to report the local node");
                RETRY_DELAY
            }
        };
        tokio::select! {
            biased;
            changed = nodes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_next_to_the_socket() {
        let check = |cluster_socket: &str, expected: &str| {
            assert_eq!(
                socket_directory(Path::new(cluster_socket)),
                Path::new(expected)
            );
        };
        check("/run/flotilla.sock", "/run/flotilla-containers");
        check("/home/me/docker", "/home/me/docker-containers");
    }
}
