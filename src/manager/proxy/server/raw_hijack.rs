//! Attach and exec for clients that hijack the connection without `Upgrade`. The engine responds with 200 and raw
//! bytes.

use std::time::Duration;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::headers::{Identity, RAW_STREAM};
use api_compat::protocol::route::Operation;
use bytes::Bytes;
use http::Method;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::Proxy;
use crate::access::{self, Action};
use crate::audit::Pending;
use crate::docker::exec;
use crate::failover::leader;
use crate::forward::exchange::Peer;
use crate::forward::reply::from_engine;
use crate::forward::{splice, with_query};
use crate::server::node_scope::{Scope, own_host};
use crate::server::raw_http::{Hijack, is_detached, raw_error_response};
use crate::server::read_ahead::ReadAhead;

/// How long to wait for the request of a client that will be rejected.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of [`hijack_connection`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HijackOutcome {
    /// The connection is finished.
    Done,
    /// The request is an ordinary one after all. Nothing was read from the connection.
    NotHijacked,
}

/// Serves the request to its end on `connection`, which starts with the request's own bytes.
pub(crate) async fn hijack_connection(
    proxy: &Proxy,
    peer: &Peer,
    hijack: Hijack,
    connection: &mut ReadAhead,
) -> HijackOutcome {
    let Ok(body) = read_body(&hijack, connection).await else {
        return HijackOutcome::Done;
    };
    if hijack.route.operation == Operation::ExecStart && is_detached(&body) {
        return HijackOutcome::NotHijacked;
    }
    tracing::debug!(
        operation = hijack.route.operation.name(),
        peer = peer.identity,
        "raw hijack"
    );
    let record = Pending::start(proxy, &peer.caller, &Action::docker(&hijack.route, None));
    let found = match hijack.route.operation {
        _ if peer.scope == Scope::Node => {
            own_host(proxy).map(|host| (host, hijack.route.name.clone()))
        }
        Operation::ExecStart => exec::host(proxy, &hijack.route.name)
            .await
            .map(|host| (host, hijack.route.name.clone())),
        _ => {
            // After a failure, the local lookup decides.
            let _ = leader::confirm_container(proxy, &hijack.route.name, peer).await;
            access::container_reference(proxy, &peer.caller, &hijack.route.name)
                .and_then(|reference| proxy.container(&reference))
                .map(|(host, container)| (host, container.id.to_string()))
        }
    };
    let found = match found {
        Ok((host, id)) if !peer.caller.role.is_admin() => {
            let checked = Box::pin(access::check_hijack(
                proxy,
                &peer.caller,
                &hijack.route,
                &id,
            ));
            checked.await.map(|()| (host, id))
        }
        found => found,
    };
    record.finish_with(found.as_ref().map(drop));
    let (host, id) = match found {
        Ok(found) => found,
        Err(error) => return refuse(proxy, connection, &hijack, &error).await,
    };
    let mut engine = match host.dial().await {
        Ok(engine) => engine,
        Err(error) => return refuse(proxy, connection, &hijack, &from_engine(error)).await,
    };
    let target = with_query(hijack.route.operation.target(&[&id]), &hijack.query);
    let target = host
        .client
        .versioned(&Method::POST, hijack.version, &target);
    let request = hijack.for_engine(&target, &body);
    connection.first = connection
        .first
        .slice(hijack.head_bytes + hijack.body_bytes..);
    if engine.write_all(&request).await.is_ok() {
        splice::join(
            &host,
            connection,
            &mut engine,
            proxy.execs.interruption(&id),
        )
        .await;
    }
    HijackOutcome::Done
}

/// Reads the whole body into the read-ahead buffer and returns it.
async fn read_body(hijack: &Hijack, connection: &mut ReadAhead) -> std::io::Result<Bytes> {
    let end = hijack.head_bytes + hijack.body_bytes;
    if connection.first.len() < end {
        let mut all = vec![0; end];
        connection.read_exact(&mut all).await?;
        connection.first = all.into();
    }
    Ok(connection.first.slice(hijack.head_bytes..end))
}

async fn refuse(
    proxy: &Proxy,
    connection: &mut ReadAhead,
    hijack: &Hijack,
    error: &ApiError,
) -> HijackOutcome {
    let reply = match hijack.route.operation {
        // An engine hijacks the connection before it looks up the container.
        Operation::ContainerAttach => error.hijacked_reply(RAW_STREAM),
        _ => raw_error_response(error, &proxy.identity()),
    };
    // The client may have disconnected.
    let _ = connection.write_all(&reply).await;
    let _ = connection.shutdown().await;
    HijackOutcome::Done
}

/// Responds to a client's first request with an error and closes the connection.
pub(crate) async fn reject_client(
    mut client: impl AsyncRead + AsyncWrite + Unpin,
    error: &ApiError,
    identity: &Identity,
) {
    // Clients ignore a response that comes before their request.
    let mut request = [0; 4096];
    let _ = tokio::time::timeout(REQUEST_TIMEOUT, client.read(&mut request)).await;
    // The client may have disconnected.
    let _ = client.write_all(&raw_error_response(error, identity)).await;
    let _ = client.shutdown().await;
}
