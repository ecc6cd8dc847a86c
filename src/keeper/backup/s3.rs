//! A repository in an S3 bucket.
//!
//! **Invariant**: errors never contain a URL, because its query has a signature.

use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, thread};

use flotilla_switch_protocol::keeper;
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle};
use ureq::Agent;
use ureq::http::{Method, Request};
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

use super::storage::{MAX_FILE_BYTES, Range, Storage};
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
/// The lifetime of a signature, which outlasts all attempts.
const VALIDITY: Duration = Duration::from_secs(3600);
const ATTEMPTS: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) struct S3 {
    agent: Agent,
    bucket: Bucket,
    credentials: Credentials,
    prefix: String,
}

impl S3 {
    pub(super) fn new(given: &keeper::Bucket) -> io::Result<Self> {
        let invalid = |why: String| io::Error::other(format!("invalid S3 address: {why}"));
        let endpoint = given
            .endpoint
            .parse()
            .map_err(|it| invalid(format!("{it}")))?;
        let roots = match given.endpoint.to_ascii_lowercase().starts_with("https:") {
            true => trusted_cas(|path| fs::read(files::of_host(path)).ok())?,
            false => Vec::new(),
        };
        let bucket = Bucket::new(
            endpoint,
            UrlStyle::Path,
            given.name.clone(),
            given.region.clone(),
        );
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_recv_response(Some(RESPONSE_TIMEOUT))
            .timeout_global(Some(TIMEOUT))
            .tls_config(tls(roots));
        Ok(Self {
            agent: config.build().into(),
            bucket: bucket.map_err(|it| invalid(it.to_string()))?,
            credentials: Credentials::new(&given.access_key.0, &given.secret_key.0),
            prefix: given.prefix.clone(),
        })
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    /// Returns the body of a successful response. Retries if the server is unreachable or overloaded.
    fn call(&self, method: &Method, url: &str, range: Range, body: &[u8]) -> io::Result<Vec<u8>> {
        let mut attempt = 0;
        loop {
            attempt += 1;
            let error = match self.send(method, url, range, body) {
                Ok((200..300, body)) => return Ok(body),
                Ok((status @ (408 | 429 | 500..), body)) => refusal(status, &body),
                Ok((status, body)) => return Err(refusal(status, &body)),
                Err(error) => {
                    let server = self.bucket.base_url().authority();
                    io::Error::other(format!("cannot reach {server}: {error}"))
                }
            };
            if attempt == ATTEMPTS {
                return Err(error);
            }
            thread::sleep(RETRY_DELAY * 2_u32.pow(attempt - 1));
        }
    }

    fn send(
        &self,
        method: &Method,
        url: &str,
        range: Range,
        body: &[u8],
    ) -> Result<(u16, Vec<u8>), ureq::Error> {
        let mut request = Request::builder().method(method).uri(url);
        if let Some((offset, length)) = range {
            let last = (u64::from(offset) + u64::from(length)).saturating_sub(1);
            request = request.header("range", format!("bytes={offset}-{last}"));
        }
        let mut response = match *method {
            Method::PUT => self.agent.run(request.body(body)?),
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

impl Storage for S3 {
    fn create(&self) -> io::Result<()> {
        // The credentials may not allow creating a bucket that exists.
        let url = self
            .bucket
            .head_bucket(Some(&self.credentials))
            .sign(VALIDITY);
        match self.call(&Method::HEAD, url.as_str(), None, &[]) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let url = self.bucket.create_bucket(&self.credentials).sign(VALIDITY);
                self.call(&Method::PUT, url.as_str(), None, &[]).map(drop)
            }
            _ => Ok(()),
        }
    }

    fn list(&self, path: &str) -> io::Result<Vec<(String, u64)>> {
        let (mut found, mut token, key) = (Vec::new(), None::<String>, self.key(path));
        loop {
            let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
            action.with_prefix(&key);
            if let Some(token) = token.take() {
                action.with_continuation_token(token);
            }
            let body = match self.call(&Method::GET, action.sign(VALIDITY).as_str(), None, &[]) {
                Err(error) if error.kind() == io::ErrorKind::NotFound && found.is_empty() => {
                    return Ok(found);
                }
                body => body?,
            };
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&body));
            let page = page.map_err(|_| io::Error::other("the server is not an S3 server"))?;
            found.extend(page.contents.into_iter().filter_map(|it| {
                let rest = it.key.strip_prefix(&key)?;
                let is_inside = rest.is_empty() || rest.starts_with('/');
                Some((it.key.rsplit('/').next()?.to_owned(), it.size?)).filter(|_| is_inside)
            }));
            token = page.next_continuation_token.filter(|it| !it.is_empty());
            if token.is_none() {
                return Ok(found);
            }
        }
    }

    fn read(&self, path: &str, range: Range) -> io::Result<Vec<u8>> {
        let key = self.key(path);
        let url = self
            .bucket
            .get_object(Some(&self.credentials), &key)
            .sign(VALIDITY);
        self.call(&Method::GET, url.as_str(), range, &[])
    }

    fn write(&self, path: &str, parts: &[&[u8]]) -> io::Result<()> {
        let key = self.key(path);
        let url = self
            .bucket
            .put_object(Some(&self.credentials), &key)
            .sign(VALIDITY);
        self.call(&Method::PUT, url.as_str(), None, &parts.concat())
            .map(drop)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let key = self.key(path);
        let url = self
            .bucket
            .delete_object(Some(&self.credentials), &key)
            .sign(VALIDITY);
        self.call(&Method::DELETE, url.as_str(), None, &[])
            .map(drop)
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
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .root_certs(RootCerts::from(roots))
        .build()
}

/// Describes an error response by its code and message.
fn refusal(status: u16, body: &[u8]) -> io::Error {
    let body = String::from_utf8_lossy(body);
    let element = |name: &str| {
        let (_, rest) = body.split_once(&format!("<{name}>"))?;
        Some(format!(" {:.200}", rest.split('<').next()?))
    };
    let [code, message] = ["Code", "Message"].map(|it| element(it).unwrap_or_default());
    let (kind, advice) = match status {
        401 | 403 => (
            io::ErrorKind::PermissionDenied,
            " (check the S3 credentials)",
        ),
        404 => (io::ErrorKind::NotFound, ""),
        _ => (io::ErrorKind::Other, ""),
    };
    io::Error::new(
        kind,
        format!("the server responded {status}{code}:{message}{advice}"),
    )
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
