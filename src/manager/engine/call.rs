//! Buffered engine requests and responses as plain values, independent of any connection.

use api_compat::protocol::error::{ApiError, JSON_CONTENT_TYPE};
use api_compat::protocol::version::ApiVersion;
use bytes::Bytes;
use flotilla_model::NodeName;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use crate::Error;

/// A request whose body and response fit in memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineCall {
    /// The HTTP method.
    pub method: Method,
    /// Path and query without the version prefix: `/containers/create?name=web`.
    pub target: String,
    /// The body, if any: JSON unless `content_type` says otherwise.
    pub body: Option<Bytes>,
    /// Overrides the default content type, JSON.
    pub content_type: Option<HeaderValue>,
    /// The requested API version. The nearest one that the engine supports is used.
    pub version: ApiVersion,
}

impl EngineCall {
    fn new(method: Method, target: String, body: Option<Bytes>) -> Self {
        Self {
            method,
            target,
            body,
            version: ApiVersion::MAX,
            content_type: None,
        }
    }

    /// Creates a `GET target`.
    pub fn get(target: impl Into<String>) -> Self {
        Self::new(Method::GET, target.into(), None)
    }

    /// Creates a `POST target`, with an optional JSON body.
    pub fn post(target: impl Into<String>, body: Option<Bytes>) -> Self {
        Self::new(Method::POST, target.into(), body)
    }

    /// Returns the same call at another version.
    #[must_use]
    pub fn at(self, version: ApiVersion) -> Self {
        Self { version, ..self }
    }

    /// Returns the same call with the client's own `Content-Type`.
    #[must_use]
    pub fn with_content_type(self, content_type: Option<HeaderValue>) -> Self {
        Self {
            content_type,
            ..self
        }
    }

    /// Creates a `DELETE target`.
    pub fn delete(target: impl Into<String>) -> Self {
        Self::new(Method::DELETE, target.into(), None)
    }
}

/// A complete response from an engine.
#[derive(Debug, Clone)]
pub struct EngineReply {
    /// The status, which may be an error.
    pub status: StatusCode,
    /// The response headers.
    pub headers: HeaderMap,
    /// The response body.
    pub body: Bytes,
}

impl EngineReply {
    /// Creates the error response that an engine would send.
    pub fn refusal(error: &ApiError) -> Self {
        let json = HeaderValue::from_static(JSON_CONTENT_TYPE);
        Self {
            status: error.status,
            headers: HeaderMap::from_iter([(CONTENT_TYPE, json)]),
            body: error.json_body().into(),
        }
    }

    /// Turns any status other than 2xx into an error with the engine's message.
    pub fn error_for_status(self, node: &NodeName) -> Result<Self, Error> {
        if self.status.is_success() {
            return Ok(self);
        }
        Err(Error::Refused {
            node: node.clone(),
            status: self.status,
            message: self.message(),
        })
    }

    /// Returns the `message` of an error response, or the whole body if it is not in Docker's error format.
    pub fn message(&self) -> String {
        #[derive(serde::Deserialize)]
        struct Message {
            message: String,
        }
        serde_json::from_slice::<Message>(&self.body)
            .map(|m| m.message)
            .unwrap_or_else(|_| String::from_utf8_lossy(&self.body).trim().to_owned())
    }
}
