//! Why a job fails in the repository.

use std::io;

pub(super) type Result<T, E = Error> = std::result::Result<T, E>;

/// A failure of a worker.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Storage(#[from] StorageFailure),

    #[error("wrong password for the repository")]
    WrongPassword,
    #[error(
        "the repository is missing: restore it, or create another one with `flotilla volume repository --create`"
    )]
    MissingRepository,
    #[error("the bucket {0} does not exist: check its name, or create it with --create")]
    MissingBucket(String),
    #[error(
        "the location names no bucket: expected s3:https://HOST/BUCKET/PREFIX or s3:https://BUCKET.HOST/PREFIX"
    )]
    NoBucketName,
    #[error("there is no repository yet: check the location, or create one with --create")]
    NotCreated,
    #[error("the server has the repository's `config`, but does not list it: check the location")]
    Unlisted,
    #[error(
        "the location has files in `{0}`, but no `config`: restore that file, or choose another location"
    )]
    Occupied(&'static str),
    #[error("the repository is damaged (`restic check` finds out more): {0}")]
    Damaged(String),
    #[error(
        "a file has the same content as the directory record {0}, and only restic can prune such a repository: turn the \
         backups off while `restic prune` runs"
    )]
    AmbiguousBlob(String),

    #[error(
        "the staged copy of {0} is damaged, so the next backup makes a new one: check the node's disk"
    )]
    DamagedStage(String),

    #[error("volume {0} has no snapshots")]
    NoSnapshots(String),
    #[error("volume {volume} has no snapshot {id}")]
    NoSuchSnapshot { volume: String, id: String },
    #[error("several snapshots start with {0}")]
    AmbiguousId(String),
    #[error("several volumes were backed up as {volume}, so name a snapshot: their latest ones are {}", latest.join(", "))]
    SeveralVolumes { volume: String, latest: Vec<String> },
    #[error(
        "snapshot {latest} has the latest time, but {last} was saved after it: give the ID of the one to restore"
    )]
    UnclearOrder { latest: String, last: String },
    #[error(
        "the latest snapshot, {latest}, lacks {omitted}, so name a snapshot: the latest one with all files is {whole}"
    )]
    Partial {
        latest: String,
        omitted: String,
        whole: String,
    },
    #[error(
        "snapshot {id:.8} is damaged, and may be this volume's latest, so name a snapshot: the latest intact one is {intact}"
    )]
    LatestUnknown { id: String, intact: String },
    #[error("the cluster's state did not arrive")]
    NoState,
}

/// The first failure of a job's files. `rustic_core` cannot carry it, so its text is kept.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{text}")]
pub(super) struct StorageFailure {
    pub(super) cause: Cause,
    pub(super) text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// Another job has deleted a file since it was listed.
    Outdated,
    /// Another program has just created the repository.
    Exists,
    /// A pack is missing or too short.
    LostData,
    /// A file of the stage cannot be read.
    Stage,
    Other,
}
