//! Rejects cross-origin browser requests. Any page can send requests to local ports, and API access amounts to root on
//! every node.
//!
//! | rejected request | where |
//! | --- | --- |
//! | cross-origin according to `Sec-Fetch-Site` | everywhere |
//! | cross-origin according to an older browser's `Origin` | on unencrypted TCP |
//! | with a DNS name in `Host` (DNS rebinding) | on unencrypted TCP |
//!
//! Other clients send neither of the first two headers, and must address a manager by IP or as `localhost`.
//!
//! **Invariant**: only the request's headers are checked, and nothing awaits.

use std::net::IpAddr;

use api_compat::protocol::error::ApiError;
use http::HeaderMap;
use http::header::{HOST, ORIGIN};

/// The `Host` values that Docker clients send over a unix socket or ssh, either of which may be forwarded to loopback.
/// A browser sends them only for port 80, since it appends any other port.
const PLACEHOLDER_HOSTS: [&str; 2] = ["docker", "docker.example.com"];

/// How a client connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    /// Over a unix socket, where `Host` means nothing.
    Unix,
    /// Over a loopback address.
    Loopback,
    /// Over unencrypted TCP from anywhere, which an operator has allowed.
    Tcp,
    /// Over TLS with a client certificate, which browsers do not have.
    Tls,
    /// Through the dashboard's own listener, after signing in.
    Browser,
    /// From another manager that forwards a client's request.
    Manager,
}

/// The relevant headers, each empty if absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Sender<'a> {
    pub(crate) host: &'a [u8],
    pub(crate) origin: &'a [u8],
    pub(crate) fetch_site: &'a [u8],
}

impl<'a> Sender<'a> {
    /// Takes the headers from a request.
    pub(crate) fn of(headers: &'a HeaderMap) -> Self {
        let value =
            |header: Option<&'a http::HeaderValue>| header.map_or(&b""[..], |it| it.as_bytes());
        Self {
            host: value(headers.get(HOST)),
            origin: value(headers.get(ORIGIN)),
            fetch_site: value(headers.get("sec-fetch-site")),
        }
    }

    /// Rejects the request if a cross-origin page may have sent it.
    pub(crate) fn check(&self, transport: Transport) -> Result<(), ApiError> {
        let is_plain = matches!(transport, Transport::Loopback | Transport::Tcp);
        if is_plain && !is_safe_host(self.host) {
            return Err(ApiError::forbidden(format!(
                "`{}` is rejected as a host name to prevent DNS rebinding: use an IP address or localhost, as in \
                 tcp://127.0.0.1:2375",
                String::from_utf8_lossy(self.host)
            )));
        }
        let is_cross_origin = match (self.fetch_site, self.origin) {
            (b"", b"") => false,
            (b"", origin) => is_plain && !is_same_origin(origin, self.host),
            (site, _) => !matches!(site, b"same-origin" | b"none"),
        };
        if is_cross_origin {
            return Err(ApiError::forbidden(
                "cross-origin browser requests are rejected, because API access amounts to root on every node",
            ));
        }
        Ok(())
    }
}

/// Returns true for a host that no page can control: an address, or a name that always means this machine.
fn is_safe_host(host: &[u8]) -> bool {
    let Ok(host) = std::str::from_utf8(host) else {
        return false;
    };
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    let name = name.to_ascii_lowercase();
    // Docker clients send an empty `Host` when they hijack a connection.
    host.is_empty()
        || name == "localhost"
        || name.ends_with(".localhost")
        || name.parse::<IpAddr>().is_ok()
        || PLACEHOLDER_HOSTS.contains(&host)
}

/// Returns true if `origin` is `http://HOST` or `https://HOST`.
fn is_same_origin(origin: &[u8], host: &[u8]) -> bool {
    let schemes: [&[u8]; 2] = [b"http://", b"https://"];
    let of = |scheme: &&[u8]| origin.strip_prefix(*scheme);
    let origin = schemes.iter().find_map(of);
    origin.is_some_and(|origin| origin.eq_ignore_ascii_case(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(transport: Transport, host: &str, origin: &str, fetch_site: &str, refused: &str) {
        let sender = Sender {
            host: host.as_bytes(),
            origin: origin.as_bytes(),
            fetch_site: fetch_site.as_bytes(),
        };
        let actual = sender
            .check(transport)
            .map_or_else(|e| e.message, |()| String::new());
        let as_expected = actual.contains(refused) && actual.is_empty() == refused.is_empty();
        assert!(as_expected, "{host} {origin} {fetch_site}: {actual}");
    }

    const PAGE: &str = "cross-origin browser requests";

    #[test]
    fn cross_origin_requests_are_rejected() {
        for transport in [
            Transport::Unix,
            Transport::Loopback,
            Transport::Tcp,
            Transport::Tls,
            Transport::Manager,
        ] {
            let check = |site, refused| check(transport, "localhost:2375", "", site, refused);
            check("cross-site", PAGE);
            // A page on another port of this machine, which any container may have published.
            check("same-site", PAGE);
            check("same-origin", "");
            check("none", "");
        }
    }

    #[test]
    fn origin_header_is_checked_for_older_browsers() {
        let check = |host, origin, refused| check(Transport::Loopback, host, origin, "", refused);
        check("localhost:2375", "http://localhost:2375", "");
        check("127.0.0.1:2375", "http://evil.example", PAGE);
        check("localhost:2375", "http://localhost:8080", PAGE);
        check("localhost:2375", "null", PAGE);
        let far = |refused| {
            let origin = "http://evil.example";
            super::tests::check(Transport::Tcp, "10.0.0.1:2375", origin, "", refused);
        };
        far(PAGE);
        super::tests::check(Transport::Tcp, "10.0.0.1:2375", "", "", "");
        // A dashboard's proxy passes on the browser's headers.
        super::tests::check(Transport::Unix, "docker", "http://10.0.0.5:9000", "", "");
    }

    #[test]
    fn dns_rebinding_is_rejected() {
        let name = "use an IP address or localhost";
        for host in [
            "evil.example:2375",
            "evil.example",
            "docker:2375",
            "localhost.evil.example",
            "\u{e9}",
        ] {
            check(Transport::Loopback, host, "", "same-origin", name);
            check(Transport::Tcp, host, "", "", name);
            check(Transport::Tls, host, "", "", "");
            check(Transport::Unix, host, "", "", "");
        }
    }

    #[test]
    fn non_browser_clients_are_accepted() {
        for host in [
            "127.0.0.1:2375",
            "10.0.0.5:4000",
            "[::1]:2375",
            "[::1]",
            "localhost",
            "LocalHost:9999",
            "api.moby.localhost",
            "docker",
            "docker.example.com",
            "",
        ] {
            check(Transport::Loopback, host, "", "", "");
            check(Transport::Tcp, host, "", "", "");
            check(Transport::Unix, host, "", "", "");
        }
    }
}
