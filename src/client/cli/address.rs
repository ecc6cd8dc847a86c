//! Resolves the manager's address as the Docker CLI resolves its engine's. In order of precedence:
//!
//! 1. `--host` or `--context`
//! 2. `FLOTILLA_HOST`
//! 3. `DOCKER_HOST`, then `DOCKER_CONTEXT`
//! 4. the current context in `config.json`, in `DOCKER_CONFIG` or `~/.docker`
//! 5. the default socket of `flotilla serve`
//!
//! `DOCKER_TLS_VERIFY` and `DOCKER_CERT_PATH` work as in Docker.
//!
//! **Invariant**: nothing here reads a file; [`crate::docker_contexts`] does that.

use std::path::PathBuf;
use std::{fmt, io};

use clap::Args;
use derive_more::Display;
use flotilla_model::{BadEndpoint, Endpoint};

use crate::{Base, Environment, default_socket};

/// The options that select a running manager.
#[derive(Debug, Args)]
pub struct Target {
    /// The manager's address: unix:///PATH, tcp://HOST:PORT or ssh://USER@HOST[/PATH] [env: FLOTILLA_HOST, else
    /// DOCKER_HOST] [default: the default address of `flotilla serve`]
    #[arg(short = 'H', long, global = true, value_name = "ADDRESS")]
    host: Option<String>,

    /// Docker context to connect to [env: DOCKER_CONTEXT] [default: the current context]
    #[arg(
        short = 'c',
        long,
        global = true,
        value_name = "NAME",
        conflicts_with = "host"
    )]
    context: Option<String>,
}

impl Target {
    /// Returns the options that select a context, or that leave the choice to the environment.
    pub(crate) const fn of_context(context: Option<String>) -> Self {
        Self {
            host: None,
            context,
        }
    }
}

/// The error when the manager's address cannot be determined.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The given text is not a valid address.
    #[error("{origin}: {} is not a valid manager address: {}", .text, .source.why())]
    Bad {
        /// The source of the text.
        origin: Origin,
        /// The text.
        text: String,
        /// The problem and the expected form.
        source: BadEndpoint,
    },
    /// Docker has no such context.
    #[error("docker has no context `{name}`: see `docker context ls`")]
    NoContext {
        /// Its name.
        name: String,
    },
    /// One of docker's files cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// No address is given, and there is no default.
    #[error("no manager address: use --host unix:///PATH or set FLOTILLA_HOST")]
    Unknown,
}

/// The source of the manager's address.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
pub enum Origin {
    /// `--host`
    #[display("--host")]
    Flag,
    /// A positional argument.
    #[display("MANAGER")]
    Argument,
    /// An environment variable.
    #[display("{_0}")]
    Variable(&'static str),
    /// A docker context.
    #[display("docker context {_0}")]
    Context(String),
    /// No source; the default applies.
    #[display("default")]
    Default,
}

/// The address of a manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// The endpoint.
    pub endpoint: Endpoint,
    /// The source of the address.
    pub origin: Origin,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.endpoint.shown())?;
        match &self.origin {
            Origin::Flag | Origin::Argument | Origin::Default => Ok(()),
            origin @ (Origin::Variable(_) | Origin::Context(_)) => write!(f, " ({origin})"),
        }
    }
}

/// The selected source of the manager's address.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// An explicit address from an option or variable.
    Address(Address),
    /// A named Docker context.
    Context(String),
    /// The current Docker context, if any.
    CurrentContext,
}

impl Choice {
    /// Chooses the source with the highest priority.
    pub(super) fn new(target: &Target, environment: &Environment) -> Result<Self, Error> {
        if let Some(text) = &target.host {
            let address = Address::read(Origin::Flag, text)?;
            return Ok(Self::Address(address.with_tls(environment)));
        }
        if let Some(context) = &target.context {
            return Ok(Self::Context(context.clone()));
        }
        let mut hosts = ["FLOTILLA_HOST", "DOCKER_HOST"].into_iter();
        if let Some((name, text)) =
            hosts.find_map(|name| Some((name, variable(environment, name)?)))
        {
            let address = Address::read(Origin::Variable(name), text)?;
            return Ok(Self::Address(address.with_tls(environment)));
        }
        let context = variable(environment, "DOCKER_CONTEXT");
        Ok(context.map_or(Self::CurrentContext, |name| Self::Context(name.to_owned())))
    }
}

