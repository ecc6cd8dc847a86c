//! Data directory errors, with advice for the operator.
//!
//! **Invariant**: the advice is to move files, never to overwrite or delete them.

use std::io;
use std::path::PathBuf;

use flotilla_model::ClusterId;
use raft_store::{OpenError, RestoreError};

/// An unusable data directory.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The manager cannot read or write the directory.
    #[error("the data directory {} cannot be used: {cause}", path.display())]
    Unusable {
        /// The directory, or a file in it.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// Another manager uses the directory.
    #[error("another manager uses the data directory {}: stop it, or give this one another with --data", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The file with the cluster's ID is invalid, and there is no log to take the ID from.
    #[error(
        "{} holds no cluster id: write the ID from the containers' labels into it. To find it, run on an \
         engine: `docker ps -a --format '{{{{.Label \"com.flotilla.cluster\"}}}}'`",
        path.display()
    )]
    BadClusterId {
        /// The file.
        path: PathBuf,
    },
    /// The file with the cluster's ID is missing or damaged, but the log exists.
    #[error(
        "{} is missing or damaged, and {} belongs to cluster {cluster}: write that id into the file, or restore both from one \
         backup",
        path.display(), log.display()
    )]
    LostClusterId {
        /// The file.
        path: PathBuf,
        /// The existing log.
        log: PathBuf,
        /// The ID of the log's cluster.
        cluster: ClusterId,
    },
    /// The key is missing or damaged, but data that was encrypted with it exists.
    #[error(
        "{} is missing or damaged, and {} contains data encrypted with it: restore it from a backup. Without \
         one, move both files away. {LOST_LOG_ADVICE}",
        path.display(), log.display()
    )]
    LostKey {
        /// The file.
        path: PathBuf,
        /// The existing log.
        log: PathBuf,
    },
    /// The directory belongs to a different cluster than the one to join.
    #[error(
        "the data directory {} belongs to cluster {cluster}, and --join is for another one, or for newer keys: leave --join out, or give another \
         directory with --data",
        path.display()
    )]
    AnotherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster that it belongs to.
        cluster: ClusterId,
    },
    /// The directory already contains a file of a different cluster.
    #[error(
        "{} already exists and belongs to another cluster: give another directory with --data, or move the file away",
        path.display()
    )]
    Occupied {
        /// The file.
        path: PathBuf,
    },
    /// The log is damaged, or belongs to another cluster or version.
    #[error("{}", with_advice(.0))]
    Log(OpenError),
    /// The log is in format 1, and could not be migrated.
    #[error("the log {} cannot be migrated from format 1: {cause}. Nothing was lost", path.display())]
    Migration {
        /// The log.
        path: PathBuf,
        /// The reason.
        cause: RestoreError,
    },
    /// The log is intact, but the store could not start from it.
    #[error("the log {} cannot be loaded: {cause}", path.display())]
    Store {
        /// The log.
        path: PathBuf,
        /// The error of the store.
        cause: io::Error,
    },
}

/// Advice for a manager that has lost its log.
const LOST_LOG_ADVICE: &str = "Keep cluster-id, by which the cluster knows its containers and networks: it finds them when the manager starts \
                          again. Then add the nodes that the settings do not name, and give nodes their labels again";

/// Returns the error with its causes and some advice, in one line.
fn with_advice(error: &OpenError) -> String {
    let mut text = error.to_string();
    if let OpenError::Damaged { file, .. } = error {
        return format!(
            "{text}: restore the whole directory from a backup. Without one, move this one file away: `mv {file} \
             {file}.damaged`. {LOST_LOG_ADVICE}"
        );
    }
    if super::needs_migration(error) {
        return format!("{text}: `flotilla serve` does that when it is started without --join");
    }
    let mut next = std::error::Error::source(error);
    while let Some(cause) = next {
        text = format!("{text}: {cause}");
        next = cause.source();
    }
    text
}
