//! The typed client for the manager's own requests: bollard over a custom transport, which reuses the connection pool
//! and replaces bollard's API version with one that the engine supports.
//!
//! **Invariant**: proxied responses never pass through here, since unknown fields would be lost. Nor do requests whose
//! response body is needed: bollard takes only hyper's own body type, and reads it without a size limit.

use std::sync::Arc;

use api_compat::protocol::version::{ApiVersion, split_version_prefix};
use bollard::{BollardRequest, Docker};
use flotilla_transport::io_cause;
use http_body_util::BodyExt as _;

use crate::client::Client;
use crate::error::Error;

/// No timeout: each caller has its own.
const REPLY_TIMEOUT_SECONDS: u64 = u64::MAX;

/// Creates a typed client that shares `client`'s connections.
pub(super) fn typed(client: &Arc<Client>) -> Docker {
    let verbatim = Arc::clone(client);
    let transport = move |request: BollardRequest| {
        let client = Arc::clone(&verbatim);
        async move {
            let target = request
                .uri()
                .path_and_query()
                .map_or_else(|| "/".to_owned(), |target| target.as_str().to_owned());
            let request = request.map(|body| body.map_err(Into::into).boxed_unsync());
            let target = client.versioned(
                request.method(),
                ApiVersion::MAX,
                split_version_prefix(&target).1,
            );
            let response = client
                .call_unversioned(&target, request)
                .await
                .map_err(to_bollard)?;
            if response.status().is_success() {
                return Ok(response);
            }
            // bollard would read an error without a size limit. For most requests it would also report 304 as success, but
            // callers must know that no event follows.
            let reply = client.collect(response).await.map_err(to_bollard)?;
            Err(bollard::errors::Error::DockerResponseServerError {
                status_code: reply.status.as_u16(),
                message: reply.message(),
            })
        }
    };
    Docker::connect_with_custom_transport(
        transport,
        Some("http://engine"),
        REPLY_TIMEOUT_SECONDS,
        bollard::API_DEFAULT_VERSION,
    )
    .expect("creating a client with a custom transport cannot fail")
}

fn to_bollard(error: Error) -> bollard::errors::Error {
    match error {
        Error::Unreachable { source, .. } => source.into(),
        other => std::io::Error::other(other.to_string()).into(),
    }
}

/// Converts bollard's error.
pub(super) fn from_bollard(client: &Client, error: bollard::errors::Error) -> Error {
    match error {
        bollard::errors::Error::DockerResponseServerError {
            status_code,
            message,
        } => Error::Refused {
            node: client.node().clone(),
            status: http::StatusCode::from_u16(status_code)
                .unwrap_or(http::StatusCode::BAD_GATEWAY),
            message,
        },
        bollard::errors::Error::IOError { err } => Error::Unreachable {
            node: client.node().clone(),
            source: err,
        },
        bollard::errors::Error::HyperResponseError { err } => Error::Unreachable {
            node: client.node().clone(),
            source: io_cause(&err),
        },
        other => client.invalid_response(other),
    }
}
