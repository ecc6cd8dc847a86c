//! Reads the labels by which a service says what the managers do with the clients of its published ports.
//!
//! **Invariant**: a label that would have no effect is refused.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use super::service_spec::{PortConfig, PublishMode};
use crate::error::ApiError;
use crate::labels::{HTTP, LISTEN, PROXY_PROTOCOL, ROUTE, TLS};

/// All labels that are read here.
pub(super) const LABELS: [&str; 5] = [HTTP, ROUTE, TLS, PROXY_PROTOCOL, LISTEN];
const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// What a service wants of the entry point.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EntrySpec {
    http: HttpPorts,
    /// The requests that are for this service. With none, it has its ports to itself.
    pub routes: Vec<Route>,
    /// The source of its certificates, if clients have to use HTTPS.
    pub tls: Option<Tls>,
    /// The header that tells tasks of their client, on TCP ports that are not in HTTP mode.
    pub proxy_protocol: Option<ProxyProtocol>,
    /// The only address on which its ports are open.
    pub listen: Option<IpAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
enum HttpPorts {
    #[default]
    None,
    All,
    Only(Vec<u16>),
}

/// A host and the beginning of a path.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Route {
    /// A name in lower case, which may begin with `*.`. Empty for all hosts.
    pub host: String,
    /// Whole segments, without a slash at the end. Empty for all paths.
    pub path: String,
}

/// The source of certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tls {
    /// The secret of this name has the chain and the key.
    Secret(String),
    /// The authority with this directory URL issues one for the host of each route.
    Acme(String),
}

/// A version of the PROXY protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProxyProtocol {
    /// A line of text.
    V1,
    /// Binary.
    V2,
}

impl EntrySpec {
    pub(super) fn read(
        labels: &BTreeMap<String, String>,
        ports: &[PortConfig],
    ) -> Result<Self, ApiError> {
        let routes = label(
            labels,
            ROUTE,
            "a list such as example.org/api,*.example.org,/static",
            |text| list(text, Route::read),
        )?;
        let tls = label(
            labels,
            TLS,
            "secret:NAME, acme, or acme:https://DIRECTORY",
            Tls::read,
        )?;
        let http = label(
            labels,
            HTTP,
            "true, false, or published ports such as 80,443",
            HttpPorts::read,
        )?;
        let implied = (routes.is_some() || tls.is_some()).then_some(HttpPorts::All);
        let read = Self {
            http: http.or(implied).unwrap_or_default(),
            routes: routes.unwrap_or_default(),
            tls,
            proxy_protocol: label(labels, PROXY_PROTOCOL, "v1 or v2", ProxyProtocol::read)?,
            listen: label(labels, LISTEN, "an IP address", |text| text.parse().ok())?,
        };
        match read.lack(ports) {
            Some((name, what)) => Err(ApiError::bad_parameter(format!(
                "the label {name} needs {what}"
            ))),
            None => Ok(read),
        }
    }

    /// Returns true if this published TCP port is in HTTP mode.
    pub fn is_http(&self, published: u16) -> bool {
        match &self.http {
            HttpPorts::None => false,
            HttpPorts::All => true,
            HttpPorts::Only(ports) => ports.contains(&published),
        }
    }

    /// The first label that cannot work, and what it needs.
    fn lack(&self, ports: &[PortConfig]) -> Option<(&'static str, &'static str)> {
        let ingress = || {
            ports
                .iter()
                .filter(|port| port.mode == PublishMode::Ingress)
        };
        let tcp = || {
            ingress()
                .filter(|port| port.protocol == "tcp")
                .map(|port| port.published)
        };
        let has_http = tcp().any(|port| self.is_http(port));
        let has_other = tcp().any(|port| !self.is_http(port));
        let has_its_ports = match &self.http {
            HttpPorts::None => true,
            HttpPorts::All => has_http,
            HttpPorts::Only(named) => named.iter().all(|one| tcp().any(|port| port == *one)),
        };
        let has_names = !self.routes.is_empty() && self.routes.iter().all(Route::has_one_host);
        let is_acme = matches!(self.tls, Some(Tls::Acme(_)));
        let http_port = "a published port in HTTP mode, as by -p 80:8080";
        let lacks = [
            (!self.routes.is_empty() && !has_http, ROUTE, http_port),
            (self.tls.is_some() && !has_http, TLS, http_port),
            (
                !has_its_ports,
                HTTP,
                "its TCP ports published, as by -p 80:8080",
            ),
            (
                is_acme && !has_names,
                TLS,
                "a host name without * in each com.flotilla.route for ACME",
            ),
            (
                self.proxy_protocol.is_some() && !has_other,
                PROXY_PROTOCOL,
                "a published TCP port that is not in HTTP mode",
            ),
            (
                self.listen.is_some() && ingress().next().is_none(),
                LISTEN,
                "a port that is published in ingress mode",
            ),
        ];
        lacks
            .into_iter()
            .find_map(|(is_so, name, what)| is_so.then_some((name, what)))
    }
}