impl Address {
    /// Returns the address to use without a context. Docker's `default` context refers to `DOCKER_HOST`.
    pub(super) fn without_context(environment: &Environment) -> Result<Self, Error> {
        if let Some(text) = variable(environment, "DOCKER_HOST") {
            let address = Self::read(Origin::Variable("DOCKER_HOST"), text)?;
            return Ok(address.with_tls(environment));
        }
        Ok(Self {
            endpoint: Endpoint::Unix(default_socket(environment).ok_or(Error::Unknown)?),
            origin: Origin::Default,
        })
    }

    /// Adds the certificate directory if `DOCKER_TLS_VERIFY` is set.
    pub(super) fn with_tls(mut self, environment: &Environment) -> Self {
        let tls_verify = variable(environment, "DOCKER_TLS_VERIFY").is_some();
        if let Endpoint::Tcp {
            tls: tls @ None, ..
        } = &mut self.endpoint
            && tls_verify
        {
            let given = variable(environment, "DOCKER_CERT_PATH").map(PathBuf::from);
            *tls = given.or_else(|| docker_config_dir(environment));
        }
        self
    }

    /// Parses an address.
    pub(super) fn read(origin: Origin, text: &str) -> Result<Self, Error> {
        let given = api_compat::extensions::values::trim(text);
        let absolute = Base::working_directory(None).address(given);
        match absolute.as_deref().unwrap_or(given).parse() {
            Ok(endpoint) => Ok(Self { endpoint, origin }),
            Err(source) => Err(Error::Bad {
                origin,
                text: text.to_owned(),
                source,
            }),
        }
    }
}

/// Returns Docker's configuration directory.
pub(super) fn docker_config_dir(environment: &Environment) -> Option<PathBuf> {
    let dir = |name: &str| variable(environment, name).map(PathBuf::from);
    dir("DOCKER_CONFIG").or_else(|| Some(dir("HOME")?.join(".docker")))
}

/// Returns a variable's value unless it is unset or empty.
pub(super) fn variable<'a>(environment: &'a Environment, name: &str) -> Option<&'a str> {
    let text = environment.variables.get(name)?;
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_follow_precedence() {
        let check = |host: Option<&str>, context: Option<&str>, set: &str, expected: &str| {
            let target = Target {
                host: host.map(str::to_owned),
                context: context.map(str::to_owned),
            };
            let variables = set.split_whitespace().map(|name| {
                let value = if name == "DOCKER_CONTEXT" {
                    "pool"
                } else {
                    "tcp://h:1"
                };
                (name.to_owned(), value.to_owned())
            });
            let environment = Environment {
                root: false,
                variables: variables.collect(),
            };
            let chosen = match Choice::new(&target, &environment).expect("an address") {
                Choice::Address(address) => address.to_string(),
                Choice::Context(name) => format!("context {name}"),
                Choice::CurrentContext => "current context".to_owned(),
            };
            assert_eq!(chosen, expected, "{set}");
        };
        let all = "FLOTILLA_HOST DOCKER_HOST DOCKER_CONTEXT";
        check(Some("unix:///x"), None, all, "unix:///x");
        check(None, Some("near"), all, "context near");
        check(None, None, all, "tcp://h:1 (FLOTILLA_HOST)");
        check(None, None, &all[14..], "tcp://h:1 (DOCKER_HOST)");
        check(None, None, &all[26..], "context pool");
        check(None, None, "", "current context");
    }

    #[test]
    fn tls_is_used_as_docker_uses_it() {
        let check = |host: &str, set: &[(&str, &str)], expected: &str| {
            let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
            let environment = Environment {
                root: false,
                variables: set.iter().map(pair).collect(),
            };
            let target = Target {
                host: Some(host.to_owned()),
                context: None,
            };
            match Choice::new(&target, &environment).expect("an address") {
                Choice::Address(address) => assert_eq!(address.endpoint.to_string(), expected),
                other => panic!("{other:?}"),
            }
        };
        let verify = ("DOCKER_TLS_VERIFY", "1");
        let home = ("HOME", "/home/a");
        let files = ("DOCKER_CERT_PATH", "/certs");
        check("tcp://h:1", &[files, home], "tcp://h:1");
        check("tcp://h:1", &[verify, files, home], "tcp://h:1?tls=/certs");
        check(
            "tcp://h:1",
            &[verify, home],
            "tcp://h:1?tls=/home/a/.docker",
        );
        check("tcp://h:1?tls=/own", &[verify, files], "tcp://h:1?tls=/own");
        check("unix:///x", &[verify, files], "unix:///x");
    }
}
