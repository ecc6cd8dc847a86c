//! Shared by all commands that ask a running manager: they find it, wait for its answer, and stop when nobody reads
//! their output.
//!
//! **Invariant**: only the commands themselves print.

use std::io;
use std::path::PathBuf;

use crate::Surroundings;
use crate::address::Target;
use crate::client::{self, Client};
use crate::docker_contexts::find;

/// The error of a command.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An error from the manager, or on the way to it.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// Some of several requests failed.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Some(Vec<client::Error>),
    /// The text is not a valid label.
    #[error("`{0}` is no label: give KEY=VALUE")]
    Label(String),
    /// The text is not a valid setting.
    #[error("`{0}` is no setting: give KEY=VALUE, as in strategy=binpack")]
    Setting(String),
    /// Some containers cannot leave a node.
    #[error("these containers stay on {node}:{why}")]
    NotDrained {
        /// The node's name.
        node: String,
        /// A line for each container.
        why: String,
    },
    /// Somebody stopped the removal of a node while its containers were leaving.
    #[error("{0} was not removed, and takes containers as before")]
    NotRemoved(String),
    /// Networks have problems, which were printed.
    #[error("not all is well with {0}")]
    Networks(String),
    /// Containers should not move now.
    #[error("nothing moves now: {0}")]
    NotNow(String),
    /// A volume stays where it was.
    #[error("not moved: {volumes} stays on {node}: {why}")]
    NotMoved {
        /// The volumes.
        volumes: String,
        /// Their node.
        node: String,
        /// The reason.
        why: String,
    },
    /// Containers do not run on their new node.
    #[error(
        "the data is on {node}, and these containers do not run there yet: {containers}; `docker ps -a` says more"
    )]
    NotRunning {
        /// The new node.
        node: String,
        /// The containers' names.
        containers: String,
    },
    /// A rotation by signal has missed tasks.
    #[error("these tasks may still use the old data; run the same command again:\n{0}")]
    NotReloaded(String),
    /// An engine of a swarm does not say what an import needs.
    #[error("cannot read the swarm at {address}: {why}")]
    Swarm {
        /// The engine's address.
        address: String,
        /// The reason.
        why: String,
    },
    /// An import has left out so many objects, which were printed.
    #[error("{0} not imported: see above, then run the same command again")]
    NotImported(usize),
    /// The command would replace a file.
    #[error("{} exists: give --out another folder, or --force to replace it", .0.display())]
    FileExists(PathBuf),
    /// Output or the async runtime failed.
    #[error(transparent)]
    System(#[from] io::Error),
}

/// Runs `work` with the manager that the command line selects, or else the environment.
pub(super) fn ask(
    target: &Target,
    work: impl AsyncFnOnce(&Client) -> Result<(), Error>,
) -> Result<(), Error> {
    let surroundings = Surroundings::of_this_process();
    let address = find(target, &surroundings).map_err(client::Error::from)?;
    let client = Client::new(address);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    match runtime.block_on(work(&client)) {
        // The reader of the output has closed it, as `head` does.
        Err(Error::System(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        done => done,
    }
}
