//! The configured engines and their endpoints.
//!
//! **Invariant**: names and endpoints are unique, and no endpoint is one of the manager's own listen addresses.

use std::net::IpAddr;
use std::path::PathBuf;

use flotilla_cli::Base;
use flotilla_model::{Endpoint, NodeName};
use flotilla_transport::check_tls_files;

use super::{Error, Listen, Origin, Problem, Sources};

/// An engine that joins the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Engine {
    /// The name of its node; `None` uses the engine's host name.
    pub name: Option<NodeName>,
    /// The engine's endpoint.
    pub endpoint: Endpoint,
    /// The address shown for its published ports; `None` uses the endpoint's host, if it has one.
    pub address: Option<String>,
    /// True for the implicit local engine, used when none is configured. It joins only if it responds and the cluster
    /// has no nodes.
    pub assumed: bool,
}

impl Engine {
    fn has_name(&self, name: &str) -> bool {
        self.name.as_ref().is_some_and(|own| own.as_str() == name)
    }
}

pub(super) fn engines(sources: &Sources, listen: &[Listen]) -> Result<Vec<Engine>, Error> {
    let (texts, origin) = sources.many("engine", |from| &from.engine);
    let mut engines = Vec::new();
    let invalid = |problem| setting(&origin, problem);
    for text in texts {
        let engine = engine(text, sources.base(&origin)).map_err(&invalid)?;
        check_engine(&engine, &engines, listen).map_err(&invalid)?;
        engines.push(engine);
    }
    if engines.is_empty() {
        let endpoint = Endpoint::Unix("/var/run/docker.sock".into());
        let local = Engine {
            name: None,
            endpoint,
            address: None,
            assumed: true,
        };
        // The manager's own address cannot be an engine.
        if check_engine(&local, &engines, listen).is_ok() {
            engines.push(local);
        }
    }
    let (texts, origin) = sources.many("address", |from| &from.address);
    for text in texts {
        apply_address(text, &mut engines).map_err(|problem| setting(&origin, problem))?;
    }
    let (texts, origin) = sources.many("engine-tls", |from| &from.engine_tls);
    apply_tls(&texts, sources.base(&origin), &mut engines)
        .map_err(|problem| setting(&origin, problem))?;
    Ok(engines)
}

fn setting(origin: &Origin, problem: Problem) -> Error {
    Error::Setting {
        origin: origin.clone(),
        problem,
    }
}

/// Parses `[NAME=]ADDRESS`. An equals sign after the scheme belongs to the address.
fn engine(text: &str, base: Base<'_>) -> Result<Engine, Problem> {
    let scheme = text.find("://").unwrap_or(text.len());
    let (name, endpoint) = match text.get(..scheme).and_then(|before| before.split_once('=')) {
        Some((name, _)) => {
            let rest = text.get(name.len() + 1..).unwrap_or_default();
            (Some(name.trim().parse::<NodeName>()?), rest)
        }
        None => (None, text),
    };
    let endpoint = base.address(endpoint.trim())?.parse::<Endpoint>()?;
    Ok(Engine {
        name,
        endpoint,
        address: None,
        assumed: false,
    })
}

fn check_engine(engine: &Engine, before: &[Engine], listen: &[Listen]) -> Result<(), Problem> {
    let Engine { name, endpoint, .. } = engine;
    let shown = endpoint.shown();
    if before.iter().any(|other| other.endpoint.shown() == shown) {
        return Err(Problem::DuplicateEngine(shown));
    }
    if let Some(name) = name
        && before.iter().any(|other| other.name.as_ref() == Some(name))
    {
        return Err(Problem::DuplicateEngineName(name.clone()));
    }
    let itself = match endpoint {
        Endpoint::Unix(path) => listen.contains(&Listen::Unix(path.clone())),
        Endpoint::Ssh { .. } => false,
        Endpoint::Tcp { host, port, .. } => listen.iter().any(|listen| match listen {
            Listen::Unix(_) => false,
            Listen::Tcp(address) | Listen::Tls(address) => {
                let host = if host == "localhost" {
                    "127.0.0.1"
                } else {
                    host
                };
                *port == address.port() && host.parse() == Ok(address.ip())
            }
        }),
    };
    if itself {
        return Err(Problem::EngineIsManager(shown));
    }
    Ok(())
}

