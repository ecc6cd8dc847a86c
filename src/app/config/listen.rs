//! Listen addresses for clients. The default is a per-user Unix socket.
//!
//! **Invariant**: remote clients need a certificate unless `--insecure` is set.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use flotilla_cli::{Environment, default_socket};
use flotilla_transport::certificates::is_name;

use super::settings::Sources;
use super::values::yes_or_no;
use super::{Error, Problem};

/// Docker's conventional TLS port.
pub(crate) const TLS_PORT: u16 = 2376;

/// An address on which a manager listens for clients.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Listen {
    /// A unix socket at this path.
    #[display("unix://{}", _0.display())]
    Unix(PathBuf),
    /// Unencrypted TCP: on a loopback address, or on any with `--insecure`.
    #[display("tcp://{_0}")]
    Tcp(SocketAddr),
    /// TLS with client certificates.
    #[display("tcp://{_0}")]
    Tls(SocketAddr),
}

pub(super) fn listeners(
    sources: &Sources,
    environment: &Environment,
) -> Result<Vec<Listen>, Error> {
    let (texts, origin) = sources.many("listen", |from| &from.listen);
    let is_insecure = sources.one("insecure", |from| &from.insecure, yes_or_no)?;
    let mut listeners = Vec::new();
    for text in texts {
        let address = sources.base(&origin).address(text).map_err(Problem::Path);
        let parsed =
            address.and_then(|address| listener(&address, is_insecure.unwrap_or_default()));
        let problem = match parsed {
            Ok(listener) if listeners.contains(&listener) => Problem::DuplicateListener(listener),
            Ok(listener) => {
                listeners.push(listener);
                continue;
            }
            Err(problem) => problem,
        };
        return Err(Error::Setting { origin, problem });
    }
    if listeners.is_empty() {
        listeners.push(Listen::Unix(default_socket(environment).ok_or(
            Error::Missing(
                "XDG_RUNTIME_DIR is not set to an absolute path: use --listen unix:///PATH",
            ),
        )?));
        // A joining manager must be reachable by its peers.
        if sources
            .one("join", |from| &from.join, |_| Ok::<_, Problem>(()))?
            .is_some()
        {
            listeners.push(Listen::Tls((Ipv4Addr::UNSPECIFIED, TLS_PORT).into()));
        }
    }
    Ok(listeners)
}

/// Returns the additional subject alternative names for the manager's certificate.
pub(super) fn tls_names(sources: &Sources) -> Result<Vec<String>, Error> {
    let (names, origin) = sources.many("tls-name", |from| &from.tls_name);
    match names.iter().find(|name| !is_name(name)) {
        None => Ok(names.iter().copied().map(str::to_owned).collect()),
        Some(wrong) => Err(Error::Setting {
            origin,
            problem: Problem::TlsName((*wrong).to_owned()),
        }),
    }
}

fn listener(text: &str, is_insecure: bool) -> Result<Listen, Problem> {
    if let Some(path) = text.strip_prefix("unix://") {
        if path.starts_with('/') && !path.ends_with('/') {
            return Ok(Listen::Unix(path.into()));
        }
        return Err(Problem::ListenPath(text.to_owned()));
    }
    let Some(address) = text.strip_prefix("tcp://") else {
        return Err(Problem::ListenScheme(text.to_owned()));
    };
    let address = match address.strip_prefix("localhost:") {
        Some(port) => format!("{}:{port}", Ipv4Addr::LOCALHOST),
        None => address.to_owned(),
    };
    let address: SocketAddr = address
        .parse()
        .map_err(|_| Problem::ListenAddress(text.to_owned()))?;
    Ok(if is_insecure || address.ip().is_loopback() {
        Listen::Tcp(address)
    } else {
        Listen::Tls(address)
    })
}
