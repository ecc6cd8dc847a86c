//! Relays gRPC calls that arrive directly on the API socket to BuildKit on the client's builder.
//!
//! Engines before 29 accept gRPC only after an upgrade at `POST /grpc`. The relay sends that request to this manager's
//! own API in the client's name, so the choice of the builder, failover and the tracking of built tags are the same for
//! both kinds of client.
//!
//! **Invariant**: messages and trailers pass unread. The connection to the builder ends with the client's.

use std::sync::Arc;

use api_compat::json::view::View;
use flotilla_runtime::spawn::{Connections, Stopping, spawn_detached};
use flotilla_transport::{BoxError, empty};
use http::header::{CONNECTION, CONTENT_TYPE, HOST, UPGRADE};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::sync::Mutex;

use crate::Proxy;
use crate::forward::exchange::{Peer, read_body};
use crate::forward::reply::Reply;
use crate::server::http2::{CONNECTION_WINDOW, HEADERS_MAX_BYTES, STREAM_WINDOW};
use crate::server::listener;

const MEDIA_TYPE: &str = "application/grpc";
/// gRPC's status code `UNAVAILABLE`.
const UNAVAILABLE: &str = "14";
/// The characters that are escaped in `grpc-message`.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
const ERROR_MAX_BYTES: usize = 64 << 10;

/// Returns true if an HTTP/2 request is a gRPC call.
pub(crate) fn is_call(headers: &HeaderMap) -> bool {
    let media_type = headers.get(CONTENT_TYPE);
    media_type.is_some_and(|value| value.as_bytes().starts_with(MEDIA_TYPE.as_bytes()))
}

/// The gRPC calls of one client connection.
pub(crate) struct Relay {
    proxy: Arc<Proxy>,
    peer: Peer,
    stopping: Stopping,
    /// Opened by the first call, and again after the builder was lost.
    builder: Mutex<Option<http2::SendRequest<Incoming>>>,
}

impl Relay {
    pub(crate) fn new(proxy: Arc<Proxy>, peer: Peer, stopping: Stopping) -> Self {
        Self {
            proxy,
            peer,
            stopping,
            builder: Mutex::new(None),
        }
    }

    /// Forwards a call to the builder. A failure is reported as a gRPC status.
    pub(crate) async fn call(&self, request: Request<Incoming>) -> Reply {
        match self.send(request).await {
            Ok(response) => response.map(|body| body.map_err(Into::into).boxed_unsync()),
            Err(error) => unavailable(&error.to_string()),
        }
    }

    async fn send(&self, request: Request<Incoming>) -> Result<Response<Incoming>, BoxError> {
        let mut sender = self.sender().await?;
        Ok(sender.send_request(request).await?)
    }

    async fn sender(&self) -> Result<http2::SendRequest<Incoming>, BoxError> {
        // Concurrent calls wait here for one connection instead of opening one each.
        let mut builder = self.builder.lock().await;
        if let Some(open) = builder.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(open.clone());
        }
        let sender = self.connect().await?;
        *builder = Some(sender.clone());
        Ok(sender)
    }

    async fn connect(&self) -> Result<http2::SendRequest<Incoming>, BoxError> {
        let proxy = Arc::clone(&self.proxy);
        let api = listener::connect_as(self.peer.clone(), proxy, self.stopping.clone());
        let (mut sender, connection) = http1::handshake(TokioIo::new(api)).await?;
        spawn_detached(tracing::debug_span!("grpc upgrade"), async move {
            // The pending request reports the error.
            let _ = connection.with_upgrades().await;
        });
        let upgrade = Request::post("/grpc")
            .header(HOST, "docker")
            .header(CONNECTION, "Upgrade")
            .header(UPGRADE, "h2c")
            .body(empty())?;
        let response = sender.send_request(upgrade).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(error_message(response).await.into());
        }
        let upgraded = hyper::upgrade::on(response).await?;
        let (sender, connection) = http2::Builder::new(Connections)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size(HEADERS_MAX_BYTES)
            .handshake(upgraded)
            .await?;
        spawn_detached(tracing::debug_span!("grpc"), async move {
            // The error reaches the calls that are in progress.
            let _ = connection.await;
        });
        Ok(sender)
    }
}

async fn error_message(response: Response<Incoming>) -> String {
    let status = response.status();
    let mut body = response.into_body().map_err(Into::into).boxed_unsync();
    let body = read_body(&mut body, ERROR_MAX_BYTES)
        .await
        .unwrap_or_default();
    let message = View::parse(&body)
        .ok()
        .and_then(|error| error.get("message")?.str());
    message.map_or_else(
        || format!("the builder responded with {status}"),
        Into::into,
    )
}

/// Returns a response that has only headers, which is how gRPC reports a call that failed before any message.
fn unavailable(message: &str) -> Reply {
    let mut reply = Response::new(empty());
    let headers = reply.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    headers.insert("grpc-status", HeaderValue::from_static(UNAVAILABLE));
    if let Ok(message) = HeaderValue::try_from(utf8_percent_encode(message, ESCAPED).to_string()) {
        headers.insert("grpc-message", message);
    }
    reply
}
