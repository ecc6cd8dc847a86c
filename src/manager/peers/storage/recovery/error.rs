//! Restore and recovery errors, with advice for the operator.

use std::io;
use std::path::PathBuf;

use crate::storage::data_dir;

/// A failed restore or recovery.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The data directory cannot be used.
    #[error(transparent)]
    Data(#[from] data_dir::Error),
    /// The backup cannot be used.
    #[error("the backup {} cannot be used: {cause}", file.display())]
    Backup {
        /// The file.
        file: PathBuf,
        /// The reason.
        cause: flotilla_backup::Error,
    },
    /// The directory has a log.
    #[error(
        "{} has the log of a cluster already, and nothing is overwritten: give another directory with --data, or move this one \
         away: `mv {} {}.old`", .0.display(), .0.display(), .0.display()
    )]
    HasLog(PathBuf),
    /// The directory has no log.
    #[error(
        "there is no log in {}: give the data directory of a surviving manager with --data. If there is none, \
         use `flotilla restore` with a backup", .0.display()
    )]
    NoLog(PathBuf),
    /// The manager had joined, and never got a state.
    #[error("the manager of {} never received the cluster's state: use another one, or a backup", .0.display())]
    NoState(PathBuf),
    /// The cluster has no other managers to remove.
    #[error("the manager of {} is the only one of its cluster: start it", .0.display())]
    Alone(PathBuf),
    /// The log could not be read or written.
    #[error("the log in {} cannot be loaded: {cause}", path.display())]
    Log {
        /// The directory.
        path: PathBuf,
        /// The reason.
        cause: io::Error,
    },
}