fn apply_address(text: &str, engines: &mut [Engine]) -> Result<(), Problem> {
    let (name, address) = match text.split_once('=') {
        Some((name, address)) => (Some(name.trim()), address.trim()),
        None => (None, text),
    };
    let address: IpAddr = address
        .parse()
        .map_err(|_| Problem::EngineAddress(address.to_owned()))?;
    if address.is_unspecified() {
        return Err(Problem::UnspecifiedAddress(address));
    }
    let engine = match (name, &mut *engines) {
        (None, [only]) => only,
        (None, _) => return Err(Problem::AddressWithoutEngine(text.to_owned())),
        (Some(name), engines) => engines
            .iter_mut()
            .find(|engine| engine.has_name(name))
            .ok_or_else(|| Problem::UnknownEngine(name.to_owned()))?,
    };
    if engine.address.is_some() {
        return Err(Problem::TwoAddresses(engine.endpoint.shown()));
    }
    engine.address = Some(address.to_string());
    Ok(())
}

/// Applies `[NAME=]DIR` and `NAME=none`. Precedence: the endpoint's `?tls=`, then `NAME=DIR`, then `DIR`.
fn apply_tls(texts: &[&str], base: Base<'_>, engines: &mut [Engine]) -> Result<(), Problem> {
    let given = texts
        .iter()
        .map(|text| tls(text, base))
        .collect::<Result<Vec<_>, _>>()?;
    for (at, tls) in given.iter().enumerate() {
        if given[..at].iter().any(|before| before.name == tls.name) {
            return Err(match tls.name {
                Some(name) => Problem::DuplicateEngine(name.to_owned()),
                None => Problem::DuplicateDefaultTls,
            });
        }
        let Some(name) = tls.name else { continue };
        let engine = engines.iter().find(|engine| engine.has_name(name));
        let engine = engine.ok_or_else(|| Problem::UnknownEngine(name.to_owned()))?;
        if !matches!(engine.endpoint, Endpoint::Tcp { .. }) {
            return Err(Problem::TlsWithoutTcp {
                name: name.to_owned(),
                endpoint: engine.endpoint.shown(),
            });
        }
    }
    for engine in engines {
        let own = |tls: &&Tls<'_>| tls.name.is_some_and(|name| engine.has_name(name));
        let all = |tls: &&Tls<'_>| tls.name.is_none();
        let given = given.iter().find(own).or_else(|| given.iter().find(all));
        if let Endpoint::Tcp { tls, .. } = &mut engine.endpoint
            && tls.is_none()
        {
            *tls = given.and_then(|given| given.dir.clone());
        }
    }
    Ok(())
}

/// TLS files for one engine or all.
struct Tls<'a> {
    /// The engine's name; `None` for all engines.
    name: Option<&'a str>,
    /// The certificate directory; `None` disables TLS for the engine.
    dir: Option<PathBuf>,
}

fn tls<'a>(text: &'a str, base: Base<'_>) -> Result<Tls<'a>, Problem> {
    let (name, dir) = match text.split_once('=') {
        // An equals sign in a path belongs to the path.
        Some((name, dir)) if !name.contains('/') => (Some(name.trim()), dir.trim()),
        _ => (None, text),
    };
    let dir = match (name, dir.eq_ignore_ascii_case("none")) {
        (Some(_), true) => None,
        (None, true) => return Err(Problem::NoneWithoutEngine),
        (_, false) => Some(base.path(dir)?),
    };
    Ok(Tls { name, dir })
}

/// Checks the TLS files of each engine that needs them.
pub(super) fn check_files(engines: &[Engine]) -> Result<(), Error> {
    for engine in engines {
        if let Endpoint::Tcp { tls: Some(dir), .. } = &engine.endpoint {
            check_tls_files(dir).map_err(|problem| Error::Tls {
                engine: engine.endpoint.shown(),
                problem,
            })?;
        }
    }
    Ok(())
}
