//! Raw HTTP for connections that bypass hyper: recognises a hijacking request and rewrites it for the engine.
//!
//! **Invariant**: any unusual request is left to the HTTP server.

use api_compat::protocol::error::{ApiError, JSON_CONTENT_TYPE};
use api_compat::protocol::headers::Identity;
use api_compat::protocol::route::{self, Lookup, Match, Operation};
use api_compat::protocol::version::ApiVersion;
use http::HeaderMap;

use crate::server::cross_origin::{Sender, Transport};

/// Maximum body size of an exec start, which has only three options.
const BODY_MAX_BYTES: usize = 64 << 10;

/// A request that will hijack its connection.
#[derive(Debug)]
pub(crate) struct Hijack {
    pub(crate) route: Match,
    pub(crate) version: ApiVersion,
    pub(crate) query: String,
    /// Header lines to pass on, unchanged.
    headers: Vec<(String, Vec<u8>)>,
    pub(crate) head_bytes: usize,
    pub(crate) body_bytes: usize,
}

impl Hijack {
    /// Returns the request for the engine. `target` is its path there.
    pub(crate) fn for_engine(&self, target: &str, body: &[u8]) -> Vec<u8> {
        let mut request = format!("POST {target} HTTP/1.1\r\nHost: docker\r\n").into_bytes();
        for (name, value) in &self.headers {
            put_line(&mut request, name, value);
        }
        // Close the connection if the response is not a stream: the next request may be for another node.
        request.extend_from_slice(b"Connection: close\r\n\r\n");
        request.extend_from_slice(body);
        request
    }
}

/// Recognises a hijack by its request line and headers.
pub(crate) fn recognise(first: &[u8], transport: Transport) -> Option<Hijack> {
    let mut lines = [httparse::EMPTY_HEADER; 128];
    let mut head = httparse::Request::new(&mut lines);
    let httparse::Status::Complete(head_bytes) = head.parse(first).ok()? else {
        return None;
    };
    if head.method? != "POST" {
        return None;
    }
    let (path, query) = head.path?.split_once('?').unwrap_or((head.path?, ""));
    let Lookup::Found(route) = route::lookup(&http::Method::POST, path, Some(query)) else {
        return None;
    };
    if !matches!(
        route.operation,
        Operation::ContainerAttach | Operation::ExecStart
    ) {
        return None;
    }
    let version = ApiVersion::negotiate(route.version.as_deref(), ApiVersion::MAX).ok()?;
    let mut body_bytes = 0;
    let mut headers = Vec::new();
    let mut sender = Sender::default();
    for line in head.headers.iter() {
        match line.name.to_ascii_lowercase().as_str() {
            "upgrade" | "transfer-encoding" | "expect" => return None,
            "connection" => {}
            "host" => sender.host = line.value,
            "origin" => sender.origin = line.value,
            "sec-fetch-site" => sender.fetch_site = line.value,
            "content-length" => {
                body_bytes = std::str::from_utf8(line.value).ok()?.trim().parse().ok()?;
                headers.push((line.name.to_owned(), line.value.to_vec()));
            }
            _ => headers.push((line.name.to_owned(), line.value.to_vec())),
        }
    }
    // The HTTP server sends any rejection.
    let is_taken = body_bytes <= BODY_MAX_BYTES && sender.check(transport).is_ok();
    is_taken.then(|| Hijack {
        route,
        version,
        query: query.to_owned(),
        headers,
        head_bytes,
        body_bytes,
    })
}

/// Returns true for a detached exec start.
pub(crate) fn is_detached(body: &[u8]) -> bool {
    #[derive(serde::Deserialize)]
    struct Start {
        #[serde(rename = "Detach", default)]
        detach: bool,
    }
    // The engine rejects a malformed body, with an ordinary response.
    serde_json::from_slice::<Start>(body).map_or(true, |start| start.detach)
}

/// Serialises an error as a raw HTTP response.
pub(crate) fn raw_error_response(error: &ApiError, identity: &Identity) -> Vec<u8> {
    let body = error.json_body();
    let mut reply = format!(
        "HTTP/1.1 {} {}\r\nContent-Type: {JSON_CONTENT_TYPE}\r\nContent-Length: {}\r\nConnection: close\r\n",
        error.status.as_u16(),
        error.status.canonical_reason().unwrap_or_default(),
        body.len()
    )
    .into_bytes();
    let mut headers = HeaderMap::new();
    identity.put(&mut headers);
    for (name, value) in &headers {
        put_line(&mut reply, name.as_str(), value.as_bytes());
    }
    reply.extend_from_slice(b"\r\n");
    reply.extend_from_slice(&body);
    reply
}

fn put_line(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    for part in [name.as_bytes(), b": ", value, b"\r\n"] {
        out.extend_from_slice(part);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_requests_for_a_stream_are_recognised() {
        let check = |head: &str, expected: Option<&str>| {
            let text = format!("{}\r\n\r\n", head.replace('|', "\r\n"));
            let found = recognise(text.as_bytes(), Transport::Unix);
            let found = found.map(|hijack| {
                let Hijack {
                    route,
                    query,
                    body_bytes,
                    ..
                } = hijack;
                format!(
                    "{} {} {query} {body_bytes}",
                    route.operation.name(),
                    route.name
                )
            });
            assert_eq!(found.as_deref(), expected, "{head}");
        };
        check(
            "POST /v1.41/containers/web/attach?stdout=1 HTTP/1.1|Host: d",
            Some("container.attach web stdout=1 0"),
        );
        check(
            "POST /exec/ab/start HTTP/1.1|Host: d|Content-Length: 12",
            Some("exec.start ab  12"),
        );
        check("POST /exec/ab/start HTTP/1.1|Host: d|Upgrade: tcp", None);
        check(
            "POST /exec/ab/start HTTP/1.1|Host: d|Expect: 100-continue",
            None,
        );
        check(
            "POST /exec/ab/start HTTP/1.1|Host: d|Content-Length: 99999999",
            None,
        );
        check("GET /containers/web/json HTTP/1.1|Host: d", None);
        check("POST /containers/web/start HTTP/1.1|Host: d", None);
    }

    #[test]
    fn headers_are_forwarded_unchanged() {
        let head =
            "POST /exec/ab/start HTTP/1.1\r\nHost: d\r\nX-a:  b\r\nConnection: keep-alive\r\n\r\n";
        let hijack = recognise(head.as_bytes(), Transport::Unix).expect("recognised");
        assert_eq!(hijack.head_bytes, head.len());
        let sent = String::from_utf8(hijack.for_engine("/v1.44/exec/ab/start", b"{}"));
        assert_eq!(
            sent.expect("text"),
            "POST /v1.44/exec/ab/start HTTP/1.1\r\nHost: docker\r\nX-a: b\r\nConnection: close\r\n\r\n{}"
        );
    }

    #[test]
    fn detached_exec_start_is_not_a_stream() {
        let check = |body: &str, expected| assert_eq!(is_detached(body.as_bytes()), expected);
        check(r#"{"Detach":false,"Tty":true}"#, false);
        check("{}", false);
        check(r#"{"Detach":true}"#, true);
        check("{", true);
    }
}
