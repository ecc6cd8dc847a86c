//! Sends signed requests to an S3 server.
//!
//! **Invariant**: errors never contain a URL, because its query has a signature.

use std::time::Duration;
use std::{fs, io};

use flotilla_protocol::keeper;
use ureq::http::{Method, Request};
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, Proxy, ProxyProtocol};

use crate::backup::retry::{Attempt, Retry};
use crate::backup::storage::MAX_FILE_BYTES;
use crate::host::files;

/// The host's trusted CAs on Debian, Fedora, older Red Hat systems, SUSE and Alpine.
const CA_BUNDLES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a whole request. It allows for a slow uplink.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The codes with which a server asks for another attempt, although its status is below 500.
const TRANSIENT_CODES: [&str; 3] = ["RequestTimeout", "BadDigest", "ConditionalRequestConflict"];

/// A signed request.
pub(super) struct Call<'a> {
    pub(super) method: Method,
    pub(super) url: String,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: &'a [u8],
}

/// An error response.
#[derive(Debug, thiserror::Error)]
#[error("the server responded {status} {code}: {message}{}", if matches!(status, 401 | 403) { " (check the S3 credentials and the node's clock)" } else { "" })]
pub(super) struct Refusal {
    pub(super) status: u16,
    pub(super) code: String,
    message: String,
}

/// The connection to one server.
pub(super) struct Client {
    agent: Agent,
    /// The server, and the proxy if there is one, for messages.
    pub(super) route: String,
    retry: Retry,
}

impl Client {
    pub(super) fn new(bucket: &keeper::Bucket, retry: Retry) -> io::Result<Self> {
        let proxy = proxy(bucket);
        let proxy = proxy.map_err(|error| io::Error::other(format!("invalid proxy: {error}")))?;
        let is_secure = |url: &str| url.to_ascii_lowercase().starts_with("https:");
        let roots = match is_secure(&bucket.endpoint)
            || bucket.proxy.as_ref().is_some_and(|it| is_secure(&it.url.0))
        {
            true => trusted_cas(|path| fs::read(files::of_host(path)).ok())?,
            false => Vec::new(),
        };
        let server = bucket.endpoint.rsplit('/').next().unwrap_or_default();
        let route = match &proxy {
            Some(proxy) => format!("{server} through the proxy {}", proxy.host()),
            None => server.to_owned(),
        };
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(proxy)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_recv_response(Some(RESPONSE_TIMEOUT))
            .timeout_global(Some(TIMEOUT))
            .tls_config(tls(roots));
        let agent = config.build().into();
        Ok(Self {
            agent,
            route,
            retry,
        })
    }

    /// Returns the body of a successful response. Retries if the server is unreachable or overloaded. An error response
    /// becomes an error with a [`Refusal`].
    pub(super) fn call(&self, call: &Call<'_>) -> io::Result<Vec<u8>> {
        self.retry.run(|| match self.send(call) {
            Ok((200..300, body)) => Ok(body),
            Ok((status, body)) => Err(Refusal::new(status, &body).into_attempt()),
            Err(error) => {
                let text = format!("cannot reach {}: {error}", self.route);
                let failure = io::Error::new(io::ErrorKind::NotConnected, text);
                Err(match is_untrusted(&error) {
                    true => Attempt::Permanent(failure),
                    false => Attempt::Transient(failure),
                })
            }
        })
    }

    fn send(&self, call: &Call<'_>) -> Result<(u16, Vec<u8>), ureq::Error> {
        let mut request = Request::builder().method(&call.method).uri(&call.url);
        for (name, value) in &call.headers {
            request = request.header(*name, value);
        }
        let mut response = match call.method {
            Method::PUT => self.agent.run(request.body(call.body)?),
            _ => self.agent.run(request.body(())?),
        }?;
        let body = response
            .body_mut()
            .with_config()
            .limit(MAX_FILE_BYTES)
            .read_to_vec()?;
        Ok((response.status().as_u16(), body))
    }
}

