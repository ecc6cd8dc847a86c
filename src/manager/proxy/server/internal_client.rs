//! API requests that the manager sends to itself on a client's behalf. They are checked and audited like the client's own.

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use bytes::Bytes;
use flotilla_transport::{Body, CollectError, collect_limited, full};
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::forward::exchange::Peer;
use crate::{Handling, Proxy};

/// Maximum size of a buffered response.
const RESPONSE_MAX_BYTES: usize = 64 << 20;

/// Sends requests with the rights of `peer`.
#[derive(Debug, Clone)]
pub(crate) struct InternalClient {
    pub(crate) proxy: Arc<Proxy>,
    pub(crate) peer: Peer,
}

impl InternalClient {
    pub(crate) async fn get<T: DeserializeOwned>(&self, target: &str) -> Result<T, ApiError> {
        decoded(&self.call(Method::GET, target, None).await?)
    }

    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        target: &str,
        body: &Value,
    ) -> Result<T, ApiError> {
        decoded(&self.call(Method::POST, target, Some(body)).await?)
    }

    /// Sends a request and buffers the response. Error statuses become errors with the API's message.
    pub(crate) async fn call(
        &self,
        method: Method,
        target: &str,
        body: Option<&Value>,
    ) -> Result<Bytes, ApiError> {
        let (parts, body) = self.send(method, target, body).await?.into_parts();
        let body = buffer_body(body).await?;
        if parts.status.is_client_error() || parts.status.is_server_error() {
            let message = decoded::<Value>(&body)?["message"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
            return Err(ApiError {
                status: parts.status,
                message,
            });
        }
        Ok(body)
    }

    /// Sends a request through the normal client path, including forwarding to the leader.
    pub(crate) fn send(&self, method: Method, target: &str, body: Option<&Value>) -> Handling<'_> {
        let request = Request::builder()
            .method(method)
            .uri(target)
            .header(CONTENT_TYPE, "application/json");
        let request = request.body(full(body.map(Value::to_string).unwrap_or_default()));
        Box::pin(async move {
            let request = request.map_err(|error| ApiError::bad_parameter(error.to_string()))?;
            Ok(self
                .proxy
                .respond_to_client(request, self.peer.clone())
                .await)
        })
    }
}

/// Percent-encodes a name for a path or query.
pub(crate) fn escaped(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

async fn buffer_body(body: Body) -> Result<Bytes, ApiError> {
    collect_limited(body, RESPONSE_MAX_BYTES)
        .await
        .map_err(|error| match error {
            CollectError::TooLong => {
                ApiError::too_large("the response is too large for a page: use the docker CLI")
            }
            CollectError::Broken(error) => {
                ApiError::unavailable(format!("the response was interrupted: {error}"))
            }
        })
}

fn decoded<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body)
        .map_err(|error| ApiError::internal(format!("invalid API response: {error}")))
}
