//! Forwards requests to engines and builds responses.
//!
//! This file streams a request to one engine and its response back, unchanged except for Flotilla's own headers.

pub(crate) mod any_node;
pub(crate) mod delayed_end;
pub(crate) mod exchange;
pub(crate) mod fan_out;
pub(crate) mod nodes;
pub(crate) mod reply;
pub(crate) mod splice;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::Filters;
use api_compat::protocol::older_client::OlderClient;
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use bytes::Bytes;
use flotilla_engine::{EngineReply, Error, Host};
use flotilla_transport::{BoxError, CollectError, collect_limited, full};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderValue, Request};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::time::Sleep;

use crate::forward::exchange::Exchange;
use crate::forward::reply::{Outcome, Reply, from_engine, strip_hop_by_hop};

/// Forwards the request to `target`, a path with a query.
pub(crate) async fn forward(host: &Arc<Host>, target: &str, exchange: Exchange) -> Outcome {
    forward_and_adapt(host, target, exchange, None).await
}

/// Like [`forward`], but ends the body with `final_chunk` instead of an error if the node is lost.
pub(crate) async fn forward_with_final_chunk(
    host: &Arc<Host>,
    target: &str,
    exchange: Exchange,
    final_chunk: impl Into<Bytes>,
) -> Outcome {
    forward_and_adapt(host, target, exchange, Some(final_chunk.into())).await
}

/// Like [`forward`], for progress streams. Ends with an error line if the node is lost.
pub(crate) async fn forward_progress(
    host: &Arc<Host>,
    target: &str,
    exchange: Exchange,
) -> Outcome {
    let lost = ApiError::unavailable(format!(
        "node {} was lost before this was done: try again",
        host.info.name
    ));
    forward_with_final_chunk(host, target, exchange, lost.stream_error_line()).await
}

/// Requests with a longer body get a connection of their own.
const SHORT_BYTES: u64 = 64 << 10;

async fn forward_and_adapt(
    host: &Arc<Host>,
    target: &str,
    mut exchange: Exchange,
    final_chunk: Option<Bytes>,
) -> Outcome {
    let operation = exchange.route.operation;
    let older = host.client.older_client(exchange.version);
    if let Some(older) = older.filter(|older| older.changes_body(operation)) {
        let body = exchange.read_body().await?;
        let body = older.body(operation, &body)?;
        exchange.request.headers_mut().remove(CONTENT_LENGTH);
        *exchange.request.body_mut() = full(body);
    }
    let reply = stream(host, target, exchange, final_chunk).await?;
    match older {
        Some(older) => for_older_client(older, operation, reply).await,
        None => Ok(reply),
    }
}

/// Maximum size of a response that can be rewritten for an older client.
const CHANGED_MAX_BYTES: usize = 16 << 20;

/// Rewrites the response of an engine that no longer supports the client's API version.
async fn for_older_client(older: OlderClient, operation: Operation, mut reply: Reply) -> Outcome {
    let media_type = reply.headers().get(CONTENT_TYPE);
    let media_type = media_type.and_then(|value| older.media_type(value.to_str().ok()?));
    if let Some(media_type) = media_type {
        let value = HeaderValue::from_static(media_type);
        reply.headers_mut().insert(CONTENT_TYPE, value);
    }
    if !reply.status().is_success() || !older.changes_reply(operation) {
        return Ok(reply);
    }
    let (mut parts, body) = reply.into_parts();
    let parse_error = |why: &str| ApiError::internal(format!("the engine's response {why}"));
    let body = collect_limited(body, CHANGED_MAX_BYTES).await;
    let body = body.map_err(|error| match error {
        CollectError::TooLong => parse_error("is too long"),
        CollectError::Broken(error) => parse_error(&format!("was interrupted: {error}")),
    })?;
    let body = older.reply(operation, &body);
    let body = body.map_err(|error| parse_error(&format!("cannot be read: {error}")))?;
    parts
        .headers
        .insert(CONTENT_LENGTH, HeaderValue::from(body.len()));
    Ok(Reply::from_parts(parts, full(body)))
}

