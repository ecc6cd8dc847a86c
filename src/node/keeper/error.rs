//! Why the keeper's work fails.

use std::io;
use std::time::Duration;

use crate::host::engine;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// A failure. Operators see its text in `flotilla volume ls`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Engine(#[from] engine::Error),
    #[error("another engine listens at /var/run/docker.sock")]
    ForeignEngine,

    #[error("volume {0} is missing on its node")]
    MissingVolume(String),
    #[error("volume {0} is not a plain local volume")]
    ForeignVolume(String),
    /// The volume is not the one from which its standby copy was made.
    #[error(
        "volume {0} was created again on its node, or its disk is not mounted, so its copy is kept: use it with \
         `flotilla volume promote {0}`, or delete it by turning the replica off and on again"
    )]
    Recreated(String),
    #[error(
        "the directory of volume {0} was replaced, as when its disk is not mounted: mount it, restore a backup, or \
         accept the new content with `flotilla volume backup {0} --force`"
    )]
    ReplacedDirectory(String),
    #[error("{path} in volume {volume} cannot be read: {why}")]
    Unreadable {
        volume: String,
        path: String,
        why: String,
    },
    #[error("the volume was replaced during the copy")]
    ReplacedDuringCopy,
    #[error("volume {0} is fenced, because its node reaches neither the standby nor the leader")]
    Fenced(String),

    #[error("container {0:.12} has no cgroup of its own")]
    NoCgroup(String),
    #[error("cannot pause {container}: {source}")]
    Pause {
        container: String,
        source: io::Error,
    },
    #[error(
        "a consistent copy needs a pause of about {needed:.1?}, and the budget is {budget:?}: raise it with \
         `--consistency pause,budget=TIME`, use `--consistency stop`, or back up a dump with `--backup-hook` (see \
         `flotilla volume protect --help`)"
    )]
    OverBudget { needed: Duration, budget: Duration },
    #[error("a container that writes to the volume started or ended during the copy")]
    WritersChanged,
    #[error(
        "containers that were stopped for a copy may not have started again ({source}): start them, and delete {file} \
         in the node's volume {volume}"
    )]
    UnknownStops {
        volume: String,
        file: &'static str,
        source: io::Error,
    },
    #[error("cannot start container {container:.12} again after a copy: {source}")]
    Resume {
        container: String,
        source: engine::Error,
    },
    #[error("the hook cannot run: no container has the volume open")]
    NoHookContainer,
    #[error("the hook in container {0} did not end within an hour, and was killed")]
    HookTimeout(String),
    #[error("the hook exited with {code} in container {container}: {}", output.escape_debug())]
    HookFailed {
        code: serde_json::Value,
        container: String,
        output: String,
    },

    #[error("the other node's keeper has not started yet")]
    UnknownPeer,
    #[error("node {node} does not respond: {source}")]
    SilentPeer { node: String, source: io::Error },
    /// The error of another keeper, or of a worker.
    #[error("{0}")]
    Reported(String),
    #[error("volume {0} has no standby")]
    NoStandby(String),
    #[error("it does not expect volume {0}")]
    UnexpectedVolume(String),
    #[error("the copy to node {node} failed: {source}")]
    Transfer { node: String, source: Box<Self> },
    #[error("the staged copy is gone, so the next round makes a new one")]
    CaptureGone,

    #[error("the standby copy of volume {volume} is damaged: {why}")]
    DamagedCopy { volume: String, why: String },
    #[error("an update of the standby copy has failed while it was being checked")]
    ChangedDuringScrub,
    #[error("the standby copy is gone")]
    CopyGone,
    #[error("volume {0} is not empty")]
    NotEmpty(String),
    #[error("container {container} is using volume {volume}: stop it first")]
    InUse { volume: String, container: String },

    #[error("the job was cancelled")]
    Cancelled,
    #[error("the keeper's worker ended with {0}")]
    WorkerEnded(std::process::ExitStatus),
}
