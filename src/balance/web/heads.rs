//! Rewrites the heads of requests and responses for the next hop. Tasks always get HTTP/1.1.
//!
//! **Invariant**: a task sees the host by which the request was routed, and no client address but the one that we saw.

use std::borrow::Cow;

use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, HOST, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Uri, Version};

static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The host that a request names, with its port. `None` if it names two, or a user.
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

/// A host as routes have it: in lower case, without port and final dot.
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

/// Makes a client's request one for a task.
pub(super) fn for_task<B>(
    request: &mut Request<B>,
    host: HeaderValue,
    client: HeaderValue,
    is_tls: bool,
) {
    if request.uri().authority().is_some() {
        let path = request.uri().path_and_query().cloned();
        *request.uri_mut() = path.map(Uri::from).unwrap_or_default();
    }
    let version = std::mem::replace(request.version_mut(), Version::HTTP_11);
    let headers = request.headers_mut();
    let upgrade = headers
        .get(UPGRADE)
        .filter(|to| version == Version::HTTP_11 && may_upgrade(to))
        .cloned();
    remove(headers, |name| is_of_one_hop(name) || is_of_proxies(name));
    if version == Version::HTTP_2 {
        join_cookies(headers);
    }
    if let Some(upgrade) = upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, upgrade);
    }
    headers.insert(HOST, host);
    headers.insert(&FORWARDED_FOR, client);
    headers.insert(
        &FORWARDED_PROTO,
        HeaderValue::from_static(if is_tls { "https" } else { "http" }),
    );
}

/// Makes a task's response one for a client.
pub(super) fn for_client<B>(response: &mut Response<B>) {
    *response.version_mut() = Version::HTTP_11;
    remove(response.headers_mut(), |name| {
        is_of_one_hop(name) || name == "transfer-encoding"
    });
}

/// After an upgrade to HTTP/2, a client could send the task requests that nobody has routed or rewritten.
fn may_upgrade(to: &HeaderValue) -> bool {
    to.to_str()
        .is_ok_and(|to| !to.to_ascii_lowercase().contains("h2c"))
}

fn is_of_one_hop(name: &str) -> bool {
    matches!(
        name,
        "connection" | "keep-alive" | "proxy-connection" | "te" | "upgrade"
    )
}

/// Returns true for headers that programs believe because proxies set them. CGI takes `_` for `-`.
fn is_of_proxies(name: &str) -> bool {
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
    let lists = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|list| list.to_str().ok());
    let named = lists.flat_map(|list| list.split(',')).map(str::trim);
    let named = named
        .filter(|name| !is_of_one_hop(name))
        .filter_map(|name| name.parse::<HeaderName>().ok());
    let unwanted = headers.keys().filter(|name| is_unwanted(name.as_str()));
    let all: Vec<_> = unwanted.cloned().chain(named).collect();
    for name in all {
        headers.remove(name);
    }
}

/// HTTP/2 may have a header for each cookie. HTTP/1.1 has one for all.
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<_> = headers
        .get_all(COOKIE)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(target: &str, headers: &str, expected: Option<&str>) {
        let pairs = headers.split(' ').filter_map(|pair| pair.split_once('='));
        let request = pairs.fold(Request::get(target), |request, (name, value)| {
            request.header(name, value)
        });
        let mut request = request.body(()).expect("a request");
        let said = authority(&request).map(|host| {
            for_task(&mut request, host, HeaderValue::from_static("us"), false);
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
        assert_eq!(said.as_deref(), expected, "{target} {headers}");
    }

    #[test]
    fn a_client_cannot_mislead_a_task() {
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
    fn a_host_has_one_spelling() {
        for (given, name) in [
            ("A.org.:80", "a.org"),
            ("[::1]", "[::1]"),
            ("[::1]:80", "[::1]"),
        ] {
            assert_eq!(host_name(given), name);
        }
    }
}
