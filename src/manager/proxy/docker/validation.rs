//! Validates requests for containers and exec instances that do not exist.
//!
//! An engine validates a request before it looks up the object, so a malformed request gets 400 rather than 404. The
//! rules vary by version, so the request is sent to one engine with a random ID, and any error other than 404 is
//! returned.
//!
//! **Invariant**: the probe changes nothing on the engine and has a short timeout.

use std::time::Duration;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_engine::EngineCall;
use flotilla_model::ContainerId;
use flotilla_runtime::clock;
use flotilla_transport::full;
use http::header::CONTENT_TYPE;
use http::{Method, StatusCode};

use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::{nodes, with_query};

/// Timeout for the probe, after which the object is reported as missing.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the engine's error for a malformed request about a missing container. Returns `None` if the container exists
/// or nothing else is wrong.
pub(crate) async fn malformed_for_container(
    proxy: &Proxy,
    exchange: &mut Exchange,
) -> Option<ApiError> {
    if !is_validated_first(exchange) {
        return None;
    }
    let query = exchange.query().ok()?;
    let name = match exchange.route.operation {
        Operation::Commit => query.text("container"),
        _ => exchange.name(),
    };
    let is_missing = |error: &ApiError| error.status == StatusCode::NOT_FOUND;
    let missing = proxy.container(name).err().filter(is_missing);
    missing.as_ref()?;
    malformed(proxy, exchange).await
}

/// Returns the engine's error for a malformed request about a missing object. Returns `None` if nothing else is wrong.
pub(crate) async fn malformed(proxy: &Proxy, exchange: &mut Exchange) -> Option<ApiError> {
    if !is_validated_first(exchange) {
        return None;
    }
    let body = match exchange.route.operation {
        Operation::Commit
        | Operation::ContainerUpdate
        | Operation::ExecCreate
        | Operation::ExecStart => match exchange.read_json().await {
            Ok(body) => Some(body),
            Err(error) => return Some(error),
        },
        _ => None,
    };
    if let Some(body) = &body {
        *exchange.request.body_mut() = full(body.clone());
    }
    let random_id = ContainerId::from_bytes(clock::random_bytes()).to_string();
    let operation = exchange.route.operation;
    let mut query = exchange.query().ok()?;
    let target = if operation == Operation::Commit {
        query.set("container", &random_id);
        with_query(operation.target(&[]), &query.encode())
    } else {
        let path = operation.target(&[&random_id, &exchange.route.checkpoint]);
        with_query(path, exchange.raw_query())
    };
    let call = EngineCall {
        // The response to a `HEAD` has no message.
        method: match exchange.request.method() {
            &Method::HEAD => Method::GET,
            method => method.clone(),
        },
        body: body.filter(|body| !body.is_empty()),
        ..EngineCall::get(target)
    };
    let call = call
        .at(exchange.version)
        .with_content_type(exchange.headers().get(CONTENT_TYPE).cloned());
    let host = nodes::order_by_health(nodes::up(proxy))
        .into_iter()
        .next()?;
    let response = tokio::time::timeout(TIMEOUT, host.call(call)).await;
    let response = response.ok()?.ok()?;
    let is_invalid = response.status != StatusCode::NOT_FOUND
        && (response.status.is_client_error() || response.status.is_server_error());
    is_invalid.then(|| ApiError {
        status: response.status,
        message: response.message().replace(&random_id, exchange.name()),
    })
}

/// Returns true if the request has a part that an engine checks before it looks up the object.
fn is_validated_first(exchange: &Exchange) -> bool {
    use Operation as O;
    match exchange.route.operation {
        O::ContainerLogs
        | O::ContainerStatPath
        | O::ContainerArchive
        | O::ContainerExtract
        | O::ContainerResize
        | O::ContainerUpdate
        | O::CheckpointList
        | O::CheckpointCreate
        | O::CheckpointDelete
        | O::Commit
        | O::ExecCreate
        | O::ExecStart
        | O::ExecResize => true,
        O::ContainerStart
        | O::ContainerStop
        | O::ContainerRestart
        | O::ContainerKill
        | O::ContainerWait => !exchange.raw_query().is_empty(),
        _ => false,
    }
}
