//! Rewrites request and response headers for the next hop.
//!
//! **Invariant**: a task sees the host that the request was routed by. Client addresses come only from the socket or a
//! trusted proxy.

use std::borrow::Cow;

use http::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, HOST, TE, TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Uri, Version};

use crate::protocol::BackendProtocol;

static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The connection on which a request arrived.
#[derive(Debug, Clone, Copy)]
pub(super) struct Origin<'a> {
    /// The IP address of the peer.
    pub(super) address: &'a HeaderValue,
    pub(super) is_tls: bool,
    /// True if the peer is one of the service's trusted proxies.
    pub(super) is_trusted: bool,
}

impl Origin<'_> {
    /// Returns true if the request came over TLS, to this manager or to a trusted proxy.
    pub(super) fn is_https(&self, headers: &HeaderMap) -> bool {
        let is_https = |scheme: &str| scheme.eq_ignore_ascii_case("https");
        self.is_tls
            || self.is_trusted
                && items(headers, &FORWARDED_PROTO)
                    .next()
                    .is_some_and(is_https)
    }
}

/// Returns a request's host and port. `None` if it has several hosts, or user information.
pub(super) fn authority<B>(request: &Request<B>) -> Option<HeaderValue> {
    let mut given = request.headers().get_all(HOST).iter();
    let host = match (request.uri().authority(), given.next(), given.next()) {
        (_, _, Some(_)) => return None,
        (Some(authority), _, None) => HeaderValue::from_str(authority.as_str()).ok()?,
        (None, Some(host), None) => host.clone(),
        (None, None, None) => HeaderValue::from_static(""),
    };
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b".:-_[]".contains(byte);
    host.as_bytes().iter().all(is_allowed).then_some(host)
}

/// Normalises a host for routing: lower case, without port and trailing dot.
pub(super) fn host_name(authority: &str) -> Cow<'_, str> {
    let split = authority
        .rsplit_once(':')
        .filter(|_| !authority.ends_with(']'));
    let name = split
        .map_or(authority, |(name, _)| name)
        .trim_end_matches('.');
    match name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        true => Cow::Owned(name.to_ascii_lowercase()),
        false => Cow::Borrowed(name),
    }
}

/// Turns a client's request into an HTTP/1.1 request for a task.
pub(super) fn for_task<B: http_body::Body>(
    request: &mut Request<B>,
    host: HeaderValue,
    origin: &Origin<'_>,
) {
    if request.uri().authority().is_some() {
        let path = request.uri().path_and_query().cloned();
        *request.uri_mut() = path.map(Uri::from).unwrap_or_default();
    }
    let version = std::mem::replace(request.version_mut(), Version::HTTP_11);
    let has_body = !request.body().is_end_stream();
    let headers = request.headers_mut();
    let takes_trailers = items(headers, &TE).any(|it| it.eq_ignore_ascii_case("trailers"));
    let upgrade = headers
        .get(UPGRADE)
        .filter(|to| version == Version::HTTP_11 && may_upgrade(to))
        .cloned();
    // A proxy sets the names with hyphens, and may let a client's `X_Forwarded_For` through.
    let is_trusted_header = |name: &str| origin.is_trusted && !name.contains('_');
    // CGI would turn `Proxy` into `HTTP_PROXY`, and send the application's own requests wherever the client wants.
    remove(headers, |name| {
        is_hop_by_hop(name) || name == "proxy" || is_proxy_header(name) && !is_trusted_header(name)
    });
    if version == Version::HTTP_2 {
        join(headers, &COOKIE, "; ");
        // hyper would drop the body of a GET that has no length.
        if has_body && !headers.contains_key(CONTENT_LENGTH) {
            headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
    }
    if takes_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    if let Some(upgrade) = upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, upgrade);
    }
    headers.insert(HOST, host);
    if headers.append(&FORWARDED_FOR, origin.address.clone()) {
        join(headers, &FORWARDED_FOR, ", ");
    }
    let scheme = if origin.is_tls { "https" } else { "http" };
    headers
        .entry(&FORWARDED_PROTO)
        .or_insert(HeaderValue::from_static(scheme));
}

/// Returns true if a request goes to its task over HTTP/2. Without a label only gRPC does, which has no HTTP/1.1 form.
pub(super) fn needs_http2(headers: &HeaderMap, protocol: Option<BackendProtocol>) -> bool {
    let is_grpc = |kind: &HeaderValue| {
        let rest = kind.as_bytes().strip_prefix(b"application/grpc");
        matches!(rest, Some([] | [b'+' | b';', ..]))
    };
    let is_wanted = match protocol {
        Some(protocol) => protocol == BackendProtocol::Http2,
        None => headers.get(CONTENT_TYPE).is_some_and(is_grpc),
    };
    // HTTP/2 has no `Upgrade`.
    is_wanted && !headers.contains_key(UPGRADE)
}

/// Turns the result of [`for_task`] into an HTTP/2 request. `None` if its host is invalid.
pub(super) fn to_http2<B>(request: &mut Request<B>) -> Option<()> {
    let host = request.headers_mut().remove(HOST)?;
    let path = request.uri().path_and_query().map_or("/", |it| it.as_str());
    let uri = Uri::builder().scheme("http").authority(host.as_bytes());
    *request.uri_mut() = uri.path_and_query(path).build().ok()?;
    *request.version_mut() = Version::HTTP_2;
    Some(())
}