impl Refusal {
    /// Returns the refusal that an error contains.
    pub(super) fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    fn new(status: u16, body: &[u8]) -> Self {
        let body = String::from_utf8_lossy(body);
        let [code, message] = ["Code", "Message"]
            .map(|it| format!("{:.200}", element(&body, it).unwrap_or_default()));
        Self {
            status,
            code,
            message,
        }
    }

    fn into_attempt(self) -> Attempt {
        let kind = match (self.status, &*self.code) {
            // Any other 404 may be about the bucket, or come from another kind of server.
            (404, "NoSuchKey") => io::ErrorKind::NotFound,
            (401 | 403, _) => io::ErrorKind::PermissionDenied,
            (412, _) => io::ErrorKind::AlreadyExists,
            _ => io::ErrorKind::Other,
        };
        match matches!(self.status, 408 | 429 | 500 | 502..)
            || TRANSIENT_CODES.contains(&&*self.code)
        {
            true => Attempt::Transient(io::Error::new(kind, self)),
            false => Attempt::Permanent(io::Error::new(kind, self)),
        }
    }
}

/// Returns the text of the first XML element with this name.
pub(super) fn element<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = document.split_once(&format!("<{name}>"))?;
    rest.split('<').next()
}

fn is_untrusted(error: &ureq::Error) -> bool {
    let tls = match error {
        ureq::Error::Rustls(error) => Some(error),
        ureq::Error::Io(error) => error.get_ref().and_then(|it| it.downcast_ref()),
        _ => None,
    };
    matches!(tls, Some(rustls::Error::InvalidCertificate(_)))
}

/// Returns the proxy for a bucket, unless its host is an exception.
fn proxy(bucket: &keeper::Bucket) -> Result<Option<Proxy>, ureq::Error> {
    let Some(given) = &bucket.proxy else {
        return Ok(None);
    };
    let endpoint = match bucket.is_virtual_hosted {
        true => bucket
            .endpoint
            .replacen("://", &format!("://{}.", bucket.name), 1),
        false => bucket.endpoint.clone(),
    };
    // As with curl and Go, a name includes its subdomains.
    let names = given
        .exceptions
        .split(',')
        .map(str::trim)
        .filter(|it| !it.is_empty());
    let exceptions = names.fold(Proxy::builder(ProxyProtocol::Http), |all, it| {
        all.no_proxy(it).no_proxy(&format!(".{it}"))
    });
    match exceptions
        .build()?
        .is_no_proxy(&endpoint.parse().unwrap_or_default())
    {
        true => Ok(None),
        false => Proxy::new(&given.url.0).map(Some),
    }
}

/// Returns the certificates in the host's first bundle that has any.
fn trusted_cas(read: impl Fn(&str) -> Option<Vec<u8>>) -> io::Result<Vec<Certificate<'static>>> {
    let certificates = |bundle: Vec<u8>| {
        let items = parse_pem(&bundle).filter_map(|item| match item {
            Ok(PemItem::Certificate(certificate)) => Some(certificate),
            _ => None,
        });
        items.collect::<Vec<_>>()
    };
    let mut bundles = CA_BUNDLES.into_iter().filter_map(read).map(certificates);
    bundles.find(|it| !it.is_empty()).ok_or_else(|| {
        io::Error::other(format!(
            "the host trusts no CAs: install its package ca-certificates, or put a bundle at {}",
            CA_BUNDLES[0]
        ))
    })
}

fn tls(roots: Vec<Certificate<'static>>) -> TlsConfig {
    TlsConfig::builder()
        .unversioned_rustls_crypto_provider(flotilla_agent::identity::crypto_provider())
        .root_certs(RootCerts::from(roots))
        .build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_without_certificates_is_an_error() {
        let pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let fedora = |path: &str| match path {
            "/etc/ssl/certs/ca-certificates.crt" => Some(Vec::new()),
            "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem" => Some(pem.into()),
            _ => None,
        };
        assert_eq!(trusted_cas(fedora).unwrap().len(), 1);
        let error = trusted_cas(|_| None).unwrap_err().to_string();
        assert!(error.contains("ca-certificates"), "{error}");
    }
}