fn label<T>(
    labels: &BTreeMap<String, String>,
    name: &str,
    form: &str,
    read: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, ApiError> {
    let Some(text) = labels.get(name) else {
        return Ok(None);
    };
    let refusal = || ApiError::bad_parameter(format!("the label {name}={text} must be {form}"));
    read(text).map(Some).ok_or_else(refusal)
}

fn list<T>(text: &str, read: impl Fn(&str) -> Option<T>) -> Option<Vec<T>> {
    text.split(',').map(|one| read(one.trim())).collect()
}

impl HttpPorts {
    fn read(text: &str) -> Option<Self> {
        match text {
            "true" => Some(Self::All),
            "false" => Some(Self::None),
            _ => list(text, |port| {
                port.parse::<u16>().ok().filter(|port| *port > 0)
            })
            .map(Self::Only),
        }
    }
}

impl Route {
    /// Reads `example.org/api`, `*.example.org` or `/api`.
    pub fn read(text: &str) -> Option<Self> {
        let (host, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        let is_word = |word: &str| {
            !word.is_empty()
                && word
                    .bytes()
                    .all(|it| it.is_ascii_alphanumeric() || it == b'-')
        };
        let is_host = host.is_empty()
            || host
                .strip_prefix("*.")
                .unwrap_or(host)
                .split('.')
                .all(is_word);
        let is_path = path
            .bytes()
            .all(|it| it.is_ascii_graphic() && !b"?#*".contains(&it));
        (!text.is_empty() && is_host && is_path).then(|| Self {
            host: host.to_ascii_lowercase(),
            path: path.trim_end_matches('/').to_owned(),
        })
    }

    fn has_one_host(&self) -> bool {
        !self.host.is_empty() && !self.host.starts_with('*')
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}/{}",
            self.host,
            self.path.get(1..).unwrap_or_default()
        )
    }
}

impl Tls {
    fn read(text: &str) -> Option<Self> {
        let is_url = |url: &str| url.starts_with("https://") && url.parse::<http::Uri>().is_ok();
        match text.split_once(':') {
            None if text == "acme" => Some(Self::Acme(LETS_ENCRYPT.to_owned())),
            Some(("acme", url)) if is_url(url) => Some(Self::Acme(url.to_owned())),
            Some(("secret", name)) if !name.is_empty() => Some(Self::Secret(name.to_owned())),
            _ => None,
        }
    }
}

impl ProxyProtocol {
    fn read(text: &str) -> Option<Self> {
        match text {
            "v1" => Some(Self::V1),
            "v2" => Some(Self::V2),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `expected` has the ports in HTTP mode, or words of the refusal.
    fn check(labels: &str, expected: &str) {
        let pairs = labels.split(' ').filter_map(|pair| pair.split_once('='));
        let pairs = pairs.map(|(name, text)| (format!("com.flotilla.{name}"), text.to_owned()));
        let ports = [22, 80].map(|published| PortConfig {
            name: String::new(),
            protocol: "tcp".to_owned(),
            target: 1,
            published,
            mode: PublishMode::Ingress,
        });
        let said = match EntrySpec::read(&pairs.collect(), &ports) {
            Ok(spec) => format!(
                "{:?}",
                Vec::from_iter([22, 80].into_iter().filter(|port| spec.is_http(*port)))
            ),
            Err(error) => error.message,
        };
        assert!(said.contains(expected), "{labels}: {said}");
    }

    #[test]
    fn a_label_works_or_is_refused() {
        check("listen=::1", "[]");
        check("http=true", "[22, 80]");
        check("route=a.org/x,b.org tls=acme", "[22, 80]");
        check("http=80 proxy-protocol=v2", "[80]");
        check("http=81", "its TCP ports published");
        check("http=false route=/", "in HTTP mode");
        check("http=true proxy-protocol=v1", "not in HTTP mode");
        check("route=*.a.org tls=acme", "without *");
        for bad in [
            "http=yes",
            "route=",
            "route=http://a.org",
            "route=a.org/*",
            "tls=acme:http://a",
            "listen=a",
        ] {
            check(bad, "must be");
        }
    }
}
