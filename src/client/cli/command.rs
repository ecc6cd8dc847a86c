//! The error type and runner shared by commands that connect to a manager.
//!
//! **Invariant**: only the commands themselves print.

use std::io::{self, Write};
use std::path::PathBuf;

use flotilla_model::parse::pluralize;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::Environment;
use crate::address::Target;
use crate::client::{self, Client};
use crate::docker_contexts::find;

/// The error of a command.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request to the manager failed.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// Some of several requests failed.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Some(Vec<client::Error>),
    /// The text is not a valid label.
    #[error("`{0}` is not a valid label: use KEY=VALUE")]
    Label(String),
    /// The text is not a valid setting.
    #[error("`{0}` is not a valid setting: use KEY=VALUE, as in strategy=binpack")]
    Setting(String),
    /// Some containers cannot leave a node.
    #[error("these containers stay on {node}:{why}")]
    NotDrained {
        /// The node's name.
        node: String,
        /// A line for each container.
        why: String,
    },
    /// The user cancelled a node's removal during its drain.
    #[error("{0} was not removed, and has its previous availability")]
    NotRemoved(String),
    /// Networks have problems, which were printed.
    #[error("problems found in {0}")]
    Networks(String),
    /// The cluster has this many problems, which were printed.
    #[error("the cluster has {}", pluralize(*.0, "problem"))]
    Unhealthy(usize),
    /// Rebalancing is currently blocked.
    #[error("rebalancing is blocked: {0}")]
    RebalanceBlocked(String),
    /// A volume move failed or was cancelled.
    #[error("not moved: {volumes} stays on {node}: {why}")]
    NotMoved {
        /// The volumes.
        volumes: String,
        /// Their node.
        node: String,
        /// The reason.
        why: String,
    },
    /// Containers did not start on their new node in time.
    #[error(
        "the data is on {node}, and these containers do not run there yet: {containers}; see `docker ps -a`"
    )]
    NotRunning {
        /// The new node.
        node: String,
        /// The containers' names.
        containers: String,
    },
    /// A rotation by signal did not reach all tasks.
    #[error("these tasks may still use the old data; run the same command again:\n{0}")]
    NotReloaded(String),
    /// Reading from a swarm's engine failed.
    #[error("cannot read the swarm at {address}: {why}")]
    Swarm {
        /// The engine's address.
        address: String,
        /// The reason.
        why: String,
    },
    /// This many objects were not imported. The details were printed.
    #[error("{0} not imported: see above, then run the same command again")]
    NotImported(usize),
    /// The command would replace a file.
    #[error("{} exists: use --out with another directory, or --force to replace it", .0.display())]
    FileExists(PathBuf),
    /// An upload or a deploy failed.
    #[error("{0:#}")]
    Failed(anyhow::Error),
    /// Output or the async runtime failed.
    #[error(transparent)]
    System(#[from] io::Error),
}

/// Runs `work` with a client for the manager selected by the command line or the environment.
pub(super) fn with_client(
    target: &Target,
    work: impl AsyncFnOnce(&Client) -> Result<(), Error>,
) -> Result<(), Error> {
    let environment = Environment::of_this_process();
    let address = find(target, &environment).map_err(client::Error::from)?;
    match runtime()?.block_on(async { work(&Client::of_manager(address).await).await }) {
        // The reader of the output has closed it, as `parts` does.
        Err(Error::System(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        done => done,
    }
}

/// Creates the runtime of a command.
pub(super) fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}

/// Deletes objects of a collection, and prints their names. A failure does not keep the others from being deleted.
pub(super) async fn delete_each(
    client: &Client,
    collection: &str,
    names: &[String],
    out: &mut dyn Write,
) -> Result<(), Error> {
    let mut failed = Vec::new();
    for name in names {
        let path = format!(
            "{collection}/{}",
            utf8_percent_encode(name, NON_ALPHANUMERIC)
        );
        match client.delete(&path).await {
            Ok(()) => writeln!(out, "{name}")?,
            Err(error) => failed.push(error),
        }
    }
    failed.is_empty().then_some(()).ok_or(Error::Some(failed))
}