async fn stream(
    host: &Arc<Host>,
    target: &str,
    exchange: Exchange,
    final_chunk: Option<Bytes>,
) -> Outcome {
    let (parts, body) = exchange.request.into_parts();
    let mut request = Request::new(body);
    *request.method_mut() = parts.method;
    *request.headers_mut() = parts.headers;
    strip_hop_by_hop(request.headers_mut());
    let length = request.body().size_hint().upper();
    let response = match exchange.route.operation {
        _ if length.is_none_or(|bytes| bytes > SHORT_BYTES) => {
            host.send_large(exchange.version, target, request)
        }
        Operation::ContainerStart | Operation::ContainerRemove => {
            host.send_short(exchange.version, target, request)
        }
        _ => host.send(exchange.version, target, request),
    };
    let response = response.await.map_err(from_engine)?;
    let (mut parts, body) = response.into_parts();
    strip_hop_by_hop(&mut parts.headers);
    let body = WhileUp::new(body, host, final_chunk);
    Ok(http::Response::from_parts(parts, body.boxed_unsync()))
}

/// Maximum size of an error body that is read from an engine.
const ERROR_MAX_BYTES: usize = 1 << 20;

/// Reads an engine's streaming error response.
pub(crate) async fn read_error(reply: Reply) -> Result<ApiError, ApiError> {
    let (parts, body) = reply.into_parts();
    let body = collect_limited(body, ERROR_MAX_BYTES)
        .await
        .map_err(|error| match error {
            CollectError::TooLong => ApiError::internal("the engine's error response is too large"),
            CollectError::Broken(error) => ApiError::internal(format!(
                "the engine's error response was interrupted: {error}"
            )),
        })?;
    let response = EngineReply {
        status: parts.status,
        headers: parts.headers,
        body,
    };
    Ok(ApiError {
        status: response.status,
        message: response.message(),
    })
}

/// Joins a path and a query, which may be empty.
pub(crate) fn with_query(path: String, query: &str) -> String {
    if query.is_empty() {
        path
    } else {
        format!("{path}?{query}")
    }
}

/// Returns the query for one engine, without Flotilla's own filters.
pub(crate) fn engines_query(query: &Query, filters: &Filters) -> String {
    let mut query = query.clone();
    if query.contains("filters") || !filters.is_empty() {
        let mut filters = filters.clone();
        filters.remove("node");
        query.set("filters", &filters.to_json());
    }
    query.encode()
}

/// How long to wait after a connection error for the node to be marked as lost. A killed engine's connections fail
/// shortly before that.
const LOSS_DETECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// A response body that ends when its node is lost. A lost node closes no connections, so the client would otherwise
/// hang.
struct WhileUp {
    state: State,
    final_chunk: Option<Bytes>,
    lost: Pin<Box<dyn Future<Output = Error> + Send>>,
}

enum State {
    Streaming(Incoming),
    /// The stream failed; waiting to see whether the node is lost.
    Broken(Option<hyper::Error>, Pin<Box<Sleep>>),
    Ended,
}

impl WhileUp {
    fn new(body: Incoming, host: &Arc<Host>, final_chunk: Option<Bytes>) -> Self {
        let host = Arc::clone(host);
        Self {
            state: State::Streaming(body),
            final_chunk,
            lost: Box::pin(async move { host.lost().await }),
        }
    }
}

impl HttpBody for WhileUp {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        loop {
            let this = &mut *self;
            match &mut this.state {
                State::Ended => return Poll::Ready(None),
                State::Streaming(body) => match Pin::new(body).poll_frame(cx) {
                    Poll::Ready(Some(Err(error))) if this.final_chunk.is_some() => {
                        let timer = Box::pin(tokio::time::sleep(LOSS_DETECTION_TIMEOUT));
                        this.state = State::Broken(Some(error), timer);
                        continue;
                    }
                    Poll::Ready(frame) => {
                        return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
                    }
                    Poll::Pending => {}
                },
                State::Broken(error, timer) => {
                    if timer.as_mut().poll(cx).is_ready() {
                        let error = error.take();
                        this.state = State::Ended;
                        return Poll::Ready(error.map(|error| Err(error.into())));
                    }
                }
            }
            let lost = std::task::ready!(this.lost.as_mut().poll(cx));
            this.state = State::Ended;
            return Poll::Ready(Some(
                this.final_chunk
                    .take()
                    .map(Frame::data)
                    .ok_or_else(|| lost.into()),
            ));
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.state {
            State::Streaming(body) => body.is_end_stream(),
            State::Broken(..) => false,
            State::Ended => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.state {
            // The announced length is wrong once a final chunk may follow.
            State::Streaming(body) if self.final_chunk.is_none() => body.size_hint(),
            _ => SizeHint::default(),
        }
    }
}
