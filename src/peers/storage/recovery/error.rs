//! Why a cluster does not begin anew, and what an operator can do.

use std::io;
use std::path::PathBuf;

use crate::storage::{backup, data_dir};

/// The reason why a cluster does not begin anew.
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
        cause: backup::Error,
    },
    /// The directory has a log.
    #[error(
        "{} has the log of a cluster already, and nothing is overwritten: give another directory with --data, or move this one \
         away: `mv {} {}.old`", .0.display(), .0.display(), .0.display()
    )]
    HasLog(PathBuf),
    /// The directory has no log.
    #[error(
        "there is no log in {}: give the data directory of a manager that is left with --data. If none is, `flotilla restore` begins \
         with a backup", .0.display()
    )]
    NoLog(PathBuf),
    /// The manager had joined, and never got a state.
    #[error("the manager of {} never got the cluster's state: take another one, or a backup", .0.display())]
    NoState(PathBuf),
    /// There is nobody to give up.
    #[error("the manager of {} is the only one of its cluster: start it", .0.display())]
    Alone(PathBuf),
    /// The log could not be read or written.
    #[error("the log in {} cannot be taken up: {cause}", path.display())]
    Log {
        /// The directory.
        path: PathBuf,
        /// The reason.
        cause: io::Error,
    },
}
