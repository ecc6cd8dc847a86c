//! Serves the containers that have a scoped socket, like remote clients with the role and team of its scope.

use std::sync::Arc;

use flotilla_control::SocketClient;
use flotilla_runtime::spawn::{Stopping, spawn_detached};
use futures_util::future::BoxFuture;

use crate::{Proxy, serve_one};

/// Serves the connections that arrive from the nodes' socket agents. Runs until it is cancelled.
pub fn serve_scoped_sockets(proxy: Arc<Proxy>, stopping: Stopping) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Some(mut clients) = proxy.manager.agents.socket_clients() else {
            return;
        };
        while let Some(SocketClient {
            connection,
            scope,
            node,
        }) = clients.recv().await
        {
            let caller = scope.caller();
            let identity = format!("{caller} on {node}");
            let span = tracing::debug_span!("client", peer = identity);
            spawn_detached(
                span,
                serve_one(
                    Box::new(connection),
                    identity,
                    caller,
                    Arc::clone(&proxy),
                    stopping.clone(),
                ),
            );
        }
    })
}
