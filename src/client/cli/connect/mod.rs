//! `flotilla connect`: a local socket and Docker context that forward to whichever manager responds.
//!
//! | module | purpose |
//! | --- | --- |
//! | `listener` | the local socket: `unix_socket.rs`, or `named_pipe.rs` on Windows |
//! | `context` | the Docker context |
//! | `server` | serves a client's connection |
//! | `managers` | probes the managers, sends requests and fails over |
//! | `roster` | decides which managers are known, and which is used |
//! | `upstream` | the connections to one manager |
//! | `uploads` | supplies the files of bind mounts |
//! | `splice` | joins hijacked connections |

mod context;
#[cfg_attr(unix, path = "unix_socket.rs")]
#[cfg_attr(windows, path = "named_pipe.rs")]
mod listener;
mod managers;
mod roster;
mod server;
mod splice;
#[cfg(test)]
mod tests;
pub(crate) mod uploads;
mod upstream;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use flotilla_model::Endpoint;
use flotilla_transport::connect_local;
use futures_util::future::join_all;

use crate::address::{self, Address, Origin, Target, docker_config_dir};
use crate::client::{Client, with_timeout};
use crate::command::runtime;
use crate::hosts::Record;
use crate::{Base, Environment, directory, docker_contexts, interrupts};
pub(crate) use context::parse_name;
use context::{Context, Saved};
pub(crate) use listener::{Listener, local_path};
pub(crate) use managers::Managers;
use roster::Endpoints;
pub(crate) use server::error_response;

/// Timeout for connecting to the socket of an earlier run.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The arguments of `flotilla connect`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Connect {
    /// Addresses of managers of one cluster, as for --host. Over TLS, the other managers are discovered
    #[arg(value_name = "MANAGER", conflicts_with_all = ["host", "context"])]
    managers: Vec<String>,

    /// Name of the Docker context to create or update
    #[arg(long, default_value = "flotilla", value_parser = context::parse_name)]
    name: String,

    /// Local socket, as PATH or unix:///PATH, or on Windows as npipe:////./pipe/NAME [default: ~/.docker/flotilla/NAME.sock]
    #[arg(long, value_name = "SOCKET")]
    listen: Option<String>,

    #[command(flatten)]
    target: Target,
}

const EXAMPLES: &str = "\
Examples:
  Connect until Ctrl-C, and use the cluster from another terminal:
    flotilla connect ssh://alice@m1 ssh://alice@m2
    docker context use flotilla

  Connect with a certificate from `flotilla client-cert`:
    flotilla connect 'tcp://m1:2376?tls=./alice'";

/// Why the command cannot start.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Address(#[from] address::Error),
    #[error("cannot find Docker's configuration directory: set DOCKER_CONFIG")]
    NoConfig,
    #[error("docker context `{0}` was not created by `flotilla connect`: choose another --name")]
    ForeignContext(String),
    #[error(
        "`flotilla connect` is already running for context `{0}`: stop it, or choose another --name"
    )]
    Running(String),
    #[error("{0} is this command's own socket: name a manager, or choose another --listen")]
    OwnSocket(Address),
    #[error("invalid --listen: {0}")]
    BadListen(#[source] crate::PathError),
    #[error("invalid --listen: {0} is not a local socket")]
    RemoteListen(String),
    #[error("cannot listen on {}: {source} (choose another --listen)", path.display())]
    Listen { path: PathBuf, source: io::Error },
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
}

impl Connect {
    /// Runs the command until it is interrupted, and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> anyhow::Result<()> {
        let environment = Environment::of_this_process();
        runtime()?.block_on(async {
            tokio::select! {
                biased;
                () = interrupts::until_stopped()? => Ok(()),
                result = Box::pin(self.serve(&environment, out)) => result,
            }
        })
    }

    async fn serve(&self, environment: &Environment, out: &mut dyn Write) -> anyhow::Result<()> {
        let name = &self.name;
        let config = docker_config_dir(environment).ok_or(Error::NoConfig)?;
        let path = self.socket_path(&std::path::absolute(&config)?, environment)?;
        let socket = Endpoint::Unix(path.clone());
        let context = Context::new(&config, name);
        let saved = context.load()?;
        if let Some(saved) = &saved
            && let Endpoint::Unix(earlier) = &saved.socket
            && with_timeout(PROBE_TIMEOUT, connect_local(earlier))
                .await
                .is_ok()
        {
            return Err(Error::Running(name.clone()).into());
        }
        let clients = join_all(
            self.addresses(environment)?
                .into_iter()
                .map(Client::of_manager),
        );
        let addresses = clients
            .await
            .iter()
            .map(|it| it.address().clone())
            .collect();
        let endpoints = without_own_socket(addresses, &socket, saved.as_ref())?;
        let managers = Managers::connect(endpoints).await?;
        let listener = Listener::bind(&path)
            .await
            .map_err(|source| Error::Listen { path, source })?;
        let saved = Saved {
            socket,
            managers: managers.endpoints(),
        };
        context.save(&saved)?;
        writeln!(
            out,
            "Listening on {} until Ctrl-C. To use it: docker context use {name}",
            saved.socket
        )?;
        tokio::join!(server::serve(&listener, &managers), report(&managers, out));
        Ok(())
    }

    fn socket_path(&self, config: &Path, environment: &Environment) -> Result<PathBuf, Error> {
        let Some(text) = &self.listen else {
            return Ok(local_path(&config.join("flotilla"), &self.name));
        };
        if let Some(pipe) = text.strip_prefix("npipe://").filter(|_| cfg!(windows)) {
            return Ok(pipe.into());
        }
        let path = text.strip_prefix("unix://").unwrap_or(text);
        if path.contains("://") {
            return Err(Error::RemoteListen(text.clone()));
        }
        let home = directory(environment, "HOME");
        Base::working_directory(home.as_deref())
            .path(path)
            .map_err(Error::BadListen)
    }

    fn addresses(&self, environment: &Environment) -> Result<Vec<Address>, address::Error> {
        if self.managers.is_empty() {
            let found = docker_contexts::find(&self.target, environment)?;
            return Ok(match Record::of(&found, environment)? {
                Some(record) => record.manager_addresses(&found.origin),
                None => vec![found],
            });
        }
        let read = |text: &String| Ok(Address::read(Origin::Argument, text)?.with_tls(environment));
        self.managers.iter().map(read).collect()
    }
}

/// Replaces the command's own socket with the managers of its last run. The address resolves to that socket once the
/// user has selected the context.
fn without_own_socket(
    addresses: Vec<Address>,
    socket: &Endpoint,
    saved: Option<&Saved>,
) -> Result<Endpoints, Error> {
    let mut endpoints = Endpoints::default();
    for address in addresses {
        match saved {
            Some(saved) if address.endpoint == saved.socket => {
                endpoints.named.extend_from_slice(&saved.managers.named);
                endpoints.discovered.clone_from(&saved.managers.discovered);
            }
            _ if address.endpoint == *socket => return Err(Error::OwnSocket(address)),
            _ => endpoints.named.push(address.endpoint),
        }
    }
    Ok(endpoints)
}

/// Prints each change of manager, until dropped.
async fn report(managers: &Managers, out: &mut dyn Write) {
    loop {
        let current = managers.current();
        // Forwarding continues if nobody reads the output.
        let _ = match &current {
            Some(endpoint) => writeln!(out, "Forwarding to {}", endpoint.shown()),
            None => writeln!(out, "Retrying: {}", managers.unreachable()),
        };
        managers.until(|| managers.current() != current).await;
    }
}
