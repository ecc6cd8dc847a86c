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
use crate::server::listener::{Listener, serve, serve_scoped};
use crate::server::node_scope::Scope;

/// Reconciliation interval. The paths visible to the engine may change.
const LOOK_AGAIN: Duration = Duration::from_secs(60);
/// Delay after a failed reconciliation.
const TRY_AGAIN: Duration = Duration::from_secs(2);

/// Returns the directory beside the cluster's socket.
fn folder_beside(pool: &Path) -> PathBuf {
    let file = pool.file_name().unwrap_or_default().to_string_lossy();
    let stem = file.strip_suffix(".sock").unwrap_or(&file);
    pool.with_file_name(format!("{stem}-containers"))
}

/// Serves local containers and reports this machine's node to the cluster until the manager stops. `pool` is the path
/// of the cluster's socket, if any.
pub fn serve_own_node(
    pool: Option<PathBuf>,
    proxy: Arc<Proxy>,
    stopping: Stopping,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let folder = pool.map(|pool| folder_beside(&pool));
        let listeners = match &folder {
            Some(folder) => open(folder, &proxy).await.inspect_err(|error| {
                let folder = folder.display();
                tracing::warn!(%folder, %error, "tasks on this machine get their engine's socket, not the manager's");
            }).ok(),
            None => None,
        };
        let Some((folder, (cluster, node))) = folder.zip(listeners) else {
            return report(None, &proxy, stopping).await;
        };
        let serving_node = async {
            serve_scoped(node, Scope::Node, Arc::clone(&proxy), stopping.clone()).await;
            // Agents keep their engine while the manager is stopped. The link is resolved in their containers.
            if let Err(error) = std::os::unix::fs::symlink(ENGINE_SOCKET, folder.join(NODE_SOCKET))
            {
                tracing::warn!(%error, "tasks on this machine have no Docker socket until the manager is back");
            }
        };
        tokio::join!(
            serve(cluster, Arc::clone(&proxy), stopping.clone()),
            serving_node,
            report(Some(folder.clone()), &proxy, stopping.clone())
        );
    })
}

/// Opens the sockets of both scopes in the directory: the cluster's, then the node's.
async fn open(folder: &Path, proxy: &Proxy) -> io::Result<(Listener, Listener)> {
    let cluster = Listener::unix(&folder.join(SOCKET)).await?;
    let path = folder.join(NODE_SOCKET);
    if path.is_symlink() {
        std::fs::remove_file(&path)?;
    }
    let node = Listener::unix(&path).await?;
    std::fs::write(folder.join(NODE_MARK), "")?;
    std::fs::write(folder.join(proxy.manager.id().to_string()), "")?;
    Ok((cluster, node))
}

/// Gives the sockets the group and mode of the engine's, so that a task that is not root can use them if it could use
/// that one.
fn copy_permissions(folder: &Path) -> io::Result<()> {
    let mut paths = ENGINE_SOCKETS.iter();
    let Some(engines) = paths.find_map(|path| std::fs::metadata(path).ok()) else {
        return Ok(());
    };
    for socket in [SOCKET, NODE_SOCKET].map(|name| folder.join(name)) {
        std::os::unix::fs::chown(&socket, None, Some(engines.gid()))?;
        std::fs::set_permissions(&socket, engines.permissions())?;
    }
    Ok(())
}

/// Reports this machine's node, and restores its tasks' access to the sockets opened at `opened`.
async fn reconcile(
    folder: Option<&Path>,
    opened: &mut Option<Timestamp>,
    proxy: &Proxy,
) -> Result<(), String> {
    // First, because it needs no leader, and again each time, because the engine may have started since.
    let permitted = folder.map_or(Ok(()), copy_permissions);
    let here = proxy.entry.node_here().await;
    let here = here.map_err(|Unresolved| "the name of a node cannot be resolved")?;
    let reported = proxy.manager.report_own_node(here, folder).await;
    reported.map_err(|error| error.to_string())?;
    let (Some(node), Some(folder), Some(at)) = (here, folder, *opened) else {
        return Ok(());
    };
    let replaced = proxy.manager.replace_disconnected_tasks(node, folder, at);
    replaced.await.map_err(|error| error.to_string())?;
    if let Err(error) = permitted {
        tracing::warn!(%error, "only tasks that run as root can use the manager's socket: it cannot get the group of the engine's");
    }
    *opened = None;
    Ok(())
}

async fn report(folder: Option<PathBuf>, proxy: &Proxy, mut stopping: Stopping) {
    let mut opened = Some(clock::now());
    let mut nodes = proxy.fleet.watch_nodes();
    loop {
        let reported = tokio::select! {
            biased;
            () = stopping.wait() => return,
            reported = reconcile(folder.as_deref(), &mut opened, proxy) => reported,
        };
        let pause = match reported {
            Ok(()) => LOOK_AGAIN,
            Err(error) => {
                tracing::debug!(%error, "the cluster does not know yet which node this machine is");
                TRY_AGAIN
            }
        };
        tokio::select! {
            biased;
            () = stopping.wait() => return,
            changed = nodes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_folder_is_beside_the_socket() {
        let check = |pool: &str, expected: &str| {
            assert_eq!(folder_beside(Path::new(pool)), Path::new(expected));
        };
        check("/run/flotilla.sock", "/run/flotilla-containers");
        check("/home/me/docker", "/home/me/docker-containers");
    }
}
