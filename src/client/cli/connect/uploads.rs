//! Supplies this machine's files to the requests that may depend on them.

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::{self, Lookup};
use bytes::Bytes;
use flotilla_model::files::{Challenge, HEADER, MAX_ROUNDS, Need, Report, concerns_files};
use flotilla_transport::{Body, CollectError, collect_limited, full};
use http::header::CONTENT_LENGTH;
use http::{HeaderValue, Request, Response, StatusCode};

use super::Managers;
use crate::files::challenge::respond;
use crate::files::drives::portable_body;

/// Larger than any create request that a manager accepts by default.
const BODY_MAX_BYTES: usize = 64 << 20;

/// Sends a request, and responds to the manager's challenges.
pub(super) async fn send(
    request: Request<Body>,
    managers: &Managers,
) -> Result<Response<Body>, ApiError> {
    let query = request.uri().query();
    let route = route::lookup(request.method(), request.uri().path(), query);
    if !matches!(route, Lookup::Found(it) if concerns_files(it.operation, query.unwrap_or_default()))
    {
        return Ok(managers.send(request).await?);
    }
    let (parts, body) = request.into_parts();
    let body = read(body).await?;
    send_with_files(Request::from_parts(parts, body.clone()), &body, managers).await
}

/// Repeats a request until the manager has what it needs of the files that the create body `binds` names.
pub(crate) async fn send_with_files(
    request: Request<Bytes>,
    binds: &[u8],
    managers: &Managers,
) -> Result<Response<Body>, ApiError> {
    let (mut parts, body) = request.into_parts();
    let mut report = Report::first();
    let body = portable_body(body);
    let binds = &portable_body(Bytes::copy_from_slice(binds));
    if cfg!(windows) {
        parts.headers.remove(CONTENT_LENGTH);
    }
    for _ in 0..MAX_ROUNDS {
        let value = HeaderValue::try_from(report.to_header());
        parts.headers.insert(
            HEADER,
            value.map_err(|error| ApiError::internal(error.to_string()))?,
        );
        let response = managers
            .send(Request::from_parts(parts.clone(), full(body.clone())))
            .await?;
        if response.status() != StatusCode::PRECONDITION_REQUIRED {
            return Ok(response);
        }
        let challenge = Challenge::from_error(&read(response.into_body()).await?);
        let challenge = challenge
            .ok_or_else(|| ApiError::internal("the manager needs a newer `flotilla connect`"))?;
        if matches!(challenge.need, Need::WritablePaths { .. })
            && !parts.uri.path().ends_with("/restart")
        {
            return Err(ApiError::internal(
                "the manager asked for files that the request does not concern",
            ));
        }
        let responding = respond(
            challenge,
            binds,
            &mut report,
            Arc::new(|_| true),
            std::future::ready(Ok(managers.clone())),
        );
        Box::pin(responding)
            .await
            .map_err(|error| ApiError::bad_parameter(format!("{error:#}")))?;
    }
    Err(ApiError::unavailable(
        "the manager keeps asking for files: try again",
    ))
}

async fn read(body: Body) -> Result<Bytes, ApiError> {
    collect_limited(body, BODY_MAX_BYTES)
        .await
        .map_err(|error| match error {
            CollectError::TooLong => {
                ApiError::too_large(format!("the body is larger than {BODY_MAX_BYTES} bytes"))
            }
            CollectError::Broken(error) => {
                ApiError::unavailable(format!("the body was interrupted: {error}"))
            }
        })
}
