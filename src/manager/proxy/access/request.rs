//! Rewrites the request of a client that is not an admin.

use api_compat::protocol::error::{ApiError, JSON_CONTENT_TYPE};
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use bytes::Bytes;
use flotilla_transport::full;
use http::HeaderValue;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING, UPGRADE};
use serde_json::Value;

use crate::forward::exchange::Exchange;
use crate::forward::with_query;

/// Sets the content type and the protocol of an upgrade, and drops a body where none belongs. An engine would read
/// parameters from a form.
pub(super) async fn normalise(exchange: &mut Exchange) -> Result<(), ApiError> {
    use Operation as O;
    let operation = exchange.route.operation;
    match operation {
        O::ContainerExtract | O::ImageLoad | O::Build => {
            let headers = exchange.request.headers_mut();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-tar"));
        }
        O::Auth
        | O::ContainerCreate
        | O::ContainerUpdate
        | O::ExecCreate
        | O::ExecStart
        | O::Commit
        | O::NetworkCreate
        | O::NetworkConnect
        | O::NetworkDisconnect
        | O::VolumeCreate
        | O::ServiceCreate
        | O::ServiceUpdate
        | O::NodeUpdate
        | O::SecretCreate
        | O::SecretUpdate
        | O::ConfigCreate
        | O::ConfigUpdate => {
            let body = exchange.read_body().await?;
            set_body(exchange, body);
        }
        _ => set_body(exchange, Bytes::new()),
    }
    let protocol = match operation {
        O::ContainerAttach | O::ExecStart => "tcp",
        O::ContainerAttachWebsocket => "websocket",
        _ => return Ok(()),
    };
    let headers = exchange.request.headers_mut();
    if headers.contains_key(UPGRADE) {
        headers.insert(UPGRADE, HeaderValue::from_static(protocol));
    }
    Ok(())
}

/// Replaces the body with JSON.
pub(super) fn set_body(exchange: &mut Exchange, body: impl Into<Bytes>) {
    let body = body.into();
    let headers = exchange.request.headers_mut();
    headers.remove(TRANSFER_ENCODING);
    headers.remove(CONTENT_LENGTH);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(JSON_CONTENT_TYPE));
    *exchange.request.body_mut() = full(body);
}

/// Replaces the body with what `validate` makes of it.
pub(super) async fn validate_body(
    exchange: &mut Exchange,
    validate: impl FnOnce(&[u8]) -> Result<Value, ApiError>,
) -> Result<(), ApiError> {
    let validated = validate(&exchange.read_body().await?)?;
    set_body(exchange, validated.to_string());
    Ok(())
}

pub(super) fn set_query(exchange: &mut Exchange, query: &Query) -> Result<(), ApiError> {
    let uri = with_query(exchange.request.uri().path().to_owned(), &query.encode()).parse();
    *exchange.request.uri_mut() =
        uri.map_err(|_| ApiError::bad_parameter("the query is too long"))?;
    Ok(())
}