/// Rewrites a task's response for the client.
pub(super) fn for_client<B>(response: &mut Response<B>) {
    *response.version_mut() = Version::HTTP_11;
    remove(response.headers_mut(), |name| {
        is_hop_by_hop(name) || name == "transfer-encoding"
    });
}

/// Returns false for `h2c`, which would let a client bypass routing and header rewriting.
fn may_upgrade(to: &HeaderValue) -> bool {
    to.to_str()
        .is_ok_and(|to| !to.to_ascii_lowercase().contains("h2c"))
}

fn is_hop_by_hop(name: &str) -> bool {
    matches!(
        name,
        "connection" | "keep-alive" | "proxy-connection" | "te" | "upgrade"
    )
}

/// Returns true for forwarding headers, which applications trust. CGI treats `_` like `-`.
fn is_proxy_header(name: &str) -> bool {
    let is_forwarded = name.starts_with("x-forwarded") || name.starts_with("x_forwarded");
    is_forwarded
        || matches!(
            name,
            "forwarded" | "x-real-ip" | "x_real_ip" | "x-real_ip" | "x_real-ip"
        )
}

/// Removes the unwanted headers, those that `Connection` names, and a length that chunks override.
fn remove(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    let named = items(headers, &CONNECTION)
        .filter(|name| !is_hop_by_hop(name))
        .filter_map(|name| name.parse::<HeaderName>().ok());
    let unwanted = headers.keys().filter(|name| is_unwanted(name.as_str()));
    let all: Vec<_> = unwanted.cloned().chain(named).collect();
    for name in all {
        headers.remove(name);
    }
}

/// Returns the items of a header that is a comma-separated list.
fn items<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
    let lists = headers.get_all(name).into_iter();
    let lists = lists.filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).map(str::trim)
}

/// Merges the headers of one name. Many servers read only the first, and HTTP/2 may have one for each cookie.
fn join(headers: &mut HeaderMap, name: &HeaderName, separator: &str) {
    let values: Vec<_> = headers
        .get_all(name)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();
    if values.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&values.join(separator.as_bytes()))
    {
        headers.insert(name, joined);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(target: &str, headers: &str) -> Request<String> {
        let pairs = headers.split(' ').filter_map(|pair| pair.split_once('='));
        let request = pairs.fold(Request::get(target), |request, (name, value)| {
            request.header(name, value)
        });
        request.body(String::new()).expect("a request")
    }

    fn check(target: &str, headers: &str, expected: Option<&str>) {
        check_from(false, target, headers, expected);
    }

    fn check_from(is_trusted: bool, target: &str, headers: &str, expected: Option<&str>) {
        let mut request = request(target, headers);
        let address = &HeaderValue::from_static("us");
        let actual = authority(&request).map(|host| {
            for_task(
                &mut request,
                host,
                &Origin {
                    address,
                    is_tls: false,
                    is_trusted,
                },
            );
            let all = request
                .headers()
                .iter()
                .filter(|(name, _)| **name != FORWARDED_PROTO);
            let mut all: Vec<_> = all
                .map(|(_, value)| value.to_str().expect("text"))
                .collect();
            all.sort_unstable();
            format!("{} {}", request.uri(), all.join(" "))
        });
        assert_eq!(actual.as_deref(), expected, "{target} {headers}");
    }

    #[test]
    fn spoofed_and_hop_by_hop_headers_are_removed() {
        check("http://a/x?y", "host=b", Some("/x?y a us"));
        check("/", "host=a host=b", None);
        check("/", "host=a:1@b", None);
        check(
            "/",
            "host=a x-forwarded-for=1 x_forwarded_for=2 forwarded=3 x_real_ip=4",
            Some("/ a us"),
        );
        check(
            "/",
            "host=a connection=Host,X-Forwarded-For,B b=1 c=2",
            Some("/ 2 a us"),
        );
        check(
            "/",
            "host=a content-length=1 transfer-encoding=chunked",
            Some("/ a chunked us"),
        );
        check("/", "host=a upgrade=H2C", Some("/ a us"));
        check(
            "/",
            "host=a upgrade=websocket",
            Some("/ a upgrade us websocket"),
        );
    }

    #[test]
    fn a_trusted_proxy_extends_the_chain_of_addresses() {
        let headers = "host=a x-forwarded-for=1 x-forwarded-for=2 x_forwarded_for=3 x-real-ip=4";
        check_from(true, "/", headers, Some("/ 1, 2, us 4 a"));
        check_from(true, "/", "host=a", Some("/ a us"));
    }

    #[test]
    fn grpc_and_the_label_select_http2() {
        use BackendProtocol::{Http1, Http2};
        for (headers, label, expected) in [
            ("content-type=application/grpc", None, true),
            ("content-type=application/grpc+proto", None, true),
            ("content-type=application/grpc-web", None, false),
            ("content-type=application/grpc", Some(Http1), false),
            ("", None, false),
            ("", Some(Http2), true),
            ("upgrade=websocket", Some(Http2), false),
        ] {
            let found = needs_http2(request("/", headers).headers(), label);
            assert_eq!(found, expected, "{headers} {label:?}");
        }
    }

    #[test]
    fn host_names_are_normalised() {
        for (given, name) in [
            ("A.org.:80", "a.org"),
            ("[::1]", "[::1]"),
            ("[::1]:80", "[::1]"),
        ] {
            assert_eq!(host_name(given), name);
        }
    }
}
