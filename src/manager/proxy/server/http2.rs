//! Serves clients that speak HTTP/2 on the API socket, with prior knowledge or after ALPN, as Docker Engine 29 does.
//!
//! gRPC calls go to the client's builder ([`crate::docker::build::grpc`]). All other requests are handled as if they
//! had come by HTTP/1.1.

use std::convert::Infallible;
use std::sync::Arc;

use flotilla_runtime::spawn::{Connections, Stopping};
use http::header::HOST;
use http::{HeaderValue, Request, Uri, Version};
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper_util::rt::{TokioIo, TokioTimer};

use crate::Proxy;
use crate::docker::build::grpc::{self, Relay};
use crate::forward::exchange::Peer;
use crate::server::body_drain::CutOff;
use crate::server::read_ahead::ReadAhead;

/// The first line that an HTTP/2 client sends.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";
/// The flow-control window of a stream, in bytes.
pub(crate) const STREAM_WINDOW: u32 = 1 << 20;
/// The window of a connection. It is larger, so that an unread stream does not stall the others.
pub(crate) const CONNECTION_WINDOW: u32 = 16 << 20;
/// The limit for the headers of a request or response, in bytes. BuildKit puts stack traces into its trailers.
pub(crate) const HEADERS_MAX_BYTES: u32 = 1 << 20;

/// Serves one connection until the client disconnects or the manager stops.
pub(crate) async fn serve(
    connection: ReadAhead,
    peer: Peer,
    proxy: Arc<Proxy>,
    mut stopping: Stopping,
) {
    let relay = Arc::new(Relay::new(
        Arc::clone(&proxy),
        peer.clone(),
        stopping.clone(),
    ));
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let proxy = Arc::clone(&proxy);
        let peer = peer.clone();
        let relay = Arc::clone(&relay);
        async move {
            Ok::<_, Infallible>(match grpc::is_call(request.headers()) {
                true => relay.call(request).await,
                false => {
                    proxy
                        .respond(as_http1(request), peer, CutOff::default())
                        .await
                }
            })
        }
    });
    let serving = Builder::new(Connections)
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_header_list_size(HEADERS_MAX_BYTES)
        .serve_connection(TokioIo::new(connection), service);
    tokio::pin!(serving);
    let result = tokio::select! {
        biased;
        result = serving.as_mut() => result,
        () = stopping.wait() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "HTTP/2 client connection failed");
    }
}

/// Moves the authority from the URI into `Host`, where the handlers and the check for DNS rebinding expect it.
fn as_http1(mut request: Request<Incoming>) -> Request<Incoming> {
    let uri = std::mem::take(request.uri_mut());
    let host = uri
        .authority()
        .map(|host| HeaderValue::from_str(host.as_str()));
    if let Some(Ok(host)) = host {
        request.headers_mut().insert(HOST, host);
    }
    *request.uri_mut() = uri
        .path_and_query()
        .cloned()
        .map(Uri::from)
        .unwrap_or_default();
    *request.version_mut() = Version::HTTP_11;
    request
}
