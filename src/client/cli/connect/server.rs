//! Serves the clients of the local socket.
//!
//! HTTP/1 requests go through [`handle`]. HTTP/2, and streams that old clients hijack without `Upgrade`, are recognised
//! by a connection's first bytes and forwarded unparsed.

use std::convert::Infallible;
use std::io::{self, Cursor};
use std::time::Duration;

use api_compat::protocol::error::{ApiError, JSON_CONTENT_TYPE};
use api_compat::protocol::route::{self, Lookup, Operation};
use flotilla_runtime::spawn::spawn_detached;
use flotilla_transport::{Body, Connection, full};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncReadExt as _;

use super::listener::Listener;
use super::managers::Managers;
use super::splice::splice;
use super::upstream::PROBE_HEADER;

/// Delay after a failed accept, usually caused by too many open files.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Longer headers are left to the HTTP server.
const READ_AHEAD_MAX_BYTES: usize = 64 << 10;

/// Accepts connections until dropped.
pub(super) async fn serve(listener: &Listener, managers: &Managers) {
    loop {
        let managers = managers.clone();
        match listener.accept().await {
            Ok(client) => spawn_detached(tracing::Span::none(), async move {
                // The client sees a failure as a closed connection.
                let _ = serve_connection(client, &managers).await;
            }),
            Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
        }
    }
}

/// Responds to one request.
async fn handle(request: Request<Body>, managers: &Managers) -> Response<Body> {
    let response = super::uploads::send(request, managers).await;
    response.unwrap_or_else(|error| error_response(&error))
}

/// Renders an error as an engine does.
pub(crate) fn error_response(error: &ApiError) -> Response<Body> {
    let mut response = Response::new(full(error.json_body()));
    *response.status_mut() = error.status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(JSON_CONTENT_TYPE));
    response
}

async fn serve_connection(mut client: Connection, managers: &Managers) -> io::Result<()> {
    let mut first = Vec::with_capacity(4 << 10);
    let protocol = loop {
        if client.read_buf(&mut first).await? == 0 {
            return Ok(());
        }
        if let Some(protocol) = Protocol::detect(&first) {
            break protocol;
        }
    };
    if let Protocol::Hijack { headers_end } = protocol {
        // If the response is not a stream, later requests must not bypass `handle`.
        first.splice(headers_end..headers_end, *b"Connection: close\r\n");
    }
    let (reader, writer) = tokio::io::split(client);
    let client = tokio::io::join(Cursor::new(first).chain(reader), writer);
    // Without a manager, the HTTP server reports the error.
    if protocol != Protocol::Http1
        && let Ok((upstream, connection)) = managers.dial().await
    {
        splice(client, connection, upstream.lost()).await;
        return Ok(());
    }
    let service = hyper::service::service_fn(|request: Request<Incoming>| async move {
        // Refusing probes prevents loops, under whatever address the socket was named.
        if request.headers().contains_key(PROBE_HEADER) {
            let message = "this is a socket of `flotilla connect`, not a manager";
            return Ok(error_response(&ApiError::bad_parameter(message)));
        }
        let request = request.map(|body| body.map_err(Into::into).boxed_unsync());
        Ok::<_, Infallible>(handle(request, managers).await)
    });
    hyper::server::conn::http1::Builder::new()
        .title_case_headers(true)
        .serve_connection(TokioIo::new(client), service)
        .with_upgrades()
        .await
        .map_err(io::Error::other)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Http1,
    Http2,
    /// An attach or exec without `Upgrade`, with the offset of the blank line after its headers.
    Hijack {
        headers_end: usize,
    },
}

impl Protocol {
    /// Classifies a connection by its first bytes. Returns `None` if more are needed.
    fn detect(first: &[u8]) -> Option<Self> {
        if first.starts_with(b"PRI * ") {
            return Some(Self::Http2);
        }
        let mut headers = [httparse::EMPTY_HEADER; 100];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(first) {
            Ok(httparse::Status::Partial) if first.len() < READ_AHEAD_MAX_BYTES => None,
            Ok(httparse::Status::Complete(length)) if is_raw_hijack(&request) => {
                let blank_line = 1 + usize::from(first[..length].ends_with(b"\r\n"));
                Some(Self::Hijack {
                    headers_end: length - blank_line,
                })
            }
            _ => Some(Self::Http1),
        }
    }
}

fn is_raw_hijack(request: &httparse::Request<'_, '_>) -> bool {
    let target = request.path.unwrap_or_default();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let Lookup::Found(route) = route::lookup(&Method::POST, path, Some(query)) else {
        return false;
    };
    request.method == Some("POST")
        && matches!(
            route.operation,
            Operation::ContainerAttach | Operation::ExecStart
        )
        && !request
            .headers
            .iter()
            .any(|header| header.name.eq_ignore_ascii_case("upgrade"))
}

#[cfg(test)]
mod tests {
    use super::Protocol::{self, Hijack, Http1, Http2};

    #[test]
    fn first_bytes_select_the_protocol() {
        for (first, expected) in [
            ("PRI *", None),
            ("PRI * HTTP/2.0|", Some(Http2)),
            ("POST /exec/a/start HTTP/1.1|", None),
            (
                "POST /exec/a/start HTTP/1.1||{}",
                Some(Hijack { headers_end: 29 }),
            ),
            ("POST /exec/a/start HTTP/1.1|Upgrade: tcp||", Some(Http1)),
            ("POST /containers/create HTTP/1.1||", Some(Http1)),
            ("\0", Some(Http1)),
        ] {
            let bytes = first.replace('|', "\r\n");
            assert_eq!(Protocol::detect(bytes.as_bytes()), expected, "{first}");
        }
    }
}
